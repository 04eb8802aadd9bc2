//! A scripted worker that runs a module correctly, and then falsifies the records that it reports.

use crate::harness::machine::{Behaviour, Machine};
use matrixai_proto::v1::{self, TaskRecord, assignment::Task, command::Kind};
use matrixai_protocol::reruns::ReportedFuel;
use matrixai_tasks::wasm::WasmJob;
use prost::Message as _;
use std::sync::OnceLock;

/// A worker whose reports are well formed, so that only a rerun can expose it.
pub(crate) struct FalseResults {
    machine: Vec<u8>,
    /// The true record of each task.
    records: Vec<TaskRecord>,
    falsify: fn(&mut TaskRecord),
    /// The first job, in which the worker is honest.
    first_job: OnceLock<Vec<u8>>,
}

impl FalseResults {
    /// Prepares for a job that runs `module` as `p.wasm`, with the task's index as its argument.
    pub(crate) fn new(
        machine: &str,
        module: &[u8],
        tasks: u64,
        falsify: fn(&mut TaskRecord),
    ) -> Self {
        let mut pack = v1::Pack { files: vec![Default::default()], ..Default::default() };
        (pack.files[0].path, pack.files[0].bytes) = ("p.wasm".into(), module.len() as u64);
        let settings =
            v1::VirtualMachine { version: 1, seed: 0, fuel_max: 1 << 30, memory_bytes: 16 << 20 };
        let bundle = v1::Bundle {
            argv: vec!["p.wasm".into(), "{index}".into()],
            files: Some(pack),
            virtual_machine: Some(settings),
            ..Default::default()
        };
        let program = WasmJob::new(bundle, module, tasks).unwrap();
        let run = |index| program.run(index, None, None, &mut || true).unwrap().0;
        Self {
            machine: hex::decode(machine).unwrap(),
            records: (0..tasks).map(run).collect(),
            falsify,
            first_job: OnceLock::new(),
        }
    }

    /// Makes the worker lie in its first job too, and in its reruns.
    pub(crate) fn always(mut self) -> Self {
        self.records.iter_mut().for_each(std::mem::replace(&mut self.falsify, |_| ()));
        self
    }

    fn true_records(&self, lease: &v1::ArrayTask) -> v1::TaskRecords {
        let own = |index| TaskRecord {
            job: lease.job.clone(),
            machine: self.machine.clone(),
            ..self.records[index as usize].clone()
        };
        v1::TaskRecords { tasks: (lease.first..lease.end).map(own).collect() }
    }
}

impl Behaviour for FalseResults {
    async fn respond(&self, machine: &Machine, task: Task) -> Option<Kind> {
        Some(match task {
            Task::Begin(begin) => {
                Kind::AgreementStarted(v1::AgreementStarted { agreement: begin.agreement })
            }
            Task::Array(lease) => {
                let mut records = self.true_records(&lease);
                if *self.first_job.get_or_init(|| lease.job.clone()) != lease.job {
                    records.tasks.iter_mut().for_each(self.falsify);
                }
                let fuel = (lease.first..).zip(records.tasks.iter().map(|task| task.fuel));
                Kind::BlocksDone(v1::BlocksDone {
                    attempt: lease.attempt,
                    first: lease.first,
                    count: lease.end - lease.first,
                    root: vec![0; 32],
                    fuel: Some(ReportedFuel::of(fuel).into()),
                    records: machine.store_for(lease.job.clone(), records.encode_to_vec()).await,
                    job: lease.job,
                    ..Default::default()
                })
            }
            Task::Rerun(rerun) => {
                let lease = rerun.task?;
                let records = self.true_records(&lease).encode_to_vec();
                Kind::AnswerChecked(v1::AnswerChecked {
                    check: rerun.check,
                    attempt: rerun.attempt,
                    finding: "stored".into(),
                    result: machine.store_for(lease.job.clone(), records).await,
                    job: lease.job,
                    ..Default::default()
                })
            }
            _ => return None,
        })
    }
}
