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
#[derive(Debug)]
pub(super) struct StopScanner {
    stops: Arc<[String]>,
    withheld: String,
    has_matched: Arc<AtomicBool>,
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
        Self { stops, withheld: String::new(), has_matched: Arc::default() }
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
        if self.has_matched() {
            return String::new();
        }
        self.withheld.push_str(text);
        if let Some(start) = self.stops.iter().filter_map(|stop| self.withheld.find(stop)).min() {
            self.has_matched.store(true, Ordering::Relaxed);
            self.withheld.truncate(start);
            return self.flush();
        }
        let partial = self.stops.iter().map(|stop| overlap(&self.withheld, stop)).max();
        self.withheld.drain(..self.withheld.len() - partial.unwrap_or(0)).collect()
    }

    /// Returns the withheld text, once no more text can follow.
    pub(super) fn flush(&mut self) -> String {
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
}
