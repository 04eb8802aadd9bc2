//! The query lexer, which splits text into tokens with their columns.

use super::{TEXT_BYTES_MAX, number::Number, parser::QueryError};
use std::{fmt, iter::Peekable, str::Chars};

/// A token of the query language.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Token {
    Number(Number),
    Text(String),
    /// A keyword or an attribute name.
    Word(String),
    /// An operator or a bracket.
    Symbol(&'static str),
    End,
}

/// The operators and brackets, longest first so that `<=` is not read as `<`.
const SYMBOLS: [&str; 18] = [
    "&&", "||", "<=", ">=", "==", "!=", "<", ">", "!", "(", ")", "[", "]", ",", "+", "-", "*", "/",
];

/// The unit suffixes of numbers, each with its scale as (numerator, denominator).
const UNITS: [(&str, (i128, i128)); 14] = [
    ("", (1, 1)),
    ("%", (1, 100)),
    ("k", (1_000, 1)),
    ("M", (1_000_000, 1)),
    ("G", (1_000_000_000, 1)),
    ("T", (1_000_000_000_000, 1)),
    ("MiB", (1, 1_024)),
    ("GiB", (1, 1)),
    ("TiB", (1_024, 1)),
    ("s", (1, 1)),
    ("min", (60, 1)),
    ("h", (3_600, 1)),
    ("d", (86_400, 1)),
    ("MAI", (1, 1)),
];

/// Returns the tokens of a text, ending with [`Token::End`]. Each token has its 1-based column,
/// counted in characters.
pub(super) fn tokens(text: &str) -> Result<Vec<(usize, Token)>, QueryError> {
    let mut tokens = Vec::new();
    let mut rest = text;
    let column = |rest: &str| {
        let read = text.len().saturating_sub(rest.len());
        text.get(..read).map_or(0, |read| read.chars().count()).saturating_add(1)
    };
    loop {
        rest = rest.trim_start();
        let token_column = column(rest);
        let Some(first) = rest.chars().next() else {
            tokens.push((token_column, Token::End));
            return Ok(tokens);
        };
        let token;
        (token, rest) = if first.is_ascii_digit() {
            number(rest).map_err(|reason| QueryError::at(token_column, reason))?
        } else if first.is_ascii_alphabetic() {
            let (word, rest) = split(rest, |c| c.is_ascii_alphanumeric() || c == '_' || c == '.');
            (Token::Word(word.to_owned()), rest)
        } else if let Some(after) = rest.strip_prefix('"') {
            quoted(after).map_err(|reason| QueryError::at(token_column, reason))?
        } else {
            let symbol =
                SYMBOLS.into_iter().find_map(|symbol| Some((symbol, rest.strip_prefix(symbol)?)));
            let (symbol, rest) = symbol.ok_or_else(|| {
                QueryError::at(
                    token_column,
                    format_args!("unexpected character {first:?}{}", hint(first)),
                )
            })?;
            (Token::Symbol(symbol), rest)
        };
        tokens.push((token_column, token));
    }
}

/// Returns a hint for an invalid character that is a common mistake.
const fn hint(sign: char) -> &'static str {
    match sign {
        '=' => "; use == for equality",
        '&' => "; use && for \"and\"",
        '|' => "; use || for \"or\"",
        '\'' => "; put text in double quotes",
        _ => "",
    }
}

/// Lexes a number: digits, an optional fraction, an optional exponent and an optional unit.
fn number(text: &str) -> Result<(Token, &str), String> {
    let mut end = 0usize;
    let mut chars = text.chars().peekable();
    let digits = |chars: &mut Peekable<Chars<'_>>, end: &mut usize| {
        while chars.next_if(char::is_ascii_digit).is_some() {
            *end = end.saturating_add(1);
        }
    };
    digits(&mut chars, &mut end);
    if chars.next_if_eq(&'.').is_some() {
        end = end.saturating_add(1);
        digits(&mut chars, &mut end);
    }
    // An `e` starts an exponent only if digits follow it, with or without a sign.
    let mut ahead = chars.clone();
    if ahead.next_if(|c| matches!(c, 'e' | 'E')).is_some() {
        let sign = usize::from(ahead.next_if(|c| matches!(c, '+' | '-')).is_some());
        if ahead.peek().is_some_and(char::is_ascii_digit) {
            end = end.saturating_add(1).saturating_add(sign);
            digits(&mut ahead, &mut end);
        }
    }
    let (literal, rest) = text.split_at_checked(end).unwrap_or((text, ""));
    let (unit, rest) = match rest.strip_prefix('%') {
        Some(rest) => ("%", rest),
        None => split(rest, |c| c.is_ascii_alphanumeric() || c == '_'),
    };
    let Some((_, factor)) = UNITS.into_iter().find(|(name, _)| *name == unit) else {
        let known: Vec<&str> =
            UNITS.iter().map(|(name, _)| *name).filter(|name| !name.is_empty()).collect();
        return Err(format!("unknown unit {unit:?}; use one of {}", known.join(", ")));
    };
    Ok((Token::Number(Number::read(literal, factor)?), rest))
}

/// Lexes a string literal, starting after its opening quote.
fn quoted(text: &str) -> Result<(Token, &str), String> {
    let mut value = String::new();
    let mut chars = text.chars();
    loop {
        let c = match chars.next() {
            Some('"') => return Ok((Token::Text(value), chars.as_str())),
            Some('\\') => match chars.next() {
                Some(c @ ('"' | '\\')) => c,
                _ => return Err("only \\\" and \\\\ may follow a backslash".to_owned()),
            },
            Some(c) if c.is_control() => {
                return Err("a text must not contain control characters".to_owned());
            }
            Some(c) => c,
            None => return Err("the text has no closing quote".to_owned()),
        };
        value.push(c);
        if value.len() > TEXT_BYTES_MAX {
            return Err(format!("a text may have at most {TEXT_BYTES_MAX} bytes"));
        }
    }
}

/// Splits `text` after the longest prefix whose characters satisfy `predicate`.
fn split(text: &str, predicate: impl Fn(char) -> bool) -> (&str, &str) {
    let end = text.find(|c| !predicate(c)).unwrap_or(text.len());
    text.split_at_checked(end).unwrap_or((text, ""))
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Token::Number(number) => number.fmt(f),
            Token::Text(text) => write!(f, "{text:?}"),
            Token::Word(word) => f.write_str(word),
            Token::Symbol(symbol) => f.write_str(symbol),
            Token::End => f.write_str("the end"),
        }
    }
}
