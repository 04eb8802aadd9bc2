//! Reconstructs the command that resubmits an array job.

use crate::{rows::arrays::ArrayRow, state::State};
use matrixai_proto::v1;
use matrixai_protocol::array::{FilesOf, Program};

impl State {
    /// Returns a command that submits the same tasks with the same options. It omits the options
    /// that were specific to the original submission: the start time, the dependencies and the
    /// machines to rent.
    pub fn resubmit_command(&self, row: &ArrayRow) -> v1::SubmitArray {
        // The pattern is exhaustive, so every new field must be classified here as either
        // resubmitted or specific to one run.
        #[rustfmt::skip]
        let ArrayRow {
            name, spec, query, prefer, copies, urgent,
            id, owner: _, runs_program: _, state: _, closed: _, reason: _, index: _, submitted_ms: _, started_ms: _, closed_ms: _, waiting: _, after: _,
            after_ending: _, each_of: _, dependents: _, held: _, open: _, done: _, failed: _, ran_us: _, attempts: _, failures_in_a_row: _, restarts: _,
            failure_due_ms: _, speed: _, recheck_ms: _, members: _,
        } = row;
        let mut program = self.arrays.programs.get(id).cloned().unwrap_or_default();
        let Program { files_of, each_of, .. } = &mut program;
        let (files_of, each_of) = (std::mem::take(files_of), each_of.take());
        let job = |of: FilesOf| of.job.to_vec();
        v1::SubmitArray {
            name: name.clone(),
            program: Some(v1::Program {
                checkpoint: self.checkpoint_directory(*id).unwrap_or_default().to_owned(),
                ..(&program).into()
            }),
            query: query.text().to_string(),
            prefer: prefer.as_ref().map(|prefer| prefer.text().to_string()).unwrap_or_default(),
            verifier_query: match self.custodies.verifier_query(*id) {
                None => String::new(),
                Some(query) if query.accepts_all() => "true".to_owned(),
                Some(query) => query.to_string(),
            },
            custody: self.custodies.get(id).map(Into::into),
            // The keys are left out, so that a client that knows no encryption gets a refusal.
            trust: self
                .trust(*id)
                .map(|trust| v1::Trust { owners: trust.owners, ..Default::default() }),
            no_copies: !copies,
            away_s: self.arrays.away.get(id).copied(),
            max_running: super::throttle::own_limit(self, *id).unwrap_or(0),
            network: self.gang_network(*id).as_str().to_owned(),
            interactive: self.arrays.interactive.contains(id),
            verification: self
                .verification(*id)
                .filter(|_| program.work.runs_model())
                .map(|row| row.terms.into()),
            reruns: self.reruns(*id).map(|row| row.terms.into()),
            listings: self.royalties(*id).map(|row| v1::ListingUse {
                listings: row.listings.iter().map(|id| id.0.into()).collect(),
                tokens_max: if program.work.runs_model() { row.units_max } else { 0 },
            }),
            volumes: self
                .mounts(*id)
                .iter()
                .map(|of| v1::VolumeUse { volume: of.volume.0.into(), writable: of.writable })
                .collect(),
            urgent: *urgent,
            no_notice: spec.grace_s == 0,
            files_of: files_of.into_iter().map(job).collect(),
            each_of: each_of.map(job).unwrap_or_default(),
            ..v1::SubmitArray::with_array_spec(spec)
        }
    }
}
