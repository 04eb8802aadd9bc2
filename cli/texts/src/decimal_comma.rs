//! Rewrites the decimal commas of a table with semicolons. Spreadsheets choose that separator where
//! the comma is the decimal sign, whereas the rewards read decimal points.

/// The characters that may separate the digits of one number.
const SEPARATORS: [char; 7] = [',', '.', ' ', '\u{a0}', '\u{202f}', '\'', '’'];

/// Gives the numbers in a column's cells a decimal point, and returns whether any cell has changed.
///
/// A cell such as `1,250` or `1.250` has two readings, between which the other cells decide. If they
/// do not, its sign is a decimal sign.
pub(crate) fn normalise(cells: Vec<&mut String>) -> bool {
    let shows = |sign: char, other: char| {
        cells.iter().any(|cell| read(cell, sign).is_some() && read(cell, other).is_none())
    };
    let (has_commas, has_points) = (shows(',', '.'), shows('.', ','));
    let mut has_changed = false;
    for cell in cells {
        let is_decimal_comma =
            has_commas || read(cell, '.').is_none() || !has_points && cell.contains(',');
        if is_decimal_comma && let Some(number) = read(cell, ',') {
            has_changed |= *cell != number;
            *cell = number;
        }
    }
    has_changed
}

/// Returns a text whose first number has a decimal point and no thousands separators, or `None` if that
/// number is not valid with this decimal sign.
fn read(text: &str, sign: char) -> Option<String> {
    let (before, rest) = text.split_at(text.find(|c: char| c.is_ascii_digit())?);
    // A comma within brackets separates coordinates or the ends of an interval.
    if before.contains(['(', '[', '{']) || before.ends_with([',', '.']) {
        return None;
    }
    let end = rest.find(|c: char| !c.is_ascii_digit() && !SEPARATORS.contains(&c));
    let length = rest[..end.unwrap_or(rest.len())].trim_end_matches(SEPARATORS).len();
    let (number, after) = rest.split_at(length);
    let (whole, fraction) = number.split_once(sign).unwrap_or((number, ""));
    let groups: Vec<&str> = whole.split(SEPARATORS).collect();
    let is_grouped = groups[0].len() <= 3
        && !groups[0].starts_with('0')
        && groups[1..].iter().all(|group| group.len() == 3);
    let is_valid = (groups.len() == 1 || is_grouped) && !fraction.contains(SEPARATORS);
    let point = if fraction.is_empty() { "" } else { "." };
    is_valid.then(|| format!("{before}{}{point}{fraction}{after}", groups.concat()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_other_cells_decide_between_two_readings() {
        for (column, expected) in [
            ("1250,5|-1.250,5 kg|1 250,5|1,25E+03|1.250", "1250.5|-1250.5 kg|1250.5|1.25E+03|1250"),
            ("1,250|1.250|12", "1.250|1.250|12"),
            ("1,250|0.5|1,250.5", "1,250|0.5|1,250.5"),
            ("1, 5|1,5,9|(3,4)|many", "1, 5|1,5,9|(3,4)|many"),
        ] {
            let mut cells: Vec<String> = column.split('|').map(str::to_owned).collect();
            assert_eq!(normalise(cells.iter_mut().collect()), column != expected, "{column}");
            assert_eq!(cells.join("|"), expected);
        }
    }
}
