//! An assignment as it is seen from outside: counted by its kind, and a span in the trace of its job. Why one failed is not told here,
//! since that may quote a private job.

use crate::{
    agent::{BlockWork, End, Task},
    figures::Figures,
};
use matrixai_telemetry::JobSpan;
use std::time::Instant;

/// One that runs.
pub(super) struct Observed<'a> {
    figures: &'a Figures,
    kind: &'static str,
    begun: Instant,
    span: Option<JobSpan>,
}

impl<'a> Observed<'a> {
    /// `machine` is only asked where traces are exported.
    pub(super) fn begin(figures: &'a Figures, task: &Task, machine: impl FnOnce() -> [u8; 20]) -> Self {
        let (kind, job, numbers): (_, _, &[(_, u64)]) = match task {
            Task::Drill(_) => ("drill", None, &[]),
            Task::Rows(_) => ("rows", None, &[]),
            Task::Train(of) => {
                ("train", Some(of.context.job), &[("round", of.round.into()), ("attempt", of.attempt.into())])
            }
            Task::Reduce(of) => ("reduce", Some(of.context.job), &[("round", of.round.into())]),
            Task::Replay(of) => {
                ("replay", Some(of.context.job), &[("round", of.round.into()), ("segment", of.segment)])
            }
            Task::Show(of) => ("show", Some(of.job), &[]),
            Task::Array(of) => ("tasks", Some(of.job), &[("block", of.first.into()), ("attempt", of.attempt.into())]),
            Task::Block(BlockWork::OwnUnit { .. }) => ("own_unit", None, &[]),
            Task::Block(BlockWork::Ticket { .. }) => ("ticket", None, &[]),
            Task::Block(BlockWork::Write(_)) => ("block", None, &[]),
            Task::Reveal(_) | Task::Open(_) | Task::Return(_) | Task::Begin(_) => ("at_once", None, &[]),
        };
        let span = job.and_then(|job| JobSpan::begin(job, kind)).map(|span| {
            numbers.iter().fold(span.id("machine", &machine()), |span, (key, value)| span.number(key, *value))
        });
        figures.begun(kind);
        Self { figures, kind, begun: Instant::now(), span }
    }

    pub(super) fn end(self, end: &End) {
        let (outcome, failed) = match end {
            End::Done => ("done", false),
            End::Stopped => ("stopped", false),
            End::Failed { .. } => ("failed", true),
        };
        self.figures.ended(self.kind, outcome, self.begun.elapsed());
        if let Some(span) = self.span {
            span.end_as(outcome, failed);
        }
    }
}
