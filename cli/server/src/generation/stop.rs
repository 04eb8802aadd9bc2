//! Finds stop sequences in text that arrives in pieces.

use matrixai_inference::TokenConstraint;
use matrixai_texts::tool_calls::overlap;
use std::{
    mem,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

/// Passes text through up to the first stop sequence. Text that may be the start of a stop sequence
/// is withheld until the following text decides it.
///
/// A stop sequence may occur in the text as the client sees it, or in the verbatim text, which also
/// has the text of special tokens.
#[derive(Debug)]
pub(super) struct StopScanner {
    stops: Arc<[String]>,
    withheld: String,
    /// The end of the verbatim text that may be the start of a stop sequence.
    verbatim: String,
    /// Whether the client sees each byte of `verbatim`. Those bytes are the end of `withheld`.
    is_visible: Vec<bool>,
    has_matched: Arc<AtomicBool>,
    /// The index of the stop sequence that has matched.
    pub(super) matched: Option<usize>,
}

/// A constraint that allows no token after a stop sequence, which makes the engine end the request.
/// Cancelling the request would save one step, but the engine reports the cached tokens and the
/// hash of the logits only for a request that it ends itself.
struct StopConstraint {
    has_matched: Arc<AtomicBool>,
    inner: Option<Box<dyn TokenConstraint>>,
}

impl StopScanner {
    pub(super) fn new(stops: Arc<[String]>) -> Self {
        Self {
            stops,
            withheld: String::new(),
            verbatim: String::new(),
            is_visible: Vec::new(),
            has_matched: Arc::default(),
            matched: None,
        }
    }

    /// Returns a scanner for the same stop sequences that has seen no text.
    pub(super) fn restarted(&self) -> Self {
        Self::new(self.stops.clone())
    }

    /// Extends a request's constraint, so that the request ends when this scanner has matched.
    pub(super) fn constrain(
        &self,
        inner: Option<Box<dyn TokenConstraint>>,
    ) -> Option<Box<dyn TokenConstraint>> {
        if self.stops.is_empty() {
            return inner;
        }
        Some(Box::new(StopConstraint { has_matched: self.has_matched.clone(), inner }))
    }

    /// Appends text, and returns the text that is now known to precede any stop sequence.
    pub(super) fn push(&mut self, text: &str) -> String {
        self.append(text, true)
    }

    /// Works like [`Self::push`] for the text of a special token, which is never returned.
    pub(super) fn push_special(&mut self, text: &str) -> String {
        self.append(text, false)
    }

    fn append(&mut self, text: &str, is_visible: bool) -> String {
        if self.has_matched() {
            return String::new();
        }
        if is_visible {
            self.withheld.push_str(text);
        }
        self.verbatim.push_str(text);
        self.is_visible.resize(self.verbatim.len(), is_visible);
        let find = |text: &str| {
            self.stops
                .iter()
                .zip(0..)
                .filter_map(|(stop, index)| Some((text.find(stop)?, index)))
                .min()
        };
        let verbatim =
            find(&self.verbatim).map(|(start, index)| (self.withheld_offset(start), index));
        if let Some((start, index)) = find(&self.withheld).into_iter().chain(verbatim).min() {
            self.has_matched.store(true, Ordering::Relaxed);
            self.matched = Some(index);
            self.withheld.truncate(start);
            return self.flush();
        }
        let [visible, verbatim] = [&self.withheld, &self.verbatim].map(|text| {
            text.len() - self.stops.iter().map(|stop| overlap(text, stop)).max().unwrap_or(0)
        });
        let released = visible.min(self.withheld_offset(verbatim));
        self.verbatim.drain(..verbatim);
        self.is_visible.drain(..verbatim);
        self.withheld.drain(..released).collect()
    }

    /// Converts an offset in the verbatim text into one in the withheld text.
    fn withheld_offset(&self, offset: usize) -> usize {
        self.withheld.len() - self.is_visible[offset..].iter().filter(|is| **is).count()
    }

    /// Returns the withheld text, once no more text can follow.
    pub(super) fn flush(&mut self) -> String {
        self.verbatim.clear();
        self.is_visible.clear();
        mem::take(&mut self.withheld)
    }

    pub(super) fn has_matched(&self) -> bool {
        self.has_matched.load(Ordering::Relaxed)
    }
}

impl TokenConstraint for StopConstraint {
    fn mask(&mut self, logits: &mut [f32]) -> Result<(), String> {
        if self.has_matched.load(Ordering::Relaxed) {
            return Err("the text has reached a stop sequence".to_owned());
        }
        self.inner.as_mut().map_or(Ok(()), |inner| inner.mask(logits))
    }

    fn accept(&mut self, id: u32) -> Result<(), String> {
        self.inner.as_mut().map_or(Ok(()), |inner| inner.accept(id))
    }
}

#[cfg(test)]
mod tests {
    use super::StopScanner;

    #[test]
    fn text_is_withheld_only_while_it_may_begin_a_stop_sequence() {
        let mut scanner = StopScanner::new(["éab".to_owned(), "b!".to_owned()].into());
        for (piece, released) in [("xé", "x"), ("a", ""), ("é", "éa"), ("ab!y", ""), ("z", "")] {
            assert_eq!(scanner.push(piece), released, "{piece}");
        }
        assert!(scanner.has_matched() && scanner.flush().is_empty());
    }

    #[test]
    fn a_stop_sequence_may_include_special_tokens_or_skip_them() {
        // The pieces in angle brackets are special tokens.
        for (stop, pieces, expected) in [
            ("<end>", "a|<end>|b", Some("a")),
            ("<en", "a|<end>|b", Some("a")),
            ("é\n<start>user", "aé|\n|<start>|us|er|b", Some("a")),
            ("é\n<start>user", "aé|\n|<start>|us|b", None),
            ("ab", "xa|<end>|b", Some("x")),
            ("a<2>", "a|<1>|<2>", None),
        ] {
            let (mut scanner, mut text) =
                (StopScanner::new([stop.to_owned()].into()), String::new());
            for piece in pieces.split('|') {
                let is_special = piece.starts_with('<');
                text += &if is_special { scanner.push_special(piece) } else { scanner.push(piece) };
            }
            text += &scanner.flush();
            let whole: String = pieces.split('|').filter(|of| !of.starts_with('<')).collect();
            assert_eq!(text, expected.unwrap_or(&whole), "{stop}");
            assert_eq!(scanner.has_matched(), expected.is_some(), "{stop}");
        }
    }
}
