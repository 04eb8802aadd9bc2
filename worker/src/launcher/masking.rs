//! Replaces secrets in a task's output with `***`, even when they span several reads. This prevents
//! accidents only: a program that encodes a secret can still reveal it.

use std::fmt;

/// The minimum length of a masked secret. Shorter values occur in any text, and masking them would
/// reveal them.
const BYTES_MIN: usize = 4;
const MASK: &[u8] = b"***";

/// A streaming filter that holds a job's secrets, and any trailing output that may be the start of
/// one.
#[derive(Default)]
pub(super) struct Masking {
    /// The secrets, longest first, because one may be a prefix of another.
    secrets: Vec<Vec<u8>>,
    held: Vec<u8>,
}

impl Masking {
    /// Creates a filter. Each value is masked without surrounding whitespace, and so is each of its
    /// lines, because programs strip and indent them.
    pub(super) fn new<'a>(values: impl Iterator<Item = &'a str>) -> Self {
        let forms = values.flat_map(|value| value.lines().chain([value])).map(str::trim);
        let mut secrets: Vec<Vec<u8>> =
            forms.filter(|form| form.len() >= BYTES_MIN).map(Vec::from).collect();
        secrets.sort_unstable_by_key(|secret| std::cmp::Reverse(secret.len()));
        Self { secrets, held: Vec::new() }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.secrets.is_empty()
    }

    /// Filters the next bytes and returns the output that is safe to show. If `last` is set,
    /// nothing is held back.
    pub(super) fn filter(&mut self, bytes: &[u8], last: bool) -> Vec<u8> {
        self.held.extend_from_slice(bytes);
        let mut first_bytes = [false; 256];
        self.secrets.iter().for_each(|secret| first_bytes[usize::from(secret[0])] = true);
        let (mut masked, mut rest) = (Vec::with_capacity(self.held.len()), self.held.as_slice());
        while let Some(at) = rest
            .iter()
            .position(|byte| first_bytes[usize::from(*byte)])
            .or((!rest.is_empty()).then_some(rest.len()))
        {
            masked.extend_from_slice(&rest[..at]);
            rest = &rest[at..];
            match self
                .secrets
                .iter()
                .find(|secret| rest.starts_with(secret) || !last && secret.starts_with(rest))
            {
                Some(secret) if secret.len() > rest.len() => break,
                Some(secret) => {
                    masked.extend_from_slice(MASK);
                    rest = &rest[secret.len()..];
                }
                None => masked.extend(rest.split_off_first()),
            }
        }
        self.held = rest.to_vec();
        masked
    }
}

impl fmt::Debug for Masking {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Masking").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_hidden_wherever_it_is_cut() {
        let text = b"a hf_1 hhf_123 hf_12345 no\n  line one\nhf_12";
        for size in 1..=text.len() {
            let mut masking =
                Masking::new(["hf_123", "hf_12345\n", "no", "line one\nline two"].into_iter());
            let mut masked: Vec<u8> =
                text.chunks(size).flat_map(|chunk| masking.filter(chunk, false)).collect();
            masked.extend(masking.filter(&[], true));
            assert_eq!(
                String::from_utf8_lossy(&masked),
                "a hf_1 h*** *** no\n  ***\nhf_12",
                "{size}"
            );
        }
    }
}
