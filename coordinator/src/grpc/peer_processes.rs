//! Allows only one process per coordinator. Two processes with the same node key, from a copied
//! data directory, would both vote. A second process is therefore refused while the first is alive;
//! it logs the refusal and stops once a majority has refused it.
//!
//! A killed process stops counting as alive when its stream ends, or after a short silence if the
//! network does not report that.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

/// The time for which a process counts as alive after its last message. Coordinators send several
/// messages per second.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(2);

/// The process that currently represents each coordinator.
#[derive(Debug, Default)]
pub(crate) struct PeerProcesses(Mutex<BTreeMap<u64, (Vec<u8>, Instant)>>);

impl PeerProcesses {
    /// Records a message from a coordinator's process. Returns `false` if another live process
    /// represents that coordinator.
    pub(crate) fn try_register(&self, node: u64, process: &[u8], now: Instant) -> bool {
        let mut active = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match active.get_mut(&node) {
            Some((known, at)) if known == process => *at = now,
            Some((_, at)) if now.saturating_duration_since(*at) < LIVENESS_TIMEOUT => return false,
            Some(_) | None => {
                active.insert(node, (process.to_vec(), now));
            }
        }
        true
    }

    /// Records that this process's stream has ended.
    pub(crate) fn ended(&self, node: u64, process: &[u8]) {
        let mut active = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if active.get(&node).is_some_and(|(known, _)| known == process) {
            active.remove(&node);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_process_is_accepted_until_it_ends_or_falls_silent() {
        let (processes, begun) = (PeerProcesses::default(), Instant::now());
        let at = |ms| begun + Duration::from_millis(ms);
        assert!(processes.try_register(1, b"first", at(0)));
        assert!(processes.try_register(2, b"copy", at(0)), "another coordinator's process");
        assert!(!processes.try_register(1, b"copy", at(1_999)));
        assert!(processes.try_register(1, b"first", at(1_999)));
        assert!(!processes.try_register(1, b"copy", at(3_000)), "the first was heard since");
        assert!(processes.try_register(1, b"copy", at(3_999)), "the first is silent");
        assert!(
            !processes.try_register(1, b"first", at(4_000)),
            "the first process has been replaced"
        );
        processes.ended(1, b"first");
        assert!(
            !processes.try_register(1, b"first", at(4_000)),
            "ending a replaced process has no effect"
        );
        processes.ended(1, b"copy");
        assert!(processes.try_register(1, b"first", at(4_000)));
    }
}
