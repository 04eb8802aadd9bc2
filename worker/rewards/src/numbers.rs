//! Finds the last decimal number in a text. Numbers are compared as texts, so no rounding is involved.

/// Returns the last number without separators of thousands, leading zeros and trailing zeros after its
/// point. A minus sign counts unless it follows a letter or a digit, as in `3-5`.
pub(crate) fn last(text: &str) -> Option<String> {
    let (bytes, mut at, mut found) = (text.as_bytes(), 0, None);
    let digits = |from: usize| {
        bytes[from.min(bytes.len())..].iter().take_while(|of| of.is_ascii_digit()).count()
    };
    while at < bytes.len() {
        let follows_word =
            at > 0 && (bytes[at - 1].is_ascii_alphanumeric() || bytes[at - 1] == b'.');
        if digits(at) == 0 && !(bytes[at] == b'.' && digits(at + 1) > 0 && !follows_word) {
            at += 1;
            continue;
        }
        let (start, leading) = (at, digits(at));
        at += leading;
        while (1..=3).contains(&leading) && bytes.get(at) == Some(&b',') && digits(at + 1) == 3 {
            at += 4;
        }
        let point = at;
        if bytes.get(at) == Some(&b'.') && digits(at + 1) > 0 {
            at += 1 + digits(at + 1);
        }
        found = Some((start, point, at));
    }
    let (start, point, end) = found?;
    let whole = text[start..point].replace(',', "");
    let fraction = text[point..end].trim_end_matches('0').trim_end_matches('.');
    let magnitude = format!("{}{fraction}", whole.trim_start_matches('0'));
    let before = text[..start].trim_end_matches(['$', '€', '£']).strip_suffix(['-', '−']);
    let is_negative = before.is_some_and(|before| !before.ends_with(char::is_alphanumeric));
    Some(if is_negative && !magnitude.is_empty() { format!("-{magnitude}") } else { magnitude })
}
