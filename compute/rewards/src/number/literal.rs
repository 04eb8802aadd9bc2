//! Reads a number in decimal notation, with its separators, repeating digits, exponent or base.

use super::{
    notation::{ANSWER_BYTES_MAX, is_digit, split_group, split_while},
    value::Number,
};

/// Reads the unsigned number at the start of a text, and returns it with the text after it. Digits that
/// form a time, a version or a list, such as `3:45`, `1.2.3` or `1,2,3`, are not a number.
pub(super) fn read(text: &str) -> Option<(Number, &str)> {
    with_base(text).or_else(|| decimal(text))
}

/// Reads an integer whose base is a subscript, as in `52_8` and `1011_{2}`.
fn with_base(text: &str) -> Option<(Number, &str)> {
    let (digits, rest) = split_while(text, is_digit);
    let subscript = rest.strip_prefix('_').filter(|_| !digits.is_empty())?;
    let group = subscript.strip_prefix('{').and_then(split_group);
    let (base, rest) = group.unwrap_or_else(|| split_while(subscript, is_digit));
    let base = base.parse().ok().filter(|number| base.len() <= 2 && (2..=36).contains(number))?;
    Some((Number::decimal(digits, "")?.in_base(base), rest))
}

fn decimal(text: &str) -> Option<(Number, &str)> {
    let (digits, rest) = split_digits(text);
    if digits.is_empty() || digits.len() > ANSWER_BYTES_MAX {
        return None;
    }
    let (whole, fraction) = parts(digits, ('.', ',')).or_else(|| parts(digits, (',', '.')))?;
    let number = Number::decimal(&whole, fraction)?;
    let overline = if fraction.is_empty() { r".\overline{" } else { r"\overline{" };
    if let Some(period) = rest.strip_prefix(overline) {
        let (period, rest) = split_group(period)?;
        return Some((number.plus(repeating(period, fraction.len())?)?, rest));
    }
    let Some(signed) = rest.strip_prefix(['e', 'E']) else { return Some((number, rest)) };
    match split_while(signed.strip_prefix(['+', '-']).unwrap_or(signed), is_digit) {
        ("", _) => Some((number, rest)),
        (digits, rest) => {
            let exponent = Number::decimal(digits, "")?;
            let exponent = if signed.starts_with('-') { exponent.negated() } else { exponent };
            Some((number.times(Number::integer(10).power(exponent)?)?, rest))
        }
    }
}

/// Splits a text after its leading digits and the punctuation between them.
pub(super) fn split_digits(text: &str) -> (&str, &str) {
    let mut rest = split_while(text, is_digit).1;
    // A space separates thousands only after a short first group, so `2024 100` is two numbers.
    let mut allows_space = (1..=3).contains(&(text.len() - rest.len()));
    while let Some(next) = rest.strip_prefix(['.', ',', ':', '\'', '_', ' ']) {
        let (group, after) = split_while(next, is_digit);
        let continues = match rest.as_bytes()[0] {
            b' ' => allows_space && group.len() == 3 && !after.starts_with('/'),
            b'.' => !group.is_empty(),
            _ => !group.is_empty() && rest.len() < text.len(),
        };
        if !continues {
            break;
        }
        allows_space &= rest.starts_with(' ');
        rest = after;
    }
    text.split_at(text.len() - rest.len())
}

/// Returns the digits before and after the decimal separator, if the text is valid with this decimal
/// separator and this thousands separator.
fn parts(text: &str, (decimal, thousands): (char, char)) -> Option<(String, &str)> {
    let (whole, fraction) = text.split_once(decimal).unwrap_or((text, ""));
    let groups: Vec<&str> = whole.split([thousands, '\'', '_', ' ']).collect();
    let is_grouped = match groups.as_slice() {
        [first, middle @ .., last] => {
            let all_have = |digits: usize| middle.iter().all(|group| group.len() == digits);
            // The Indian system has groups of two digits before the last three.
            let is_regular = all_have(3) || (all_have(2) && first.len() <= 2);
            (1..=3).contains(&first.len())
                && !first.starts_with('0')
                && is_regular
                && last.len() == 3
        }
        _ => true,
    };
    let whole = groups.concat();
    (is_grouped && whole.chars().chain(fraction.chars()).all(is_digit)).then_some((whole, fraction))
}

/// Returns the value of digits that repeat for ever after a number of decimal places.
fn repeating(period: &str, places: usize) -> Option<Number> {
    if !period.chars().all(is_digit) {
        return None;
    }
    let denominator = "9".repeat(period.len()) + &"0".repeat(places);
    Number::decimal(period, "")?.over(Number::decimal(&denominator, "")?)
}
