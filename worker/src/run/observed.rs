//! Telemetry for an assignment: counters by kind, and a span in its job's trace. Failure reasons
//! are omitted, since they may quote a private job.

use crate::{
    agent::{BlockWork, Task, TaskEnd},
    counters::Counters,
};
use matrixai_telemetry::JobSpan;
use std::time::Instant;

/// The telemetry of a running assignment.
pub(super) struct AssignmentTelemetry<'a> {
    counters: &'a Counters,
    kind: &'static str,
    started: Instant,
    span: Option<JobSpan>,
}

impl<'a> AssignmentTelemetry<'a> {
    /// Starts recording an assignment. `machine` is called only if traces are exported.
    pub(super) fn begin(
        counters: &'a Counters,
        task: &Task,
        machine: impl FnOnce() -> [u8; 20],
    ) -> Self {
        let (kind, job, numbers): (_, _, &[(_, u64)]) = match task {
            Task::Drill(_) => ("drill", None, &[]),
            Task::RowChallenge(_) => ("rows", None, &[]),
            Task::Train(inner) => (
                "train",
                Some(inner.context.job),
                &[("round", inner.round.into()), ("attempt", inner.attempt.into())],
            ),
            Task::Reduce(inner) => {
                ("reduce", Some(inner.context.job), &[("round", inner.round.into())])
            }
            Task::Replay(inner) => (
                "replay",
                Some(inner.context.job),
                &[("round", inner.round.into()), ("segment", inner.segment)],
            ),
            Task::Steps(inner) => (
                "steps",
                Some(inner.context.job),
                &[("round", inner.round.into()), ("attempt", inner.attempt.into())],
            ),
            Task::Check(inner) => ("check", Some(inner.job), &[("round", inner.round.into())]),
            Task::Rerun(inner) => {
                ("check", Some(inner.array.job), &[("check", inner.check.into())])
            }
            Task::CheckAnswer(inner) => {
                ("check", Some(inner.job), &[("check", inner.check.into())])
            }
            Task::Dispute(inner) => {
                ("dispute", Some(inner.job), &[("round", inner.path.len() as u64)])
            }
            Task::Deliver(inner) => ("deliver", Some(inner.job), &[]),
            Task::PublishArtifacts(inner) => ("show", Some(inner.job), &[]),
            Task::Array(inner) => (
                "tasks",
                Some(inner.job),
                &[("block", inner.first.into()), ("attempt", inner.attempt.into())],
            ),
            Task::Block(BlockWork::OwnUnit { .. }) => ("own_unit", None, &[]),
            Task::Block(BlockWork::Ticket { .. }) => ("ticket", None, &[]),
            Task::Block(BlockWork::Write(_)) => ("block", None, &[]),
            Task::Reveal(_) | Task::Open(_) | Task::ReturnChunks(_) | Task::BeginRental(_) => {
                ("at_once", None, &[])
            }
        };
        let span = job.and_then(|job| JobSpan::begin(job, kind)).map(|span| {
            numbers
                .iter()
                .fold(span.id("machine", &machine()), |span, (key, value)| span.number(key, *value))
        });
        counters.record_start(kind);
        Self { counters, kind, started: Instant::now(), span }
    }

    pub(super) fn end(self, end: &TaskEnd) {
        let (outcome, failed) = match end {
            TaskEnd::Done => ("done", false),
            TaskEnd::Stopped => ("stopped", false),
            TaskEnd::Failed { .. } => ("failed", true),
        };
        self.counters.record_end(self.kind, outcome, self.started.elapsed());
        if let Some(span) = self.span {
            span.end_as(outcome, failed);
        }
    }
}
