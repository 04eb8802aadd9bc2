//! Compares two texts whose decimal numbers may differ slightly.

/// Returns whether two texts are equal except for numbers that differ by at most `tolerance` times
/// the larger of their magnitudes and 1. Two integers must be equal, because they are counts or
/// identifiers, which have no rounding error.
pub(super) fn are_close(mut one: &[u8], mut other: &[u8], tolerance: f64) -> bool {
    while !one.is_empty() && !other.is_empty() {
        let (left, right) = (next_token(&mut one), next_token(&mut other));
        let is_real = |token: &[u8]| token.iter().any(|byte| b".eE".contains(byte));
        let is_close = || {
            value(left).zip(value(right)).is_some_and(|(left, right)| {
                (left - right).abs() <= tolerance * left.abs().max(right.abs()).max(1.0)
            })
        };
        if left != right && !((is_real(left) || is_real(right)) && is_close()) {
            return false;
        }
    }
    one.is_empty() && other.is_empty()
}

fn value(token: &[u8]) -> Option<f64> {
    str::from_utf8(token).ok()?.parse().ok().filter(|value: &f64| value.is_finite())
}

/// Removes a number, a word or else one byte from the start of a text that is not empty. The digits
/// inside a word, such as a hexadecimal hash, are not a number.
fn next_token<'a>(text: &mut &'a [u8]) -> &'a [u8] {
    let word = || text.iter().take_while(|byte| byte.is_ascii_alphanumeric()).count().max(1);
    let (token, rest) = text.split_at(number_length(text).unwrap_or_else(word));
    *text = rest;
    token
}

/// Returns the length of the number of the form `-12.5e-3` with which a text starts.
fn number_length(text: &[u8]) -> Option<usize> {
    let after = |at: usize, any: &[u8]| text.get(at).filter(|of| any.contains(of)).map(|_| at + 1);
    let digits = |at: usize| {
        let count = text[at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        (count > 0).then_some(at + count)
    };
    let signed = |at: usize| digits(after(at, b"+-").unwrap_or(at));
    let end = signed(0)?;
    let end = after(end, b".").and_then(digits).unwrap_or(end);
    Some(after(end, b"eE").and_then(signed).unwrap_or(end))
}

#[cfg(test)]
mod tests {
    use super::*;
    use matrixai_protocol::philox::Draw;

    #[test]
    fn only_rounding_errors_are_tolerated() {
        for (one, other, expected) in [
            ("loss=0.5000001, n=3\n", "loss=0.5, n=3\n", true),
            ("[1,-1e-9]", "[0.9999999,0]", true),
            ("2.0000001E+20s", "2e20s", true),
            ("0.50001", "0.5", false),
            ("id 100000001", "id 100000002", false),
            ("ab0e1", "ab0e2", false),
            ("1e999", "2.0", false),
            ("nan", "0.0", false),
            ("0.5 a", "0.5 b", false),
            ("0.5\n", "0.5", false),
        ] {
            assert_eq!(are_close(one.as_bytes(), other.as_bytes(), 1e-6), expected, "{one:?}");
        }
    }

    #[test]
    fn the_comparison_of_random_texts_is_reflexive_and_symmetric() {
        let (mut draw, alphabet) = (Draw::new(&[7; 32], 0), b"019.eE+- x\xff");
        let mut text = || -> Vec<u8> {
            (0..draw.below(8)).map(|_| alphabet[draw.below(11) as usize]).collect()
        };
        for _ in 0..20_000 {
            let (one, other) = (text(), text());
            assert!(are_close(&one, &one, 0.0));
            assert_eq!(are_close(&one, &other, 0.5), are_close(&other, &one, 0.5));
        }
    }
}
