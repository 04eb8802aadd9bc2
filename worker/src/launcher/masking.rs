//! Secrets in what tasks write become `***`, wherever the pipe has cut them. That is against accidents: a program that encodes a secret shows it.

use std::fmt;

/// Shorter values are in every text, and their places would tell them.
const BYTES_MIN: usize = 4;
const MASK: &[u8] = b"***";

/// The secrets of a job, and the end of an output that may be the beginning of one.
#[derive(Default)]
pub(super) struct Masking {
    /// The longest first: one may begin with another.
    secrets: Vec<Vec<u8>>,
    held: Vec<u8>,
}

impl Masking {
    /// A value is hidden without the space around it, and each of its lines by itself, too: programs strip and indent them.
    pub(super) fn new<'a>(values: impl Iterator<Item = &'a str>) -> Self {
        let forms = values.flat_map(|value| value.lines().chain([value])).map(str::trim);
        let mut secrets: Vec<Vec<u8>> = forms.filter(|form| form.len() >= BYTES_MIN).map(Vec::from).collect();
        secrets.sort_unstable_by_key(|secret| std::cmp::Reverse(secret.len()));
        Self { secrets, held: Vec::new() }
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.secrets.is_empty()
    }

    /// What can be shown once these bytes have come; all of it if they are the `last`.
    pub(super) fn pass(&mut self, bytes: &[u8], last: bool) -> Vec<u8> {
        self.held.extend_from_slice(bytes);
        let mut begins = [false; 256];
        self.secrets.iter().for_each(|secret| begins[usize::from(secret[0])] = true);
        let (mut shown, mut rest) = (Vec::with_capacity(self.held.len()), self.held.as_slice());
        while let Some(at) =
            rest.iter().position(|byte| begins[usize::from(*byte)]).or((!rest.is_empty()).then_some(rest.len()))
        {
            shown.extend_from_slice(&rest[..at]);
            rest = &rest[at..];
            match self.secrets.iter().find(|secret| rest.starts_with(secret) || !last && secret.starts_with(rest)) {
                Some(secret) if secret.len() > rest.len() => break,
                Some(secret) => {
                    shown.extend_from_slice(MASK);
                    rest = &rest[secret.len()..];
                }
                None => shown.extend(rest.split_off_first()),
            }
        }
        self.held = rest.to_vec();
        shown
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
            let mut masking = Masking::new(["hf_123", "hf_12345\n", "no", "line one\nline two"].into_iter());
            let mut shown: Vec<u8> = text.chunks(size).flat_map(|chunk| masking.pass(chunk, false)).collect();
            shown.extend(masking.pass(&[], true));
            assert_eq!(String::from_utf8_lossy(&shown), "a hf_1 h*** *** no\n  ***\nhf_12", "{size}");
        }
    }
}
