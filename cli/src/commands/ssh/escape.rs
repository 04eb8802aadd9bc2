//! Recognises OpenSSH's escape sequence `~.`, with which a user leaves a session that has frozen
//! (ssh(1), "Escape characters").

const TILDE: u8 = b'~';

/// The position of a terminal's input relative to the escape character.
#[derive(Debug, Clone, Copy, Default)]
pub(super) enum EscapeFilter {
    #[default]
    LineStart,
    AfterTilde,
    InLine,
}

impl EscapeFilter {
    /// Returns the bytes to send for these keys, or `None` if the user has asked to disconnect. A
    /// tilde at the start of a line is held back until the next key, and `~~` sends one tilde.
    pub(super) fn filter(&mut self, keys: &[u8]) -> Option<Vec<u8>> {
        let mut sent = Vec::with_capacity(keys.len() + 1);
        for &key in keys {
            match (*self, key) {
                (Self::LineStart, TILDE) => {
                    *self = Self::AfterTilde;
                    continue;
                }
                (Self::AfterTilde, b'.') => return None,
                (Self::AfterTilde, _) if key != TILDE => sent.extend([TILDE, key]),
                _ => sent.push(key),
            }
            *self = if matches!(key, b'\r' | b'\n') { Self::LineStart } else { Self::InLine };
        }
        Some(sent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_tilde_and_a_dot_at_the_start_of_a_line_disconnect() {
        for (typed, expected) in [
            ("~.", None),
            ("ls\r~.", None),
            ("~\r~.", None),
            ("ls ~.", Some("ls ~.")),
            ("~/run\r", Some("~/run\r")),
            ("~~.", Some("~.")),
        ] {
            let expected = expected.map(|text| text.as_bytes().to_vec());
            assert_eq!(EscapeFilter::default().filter(typed.as_bytes()), expected, "{typed:?}");
            let mut filter = EscapeFilter::default();
            let singly: Option<Vec<_>> = typed.bytes().map(|key| filter.filter(&[key])).collect();
            assert_eq!(singly.map(|sent| sent.concat()), expected, "{typed:?}");
        }
    }
}
