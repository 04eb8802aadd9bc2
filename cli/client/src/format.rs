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
