//! Scenario syntax for verified programs.
//!
//! ```text
//! bob: array vault=v bundle=b alone=1 verify=50000 unrented=yes   # `model=wasm` for the VM
//! m1: blocks job=j records=r fuel=1000   # every task has used this fuel; `peak` overrides that
//! m2: rerun job=j                        # stores the record of its first rerun
//! majority: compared job=j finding=differs   # compares the first stored rerun; default "confirms"
//! ```

use super::{Args, World, named_hash};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_state::Task;

pub(super) fn terms(args: &Args<'_>) -> Option<v1::RerunTerms> {
    args.get("verify").map(|_| v1::RerunTerms {
        share_e6: args.number("verify", 0) as u32,
        tolerance_e15: args.number("tolerance", 0),
        checks_unrented: args.get("unrented") == Some("yes"),
    })
}

pub(super) fn fuel(first: u32, count: u32, args: &Args<'_>) -> Option<v1::ReportedFuel> {
    let each = args.number("fuel", 0);
    (each > 0).then(|| v1::ReportedFuel {
        total: each * u64::from(count),
        peak_task: first,
        peak: args.number("peak", each),
    })
}

/// Builds a command about reruns, or returns `None` if `name` is not one.
pub(super) fn command(world: &World, signer: &str, name: &str, args: &Args<'_>) -> Option<Kind> {
    let job = ["rerun", "compared"].contains(&name).then(|| world.job(args.required("job")))?;
    let open: Vec<(u32, u32)> = if name == "rerun" {
        let assigned = world.state.assignments(world.machine(signer)).into_iter();
        assigned.filter_map(|owed| match owed.task {
            Task::Rerun { check, attempt, task } if matches!(*task, Task::Array { job: of, .. } if of == job) => Some((check, attempt)),
            _ => None,
        }).collect()
    } else {
        world
            .state
            .comparisons()
            .filter(|of| of.job == job)
            .map(|of| (of.check, of.attempt))
            .collect()
    };
    let is_wanted =
        |(check, _): &(u32, u32)| args.number("check", (*check).into()) == u64::from(*check);
    let (check, attempt) = open.into_iter().find(is_wanted).unwrap_or((0, 1));
    let (job, attempt) = (job.0.to_vec(), args.number("attempt", attempt.into()) as u32);
    let finding = |default| args.get("finding").unwrap_or(default).to_owned();
    Some(if name == "rerun" {
        let (finding, result) = (finding("stored"), named_hash(signer).into());
        Kind::AnswerChecked(v1::AnswerChecked {
            job,
            check,
            attempt,
            finding,
            result,
            ..Default::default()
        })
    } else {
        Kind::RerunCompared(v1::RerunCompared {
            job,
            check,
            attempt,
            finding: finding("confirms"),
            fuel: args.number("fuel", 0),
        })
    })
}
