//! Refuses a URL where a path is expected. The file system would take `s3://lab/model` for the
//! directory `s3:/lab/model`, and the user would believe that the files are in a bucket.

use crate::{Error, Result};
use std::path::Path;

const COMMON_SCHEMES: [&str; 6] = ["s3", "gs", "az", "hf", "http", "https"];

/// Returns the scheme of the URL in a path. The URL may follow a name, as in `reads=gs://lab/a`.
pub fn scheme(path: &Path) -> Option<&str> {
    let text = path.to_str()?;
    // Libraries for paths reduce a URL's two slashes to one.
    let shortened = || text.split_once(":/").filter(|(scheme, _)| COMMON_SCHEMES.contains(scheme));
    let (before, _) = text.split_once("://").or_else(shortened)?;
    let scheme = before.rsplit('=').next()?;
    let is_valid = scheme.starts_with(|first: char| first.is_ascii_alphabetic())
        && scheme.chars().all(|of| of.is_ascii_alphanumeric() || "+-.".contains(of));
    is_valid.then_some(scheme)
}

/// Checks that a path is on this computer.
///
/// # Errors
/// Fails with a usage error if the path is a URL. The message omits all but its scheme, because a
/// URL may contain credentials.
pub fn refuse(path: &Path) -> Result<()> {
    let Some(scheme) = scheme(path) else { return Ok(()) };
    let tool = if scheme == "s3" { "a tool such as `aws s3 sync`" } else { "another tool" };
    Err(Error::usage(format!(
        "a path on this computer is needed, but this is a URL ({scheme}://…)"
    ))
    .with_hint(format!(": name a local path, and transfer its files with {tool}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_scheme_at_the_start_or_after_a_name_makes_a_url() {
        for (path, expected) in [
            ("s3://lab/model", Some("s3")),
            ("reads=gs://lab/a", Some("gs")),
            ("git+ssh://host/a?b=c://d", Some("git+ssh")),
            ("./s3://lab/model", None),
            ("s3:/lab/model", Some("s3")),
            ("./s3:/lab/model", None),
            ("run:/model", None),
            ("run-12:30/model", None),
            ("://lab", None),
        ] {
            assert_eq!(scheme(Path::new(path)), expected, "{path}");
        }
    }
}
