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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_pluralised() {
        assert_eq!(
            [0, 1, 2].map(|number| count(number, "machine")),
            ["0 machines", "1 machine", "2 machines"]
        );
    }
}
