//! Checks that caches do not affect results: a replica that was restarted or restored from a
//! snapshot must match and schedule exactly like one that has applied the whole log. A twin of the
//! state is periodically recreated without its caches and must produce the same effects for every
//! entry. Real restarts would reveal such bugs too, but they rarely happen at the right moment.

use super::{CheckResult, FirstApplication, ensure};
use matrixai_state::State;

const NAME: &str = "memory decides nothing";
/// The number of entries between two resets of the twin, chosen to cover both rarely changing and
/// short-lived cached data.
const RESET_INTERVAL: u64 = 400;

/// A second copy of the state machine that started later with empty caches, and must still behave
/// like the original.
#[derive(Debug, Default)]
pub struct Twin {
    since: u64,
    state: Option<State>,
}

impl Twin {
    /// Applies a new entry to the twin and compares the effects.
    ///
    /// # Errors
    /// Fails if the twin's effects differ from the original's.
    pub fn applied(&mut self, first: FirstApplication<'_>) -> CheckResult {
        let entry = first.seen.entry;
        if let Some(twin) = &mut self.state {
            let applied = twin.apply(entry.index, &entry.data);
            ensure(NAME, applied == *first.seen.applied, || {
                format!(
                    "entry {} has other effects on a state that began with {}",
                    entry.index, self.since
                )
            })?;
        }
        if self.state.is_none() || entry.index.is_multiple_of(RESET_INTERVAL) {
            (self.since, self.state) = (entry.index, Some(first.after.clone()));
        }
        Ok(())
    }
}
