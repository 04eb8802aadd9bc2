//! Truncates and redacts texts that are sent to the ledger.

/// Truncates a text to at most `max` bytes at a character boundary.
pub(crate) fn truncate(text: &str, max: usize) -> &str {
    let end = (0..=max.min(text.len())).rev().find(|&end| text.is_char_boundary(end)).unwrap_or(0);
    &text[..end]
}

/// Redacts the quoted part of a message, which may come from a user's private files.
pub(crate) fn without_quotations(message: &str) -> String {
    match message.split_once('"') {
        Some((before, rest)) => {
            format!("{before}…{}", rest.rsplit_once('"').map_or("", |(_, after)| after))
        }
        None => message.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_quoted_is_left() {
        assert_eq!(
            without_quotations(&format!("line 2 is {:?} and no index", "a \"b\" c")),
            "line 2 is … and no index"
        );
        assert_eq!(
            [without_quotations("cut \"sho"), without_quotations("plain")],
            ["cut …", "plain"]
        );
    }

    #[test]
    fn details_are_cut_between_characters() {
        assert_eq!(truncate("abc", 5), "abc");
        assert_eq!(truncate("abc", 2), "ab");
        assert_eq!(truncate("aéz", 2), "a");
        assert_eq!(truncate("aéz", 3), "aé");
    }
}
