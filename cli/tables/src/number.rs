//! Parses a cell as a number with a decimal point or a decimal comma.

/// The decimal separator. The other character may group thousands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decimal {
    Point,
    Comma,
}

/// A number that was parsed from a table cell, with its unit.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Number<'a> {
    pub(crate) value: f64,
    /// The currency symbol before the number or the unit after it. All numbers of a column must
    /// have the same one.
    pub(crate) unit: &'a str,
}

/// Integers with more digits than this are treated as identifiers, because they would lose
/// precision as floats.
const DIGITS_MAX: usize = 15;
/// The maximum length of a number, including its exponent and digit groups. Longer cells are not
/// parsed.
const BYTES_MAX: usize = 64;
const UNIT_CHARS_MAX: usize = 8;
const CURRENCIES: [char; 9] = ['$', '€', '£', '¥', '₹', '₽', '₩', '₺', '₿'];

/// Parses a trimmed cell. Returns `None` if it is not a number in this notation.
pub(crate) fn parse(cell: &str, decimal: Decimal) -> Option<Number<'_>> {
    if cell.is_empty() || cell.len() > BYTES_MAX || !cell.bytes().any(|byte| byte.is_ascii_digit())
    {
        return None;
    }
    let (mut rest, mut negative) = (cell, false);
    // Accountants write negative numbers in parentheses.
    if let Some(inner) = rest.strip_prefix('(').and_then(|rest| rest.strip_suffix(')')) {
        (rest, negative) = (inner.trim(), true);
    }
    let mut unit = "";
    for _ in 0..2 {
        if let Some(after) = rest.strip_prefix(['-', '\u{2212}']).filter(|_| !negative) {
            (rest, negative) = (after.trim_start(), true);
        } else if let Some(after) = rest.strip_prefix('+').filter(|_| !negative) {
            rest = after;
        } else if let Some(after) = rest.strip_prefix(CURRENCIES).filter(|_| unit.is_empty()) {
            (unit, rest) = (&rest[..rest.len() - after.len()], after.trim_start());
        }
    }
    let (value, after) = unsigned(rest, decimal)?;
    let mut after = after.trim();
    if let Some(before) = after.strip_prefix(['-', '\u{2212}']).filter(|_| !negative) {
        (after, negative) = (before.trim_start(), true);
    }
    let is_unit = after.chars().count() <= UNIT_CHARS_MAX
        && after
            .chars()
            .all(|c| c.is_alphabetic() || "%‰°²³/µ".contains(c) || CURRENCIES.contains(&c));
    if !is_unit || !(unit.is_empty() || after.is_empty()) {
        return None;
    }
    let unit = if unit.is_empty() { after } else { unit };
    // Negative zero is normalised, so that equal tables produce equal bytes.
    Some(Number { value: if negative && value != 0.0 { -value } else { value }, unit })
}

/// Parses an unsigned number with digit groups, fraction and exponent from the start of `text`, and
/// returns it with the remaining text.
fn unsigned(text: &str, decimal: Decimal) -> Option<(f64, &str)> {
    let (point, grouping) = match decimal {
        Decimal::Point => ('.', ','),
        Decimal::Comma => (',', '.'),
    };
    let mut plain = String::with_capacity(text.len());
    let digits = |text: &str| text.bytes().take_while(u8::is_ascii_digit).count();
    let first = digits(text);
    plain.push_str(&text[..first]);
    let mut rest = &text[first..];
    let mut group = None;
    while (1..=3).contains(&first) && !plain.starts_with('0') {
        let Some(sign) =
            rest.chars().next().filter(|sign| group.is_none_or(|group| group == *sign))
        else {
            break;
        };
        let groups = sign == grouping
            || matches!(sign, ' ' | '\u{a0}' | '\u{2009}' | '\u{202f}' | '\'' | '\u{2019}');
        let after = &rest[sign.len_utf8()..];
        if !groups || digits(after) != 3 {
            break;
        }
        group = Some(sign);
        plain.push_str(&after[..3]);
        rest = &after[3..];
    }
    let whole = plain.len();
    if whole > 1 && plain.starts_with('0') {
        return None;
    }
    let mut is_whole = true;
    if let Some(after) = rest.strip_prefix(point) {
        let length = digits(after);
        if whole + length == 0 {
            return None;
        }
        is_whole = length == 0;
        plain.push('.');
        plain.push_str(&after[..length]);
        rest = &after[length..];
    }
    if plain.is_empty() || (is_whole && whole > DIGITS_MAX) {
        return None;
    }
    if let Some(after) = rest.strip_prefix(['e', 'E']) {
        let sign = usize::from(after.starts_with(['-', '+']));
        let length = digits(&after[sign..]);
        if length > 0 {
            plain.push('e');
            plain.push_str(&after[..sign + length]);
            rest = &after[sign + length..];
        }
    }
    plain.parse().ok().filter(|value: &f64| value.is_finite()).map(|value| (value, rest))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_read_as_people_write_them() {
        let point = |cell| parse(cell, Decimal::Point).map(|number| number.value);
        let comma = |cell| parse(cell, Decimal::Comma).map(|number| number.value);
        for (cell, value) in [
            ("1.5", 1.5),
            ("1,234.5", 1234.5),
            ("1 234 567", 1_234_567.0),
            ("1'234", 1234.0),
            ("(1.1)", -1.1),
            ("1.1-", -1.1),
            ("\u{2212}1.1", -1.1),
            ("-$5", -5.0),
            ("$-5", -5.0),
            ("51.0", 51.0),
            (".5", 0.5),
            ("5.", 5.0),
            ("1e-3", 0.001),
            ("12 %", 12.0),
            ("70kg", 70.0),
            ("0.30000000000000004", 0.300_000_000_000_000_04),
            ("-0", 0.0),
        ] {
            assert_eq!(point(cell), Some(value), "{cell}");
        }
        assert!(point("-0").unwrap().is_sign_positive());
        assert_eq!(
            [comma("1,5"), comma("1.234,5"), comma("1,234")],
            [Some(1.5), Some(1234.5), Some(1.234)]
        );
    }

    #[test]
    fn texts_stay_texts() {
        for cell in [
            "",
            "007",
            "1234567890123456",
            "PAL0708",
            "1.2.3",
            "12,34",
            "1-2",
            "2000-01-02",
            "e5",
            ".",
            "-",
            "--1",
        ] {
            assert_eq!(parse(cell, Decimal::Point), None, "{cell}");
        }
        assert_eq!(parse("1.5", Decimal::Comma), None);
    }

    #[test]
    fn units_are_told_apart() {
        let unit = |cell| parse(cell, Decimal::Point).map(|number| number.unit);
        assert_eq!(
            ["5 kg", "€ 5", "5%", "5"].map(unit),
            [Some("kg"), Some("€"), Some("%"), Some("")]
        );
    }
}
