//! An array as the command that submits it once more.

use super::ArrayRow;
use crate::state::State;
use matrixai_proto::v1;
use matrixai_protocol::array::{FilesOf, Program};

impl State {
    /// The same tasks, on the same terms. What an array was submitted for at that time is not in it: when, after what, and what was to be rented.
    pub fn array_again(&self, row: &ArrayRow) -> v1::SubmitArray {
        // Each field that an array gets has to be named here: it is part of this, or about one run.
        #[rustfmt::skip]
        let ArrayRow {
            name, spec, query, prefer, copies, urgent,
            id, owner: _, runs_program: _, state: _, closed: _, reason: _, index: _, submitted_ms: _, started_ms: _, closed_ms: _, waiting: _, after: _,
            after_ending: _, each_of: _, followers: _, held: _, open: _, done: _, failed: _, ran_us: _, attempts: _, failures_in_a_row: _, begun_anew: _,
            judged_ms: _, speed: _, look_ms: _, members: _,
        } = row;
        let mut program = self.arrays.programs.get(id).cloned().unwrap_or_default();
        let Program { files_of, each_of, .. } = &mut program;
        let (files_of, each_of) = (std::mem::take(files_of), each_of.take());
        let job = |of: FilesOf| of.job.to_vec();
        v1::SubmitArray {
            name: name.clone(),
            program: Some(v1::Program {
                checkpoint: self.checkpoint_folder(*id).unwrap_or_default().to_owned(),
                ..(&program).into()
            }),
            query: query.text().to_string(),
            prefer: prefer.as_ref().map(|prefer| prefer.text().to_string()).unwrap_or_default(),
            custody: self.custodies.get(id).map(Into::into),
            no_copies: !copies,
            away_s: self.arrays.away.get(id).copied(),
            urgent: *urgent,
            no_notice: spec.grace_s == 0,
            files_of: files_of.into_iter().map(job).collect(),
            each_of: each_of.map(job).unwrap_or_default(),
            ..v1::SubmitArray::with_figures(spec)
        }
    }
}
