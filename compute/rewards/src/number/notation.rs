//! Rewrites LaTeX, Markdown and Unicode to the one notation that the parser reads.
//!
//! That notation has `\frac`, `√`, `π`, `^`, `*`, `°` and `%`. Formatting, currency signs and the
//! delimiters of formulas become spaces.

/// The maximum size of a marked answer and of a number's digits. It keeps the time linear in the text.
pub(super) const ANSWER_BYTES_MAX: usize = 512;
/// The texts between the items of a list or the ends of a range.
pub(super) const LIST_SEPARATORS: [&str; 7] = [", and", ", or", ",", ";", "and", "or", "to"];
const SUPERSCRIPTS: &str = "⁰¹²³⁴⁵⁶⁷⁸⁹⁻";
/// The texts that are replaced wherever they occur. The first match applies.
const REPLACEMENTS: &[(&str, &str)] = &[
    ("{,}", ","),
    (r",\! ", ","),
    (r",\,", ","),
    (r"\!", ""),
    (r"\%", "%"),
    (r"\\", "\n"),
    (r"^\circ", "°"),
    (r"^{\circ}", "°"),
    ("<=", "≤"),
    (">=", "≥"),
    ("!=", "≠"),
    ("+/-", "±"),
    ("½", r"\frac12"),
    ("⅓", r"\frac13"),
    ("⅔", r"\frac23"),
    ("¼", r"\frac14"),
    ("¾", r"\frac34"),
    ("⅕", r"\frac15"),
    ("⅖", r"\frac25"),
    ("⅗", r"\frac35"),
    ("⅘", r"\frac45"),
    ("⅙", r"\frac16"),
    ("⅚", r"\frac56"),
    ("⅛", r"\frac18"),
    ("⅜", r"\frac38"),
    ("⅝", r"\frac58"),
    ("⅞", r"\frac78"),
];
/// The LaTeX commands that only change the appearance of their argument.
const STYLES: &[&str] = &[
    "text",
    "textbf",
    "textit",
    "textrm",
    "textnormal",
    "mathrm",
    "mathbf",
    "mathit",
    "boldsymbol",
    "bm",
    "mbox",
    "num",
    "underline",
];

pub(super) fn normalise(text: &str) -> String {
    let (mut out, mut rest) = (String::with_capacity(text.len()), text);
    // Each open brace has an entry, which says whether the brace belongs to a style.
    let mut braces = Vec::new();
    while let Some(first) = rest.chars().next() {
        let after = &rest[first.len_utf8()..];
        rest = if first.is_ascii_alphabetic() {
            let (word, after) = split_while(rest, |c| c.is_ascii_alphabetic());
            out.push_str(match word {
                "pi" => "π",
                "sqrt" => "√",
                "percent" => "%",
                "USD" | "EUR" | "GBP" | "CHF" | "Rs" => gap(&out),
                _ => word,
            });
            after
        } else if let Some((from, to)) = REPLACEMENTS.iter().find(|of| rest.starts_with(of.0)) {
            out.push_str(to);
            &rest[from.len()..]
        } else if first == '\\' {
            command(after, &mut out, &mut braces)
        } else if let Some(after) = rest.strip_prefix("**") {
            let is_power = out.ends_with(is_digit) && after.starts_with(is_digit);
            out.push_str(if is_power { "^" } else { gap(&out) });
            after
        } else if SUPERSCRIPTS.contains(first) {
            let (exponent, after) = split_while(rest, |c| SUPERSCRIPTS.contains(c));
            let plain = |c| SUPERSCRIPTS.chars().zip("0123456789-".chars()).find(|of| of.0 == c);
            out.push('^');
            out.extend(exponent.chars().filter_map(plain).map(|of| of.1));
            after
        } else {
            character(first, &mut out, &mut braces);
            after
        };
    }
    out
}

/// Rewrites the LaTeX command that follows a backslash, and returns the text after it.
fn command<'a>(text: &'a str, out: &mut String, braces: &mut Vec<bool>) -> &'a str {
    let (name, rest) = split_while(text, |c| c.is_ascii_alphabetic());
    if let Some(argument) = rest.strip_prefix('{').filter(|_| STYLES.contains(&name)) {
        braces.push(true);
        out.push_str(gap(out));
        return argument;
    }
    match name {
        "" if rest.starts_with([',', ';', ':', ' ', '(', ')', '[', ']']) => {
            out.push(' ');
            return &rest[1..];
        }
        "" | "left" | "right" | "displaystyle" | "textstyle" => {}
        "quad" | "qquad" | "euro" | "pounds" => out.push(' '),
        "frac" | "dfrac" | "tfrac" | "cfrac" => out.push_str(r"\frac"),
        "sqrt" => out.push('√'),
        "pi" => out.push('π'),
        "cdot" | "times" => out.push('*'),
        "mu" => out.push('µ'),
        "Omega" => out.push_str(" ohm"),
        "div" => out.push('÷'),
        "pm" | "mp" => out.push('±'),
        "approx" => out.push('≈'),
        "degree" | "textdegree" => out.push('°'),
        _ => out.extend(["\\", name]),
    }
    rest
}

fn character(character: char, out: &mut String, braces: &mut Vec<bool>) {
    match character {
        '{' => {
            braces.push(false);
            out.push('{');
        }
        '}' => out.push(if braces.pop() == Some(true) { ' ' } else { '}' }),
        '$' | '€' | '£' | '¥' | '₹' | '¢' | '`' => out.push_str(gap(out)),
        '\t' | '\r' | '~' | '\u{a0}' | '\u{2009}' | '\u{202f}' => out.push(' '),
        '−' | '–' => out.push('-'),
        '×' | '·' | '⋅' => out.push('*'),
        '⁄' => out.push('/'),
        '’' => out.push('\''),
        '。' => out.push_str(". "),
        '，' => out.push_str(", "),
        // The full-width forms are in the order of ASCII.
        '！'..='～' => out.extend(char::from_u32(u32::from(character) - 0xfee0)),
        other => out.push(other),
    }
}

/// Returns the replacement of a currency sign or of formatting. It keeps the sign of `-$5` next to
/// its digits, and is otherwise too wide for a thousands separator.
fn gap(before: &str) -> &'static str {
    if before.ends_with('-') { "" } else { "  " }
}

pub(super) const fn is_digit(character: char) -> bool {
    character.is_ascii_digit()
}

/// Returns whether a character is a letter of one of the common scripts, apart from Greek, whose letters
/// are symbols in formulas. `char::is_alphabetic` would depend on the compiler's version of Unicode.
pub(super) const fn is_letter(character: char) -> bool {
    matches!(character, 'a'..='z' | 'A'..='Z' | 'µ' | 'À'..='ö' | 'ø'..='ɏ')
        || matches!(character, '\u{400}'..='\u{1fff}' | '\u{3040}'..='\u{d7af}')
}

/// Splits a text before its first character that does not satisfy the predicate.
pub(super) fn split_while(text: &str, accepts: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c| !accepts(c)).unwrap_or(text.len()))
}

pub(super) fn skip_spaces(text: &str) -> &str {
    text.trim_start_matches(' ')
}

/// Splits a text that follows an opening brace into the group's content and the text after the group.
pub(super) fn split_group(text: &str) -> Option<(&str, &str)> {
    let mut depth = 1;
    let end = text.bytes().take(ANSWER_BYTES_MAX).position(|byte| {
        depth += i32::from(byte == b'{') - i32::from(byte == b'}');
        depth == 0
    })?;
    Some((&text[..end], &text[end + 1..]))
}
