//! Repairs JSON text that has half of a UTF-16 surrogate pair. JavaScript writes such an escape when
//! a program has cut a string in the middle of an emoji, and `serde_json` refuses it.

use std::borrow::Cow;

const ESCAPE_BYTES: usize = 6;

/// Replaces each escape of a lone surrogate with that of U+FFFD, as a browser does when it encodes
/// such a string. The length of the text does not change, so positions in errors remain correct.
#[must_use]
pub fn replace_lone(json: &str) -> Cow<'_, str> {
    let code_unit = |start: usize| {
        let digits = json.get(start..start + ESCAPE_BYTES)?.strip_prefix("\\u")?;
        u16::from_str_radix(digits, 16).ok()
    };
    let (mut repaired, mut start) = (Cow::Borrowed(json), 0);
    while let Some(offset) =
        json.as_bytes().get(start..).and_then(|rest| rest.iter().position(|byte| *byte == b'\\'))
    {
        start += offset;
        start += match (code_unit(start), code_unit(start + ESCAPE_BYTES)) {
            (Some(0xd800..=0xdbff), Some(0xdc00..=0xdfff)) => 2 * ESCAPE_BYTES,
            (Some(0xd800..=0xdfff), _) => {
                repaired.to_mut().replace_range(start..start + ESCAPE_BYTES, "\\ufffd");
                ESCAPE_BYTES
            }
            // The escaped character is skipped, because it may be another backslash.
            _ => 2,
        };
    }
    repaired
}
