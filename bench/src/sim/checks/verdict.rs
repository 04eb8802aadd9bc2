//! The entries that checkers are shown, and the type in which they report a violation.

use matrixai_consensus::Committed;
use matrixai_state::{Applied, State, agreements::AgreementRow, ids::AgreementId};

/// A violated invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The name of the invariant.
    pub invariant: &'static str,
    /// A description of the evidence for the violation.
    pub details: String,
}

/// The result of an invariant check.
pub type CheckResult = Result<(), Violation>;

/// Checks a condition and builds a description of the violation if it is false.
///
/// # Errors
/// Returns the violation if the condition is false.
pub fn ensure(
    invariant: &'static str,
    holds: bool,
    details: impl FnOnce() -> String,
) -> CheckResult {
    if holds { Ok(()) } else { Err(Violation { invariant, details: details() }) }
}

/// A log entry as one node applied it.
#[derive(Debug, Clone, Copy)]
pub struct AppliedEntry<'a> {
    /// The ID of the node that applied the entry.
    pub node: u64,
    /// The committed log entry.
    pub entry: &'a Committed,
    /// The results and effects of applying the log entry.
    pub applied: &'a Applied,
}

/// A log entry that was applied for the first time on any node.
#[derive(Debug, Clone, Copy)]
pub struct FirstApplication<'a> {
    /// The log entry and the effects of applying it.
    pub seen: AppliedEntry<'a>,
    /// The state before the log entry was applied.
    pub before: &'a State,
    /// The state after the log entry was applied.
    pub after: &'a State,
}

impl<'a> FirstApplication<'a> {
    /// Returns the rental agreements that the log entry has made.
    pub(super) fn new_agreements(self) -> impl Iterator<Item = &'a AgreementRow> {
        let made = self.seen.applied.events.iter().filter(|event| event.kind == "agreement.made");
        made.filter_map(move |event| self.after.agreement(AgreementId(event.subject)))
    }
}
