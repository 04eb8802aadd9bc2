//! Reads the XML in the answers of S3 servers and of STS.

const AMAZON_NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";
const CODE_CHARS_MAX: usize = 64;

/// Parses a document whose root element is `root` with a parser of rusty-s3. Those parsers accept only
/// Amazon's namespace, whereas Google Cloud Storage uses another one and some servers use none.
pub(crate) fn parse_in_any_namespace<T, E>(
    text: &str,
    root: &str,
    parse: impl Fn(&str) -> Result<T, E>,
) -> Option<T> {
    parse(text).ok().or_else(|| {
        let (_, rest) = text.split_once(&format!("<{root}"))?;
        let (_, children) = rest.split_once('>')?;
        parse(&format!("<{root} xmlns=\"{AMAZON_NAMESPACE}\">{children}")).ok()
    })
}

/// Returns the text of the first element with this name, without decoding entities.
pub(crate) fn element<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = text.split_once(&format!("<{name}>"))?;
    rest.split('<').next().map(str::trim)
}

/// Returns the code of an error document, or an empty string. Errors quote only this code, because the
/// rest of the document may contain a signature or a token.
pub(crate) fn error_code(text: &str) -> String {
    let code = element(text, "Code").unwrap_or_default();
    code.chars().take_while(char::is_ascii_alphanumeric).take(CODE_CHARS_MAX).collect()
}
