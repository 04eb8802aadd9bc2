//! Formatting of ids and counts in messages.

/// Formats a count with a pluralised noun: `1 machine`, `2 machines`.
pub fn count(number: u64, one: &str) -> String {
    format!("{number} {one}{}", if number == 1 { "" } else { "s" })
}

/// Returns the first ten hex digits of an id, which are enough to tell ids apart.
pub fn short_id(id: &[u8]) -> String {
    let text = hex::encode(id);
    text.get(..10).unwrap_or(&text).to_owned()
}

/// Returns the name of a system account, whose id is that name padded with zeros.
pub fn system_name(id: &[u8]) -> Option<&str> {
    let end = id.iter().position(|byte| *byte == 0)?;
    let (name, rest) = id.split_at_checked(end)?;
    let spelt = !name.is_empty()
        && name.iter().all(u8::is_ascii_lowercase)
        && rest.iter().all(|byte| *byte == 0);
    std::str::from_utf8(name).ok().filter(|_| spelt)
}

/// Formats the numbers of directory entries, as in `3 files, 1 link, 2 empty folders`.
pub fn entries(files: u64, links: u64, empty_directories: u64) -> String {
    let mut parts =
        Vec::from_iter((files > 0 || links + empty_directories == 0).then(|| count(files, "file")));
    parts.extend((links > 0).then(|| count(links, "link")));
    parts.extend((empty_directories > 0).then(|| count(empty_directories, "empty folder")));
    parts.join(", ")
}

/// Formats a size with a binary prefix, as in `512 B` or `1.50 MiB`.
pub fn bytes(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    match bytes.checked_ilog(1_024).unwrap_or(0) {
        0 => format!("{bytes} B"),
        power => {
            format!("{:.2} {}", bytes as f64 / 1_024_u64.pow(power) as f64, UNITS[power as usize])
        }
    }
}

/// Formats operations per second with an SI prefix.
pub fn speed(ops_per_s: u64) -> String {
    let rate = ops_per_s as f64;
    match ops_per_s {
        0 => "–".to_owned(),
        1..1_000_000 => format!("{:.1} kop/s", rate / 1e3),
        1_000_000..1_000_000_000 => format!("{:.1} Mop/s", rate / 1e6),
        _ => format!("{:.2} Gop/s", rate / 1e9),
    }
}

/// Formats a statistic with about four significant digits.
pub fn statistic(value: f64) -> String {
    let decimals = match value.abs() {
        0.0 => return "0".to_owned(),
        1e-3..1.0 => 4,
        1.0..100.0 => 3,
        100.0..1e6 => 1,
        _ => return format!("{value:.1e}"),
    };
    format!("{value:.decimals$}").trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_binary_prefixes() {
        assert_eq!(
            [0, 1_023, 1_024, 3 << 19, u64::MAX].map(bytes),
            ["0 B", "1023 B", "1.00 KiB", "1.50 MiB", "16.00 EiB"]
        );
    }

    #[test]
    fn counts_are_pluralised() {
        assert_eq!(
            [0, 1, 2].map(|number| count(number, "machine")),
            ["0 machines", "1 machine", "2 machines"]
        );
    }
}
