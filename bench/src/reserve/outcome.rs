//! The outcome of a run: the cases that it has reached, and the invariant that it has broken.

use std::collections::BTreeMap;

/// A broken invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub invariant: &'static str,
    pub details: String,
}

/// The number of times that each case has occurred.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Counts(pub BTreeMap<&'static str, u64>);

impl Counts {
    pub fn of(&self, case: &str) -> u64 {
        self.0.get(case).copied().unwrap_or(0)
    }

    pub(super) fn add(&mut self, case: &'static str) {
        *self.0.entry(case).or_default() += 1;
    }
}

pub(super) fn ensure(
    holds: bool,
    invariant: &'static str,
    details: impl FnOnce() -> String,
) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation { invariant, details: details() }) }
}
