//! The reward `last-number`, which finds the last number in a text. Decimal numbers are compared as texts,
//! so no rounding is involved. Released proofs depend on every result, so this code must not change.

/// Returns the last number without separators of thousands, leading zeros and trailing zeros after its
/// point. A minus sign counts unless it follows a letter or a digit, as in `3-5`. A fraction becomes a decimal number.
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
    let (lead, magnitude) =
        quotient(&text[..start], &magnitude).unwrap_or((&text[..start], magnitude));
    let before = lead.trim_end_matches(['$', '€', '£']).strip_suffix(['-', '−']);
    let is_negative = before.is_some_and(|before| !before.ends_with(is_alphanumeric));
    Some(if is_negative && !magnitude.is_empty() { format!("-{magnitude}") } else { magnitude })
}

/// Returns whether a character is a letter or a digit in Unicode 17, with which this reward was released.
/// The standard library follows later versions, so their additions are excluded.
fn is_alphanumeric(character: char) -> bool {
    let is_newer = matches!(u32::from(character), 0x558 | 0x58b..=0x58c | 0x5c8..=0x5c9 | 0x208f | 0x209d..=0x209f | 0xa7dd | 0xa7e2 | 0xab6c..=0xab6d | 0x107bb..=0x107bf | 0x10ecb..=0x10ecd | 0x10ed9..=0x10eee | 0x10ef3 | 0x10ef5 | 0x10ef7..=0x10ef8 | 0x11b0a | 0x11df0..=0x11df1 | 0x1246f | 0x12475..=0x1247f | 0x12550..=0x12686 | 0x18cd6..=0x18cda | 0x18d1f..=0x18d20 | 0x18e00..=0x19191 | 0x191a0..=0x191d2 | 0x1b123..=0x1b128 | 0x1b168 | 0x1d6a6 | 0x1df1f..=0x1df24 | 0x1df2b..=0x1df81 | 0x1df90..=0x1df96 | 0x1dfcd..=0x1dfff | 0x2b81e | 0x3d000..=0x3fc3f);
    character.is_alphanumeric() && !is_newer
}

/// If a number is the denominator of `A/B` or `\frac{A}{B}`, returns the text before that fraction, and the
/// shortest decimal form of its value in f64.
fn quotient<'a>(before: &'a str, denominator: &str) -> Option<(&'a str, String)> {
    let (plain, latex) = (before.strip_suffix('/'), before.strip_suffix("}{"));
    let numerator = plain.or(latex)?;
    let mut lead = numerator.trim_end_matches(|c: char| c.is_ascii_digit());
    let value = f64::from(numerator[lead.len()..].parse::<u32>().ok()?)
        / f64::from(denominator.parse::<u32>().ok()?);
    if latex.is_some() && !lead.ends_with("frac{-") {
        lead = lead.strip_suffix("frac{")?.trim_end_matches(['d', 't']).trim_end_matches('\\');
    }
    (!lead.ends_with('.')).then(|| (lead, value.to_string().trim_start_matches('0').to_owned()))
}

#[cfg(test)]
mod tests {
    use super::{is_alphanumeric, last};

    #[test]
    fn letters_do_not_depend_on_the_compiler() {
        let letters = (char::MIN..=char::MAX).filter(|of| is_alphanumeric(*of));
        assert_eq!(letters.count(), 149_106, "exclude the additions of this Unicode version");
        assert_eq!(last("é-5").as_deref(), Some("5"));
        assert_eq!(last("\u{558}-5").as_deref(), Some("-5"));
    }

    #[test]
    fn a_fraction_is_one_number() {
        for (text, same) in [
            ("1/2", "0.5"),
            (r"$\frac{7}{2}$.", "3.5"),
            (r"-\dfrac{2}{6}", "-1/3"),
            (r"\frac{-8}{2}", "-4"),
            ("0/3", "0"),
            ("3/0", "0"),
            ("km/2", "2"),
        ] {
            assert_eq!(last(text), last(same), "{text}");
        }
    }
}
