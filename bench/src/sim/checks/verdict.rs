//! The entries that checkers are shown, and the type in which they report a violation.

use matrixai_consensus::Committed;
use matrixai_state::{Applied, State};

/// An invariant that does not hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// Which.
    pub invariant: &'static str,
    /// How it is known.
    pub story: String,
}

/// Whether all is well.
pub type Verdict = Result<(), Violation>;

/// Holds, or tells the story.
///
/// # Errors
/// The violation, if it does not hold.
pub fn hold(invariant: &'static str, holds: bool, story: impl FnOnce() -> String) -> Verdict {
    if holds { Ok(()) } else { Err(Violation { invariant, story: story() }) }
}

/// One entry as one node applied it.
#[derive(Debug, Clone, Copy)]
pub struct Seen<'a> {
    /// By whom.
    pub node: u64,
    /// The entry.
    pub entry: &'a Committed,
    /// The results and effects of the entry.
    pub applied: &'a Applied,
}

/// An entry that nobody had applied before.
#[derive(Debug, Clone, Copy)]
pub struct First<'a> {
    /// The entry.
    pub seen: Seen<'a>,
    /// The state before it.
    pub before: &'a State,
    /// The state after it.
    pub after: &'a State,
}
