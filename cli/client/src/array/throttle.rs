//! The limit on the number of a job's tasks that run at once, which `max_running` or Slurm's suffix of
//! a list of indices gives, as in `0-15%4`.

use super::ArraySpec;
use crate::{Error, Result};
use matrixai_protocol::array::RUNNING_LIMIT_MAX;

/// The first version of the rules that knows the limit.
pub(super) const RULES_WITH_THROTTLE: u32 = 7;

/// A job's limits on its running tasks, for which 0 means none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Throttle {
    pub(super) max_running: u32,
    pub(super) per_machine: u32,
}

impl Throttle {
    /// Returns a job's limits.
    ///
    /// # Errors
    /// Fails if the limit is out of range or ambiguous, or if the job cannot use it.
    pub(super) fn of(spec: &ArraySpec) -> Result<Self> {
        let max_running = match spec.indices.as_deref().and_then(|list| split(list).1) {
            None => spec.max_running,
            Some(text) => text.parse().map_err(|_| {
                Error::usage(
                    "a list of indices can end with one limit on running tasks, as in 0-15%4",
                )
            })?,
        };
        let rented = spec.rent.as_ref().map_or(0, |rent| rent.machines);
        if ![0, max_running].contains(&spec.max_running) {
            Err(Error::usage("the indices and --max-running give different limits: remove one"))
        } else if max_running == 0 {
            Ok(Self { max_running, per_machine: spec.per_machine })
        } else if max_running > RUNNING_LIMIT_MAX {
            Err(Error::usage(format!("the limit on running tasks is at most {RUNNING_LIMIT_MAX}")))
        } else if spec.gang {
            Err(Error::usage("a gang runs all its tasks at once, so they cannot be limited"))
        } else if rented > max_running && !spec.asks_for_reruns() {
            Err(Error::usage(format!(
                "the job would pay for {rented} machines, but its limit of running tasks is \
                 {max_running}: rent fewer, or raise the limit"
            )))
        } else {
            // The first rented machine could otherwise take the whole limit, and leave the others idle.
            let share = (max_running / rented.max(1)).max(1);
            let per_machine = if spec.per_machine == 0 { share } else { spec.per_machine };
            Ok(Self { max_running, per_machine: per_machine.min(max_running) })
        }
    }
}

/// Splits a list of indices from the text of the limit that follows it.
pub(super) fn split(list: &str) -> (&str, Option<&str>) {
    list.split_once('%').map_or((list, None), |(list, limit)| (list, Some(limit.trim())))
}
