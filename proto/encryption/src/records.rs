//! Encrypts task records. An outer record carries the real one, and tells the coordinators only which task it
//! is, whether the task has succeeded, and for a verified program whether two results are equal.

use crate::{Tampered, cipher::Cipher};
use matrixai_proto::{
    bounded,
    results::TaskResult,
    v1::{OutputFile, TaskRecord},
};
use prost::Message;

const FINISHED: &str = "record";
const RUNNING: &str = "live-record";

fn place(job: &[u8], position: u64) -> Vec<u8> {
    [job, &position.to_le_bytes()].concat()
}

impl Cipher {
    /// Encrypts the record of a finished task.
    pub fn encrypt_record(&self, job: &[u8], record: TaskRecord) -> TaskRecord {
        self.wrap(FINISHED, job, record)
    }

    /// Decrypts the record of a finished task. The result names its job, and the machine of the outer record.
    ///
    /// # Errors
    /// Fails if the record was changed or belongs to another task, or if its public part contradicts it.
    pub fn decrypt_record(&self, job: &[u8], outer: TaskRecord) -> Result<TaskRecord, Tampered> {
        self.unwrap(FINISHED, job, outer)
    }

    /// Encrypts the interim record of a running task.
    pub fn encrypt_live_record(&self, job: &[u8], record: TaskRecord) -> TaskRecord {
        self.wrap(RUNNING, job, record)
    }

    /// Decrypts the interim record of the running task at this position.
    ///
    /// # Errors
    /// Fails like [`Self::decrypt_record`].
    pub fn decrypt_live_record(
        &self,
        job: &[u8],
        position: u64,
        outer: TaskRecord,
    ) -> Result<TaskRecord, Tampered> {
        if self.has_key() && outer.index != position {
            Err(Tampered)
        } else {
            self.unwrap(RUNNING, job, outer)
        }
    }

    fn wrap(&self, label: &str, job: &[u8], record: TaskRecord) -> TaskRecord {
        if !self.has_key() {
            return record;
        }
        let encrypted =
            self.encrypt_from(label, &place(job, record.index), record.encode_to_vec(), 0);
        TaskRecord { encrypted, ..self.public_part(job, &record) }
    }

    fn unwrap(
        &self,
        label: &str,
        job: &[u8],
        mut outer: TaskRecord,
    ) -> Result<TaskRecord, Tampered> {
        if !self.has_key() {
            return if outer.encrypted.is_empty() { Ok(outer) } else { Err(Tampered) };
        }
        let bytes = self.decrypt_from(
            label,
            &place(job, outer.index),
            std::mem::take(&mut outer.encrypted),
            0,
        )?;
        let record: TaskRecord = bounded::decode(&bytes).map_err(|_| Tampered)?;
        // A machine could otherwise show the coordinators the right result, and the buyer another one.
        if outer
            != (TaskRecord { machine: outer.machine.clone(), ..self.public_part(job, &record) })
        {
            return Err(Tampered);
        }
        Ok(TaskRecord { job: job.into(), machine: outer.machine, ..record })
    }

    /// Returns the fields that stay readable. Only the records of verified programs are blinded. For those, keyed
    /// hashes take the place of the output streams, so that the coordinators compare them like any other records.
    fn public_part(&self, job: &[u8], record: &TaskRecord) -> TaskRecord {
        let has_succeeded = (record.end.as_str(), record.code) == ("exited", 0);
        let mut outer = TaskRecord {
            index: record.index,
            job: job.into(),
            end: if has_succeeded { "exited" } else { "failed" }.to_owned(),
            // Fuel is billed, so the coordinators must compare it with the report.
            fuel: record.fuel,
            ..TaskRecord::default()
        };
        if !record.blinding.is_empty() {
            let summary = |with_stderr| {
                let result = TaskResult::of(record, with_stderr);
                let hash = self.authenticate(
                    "result",
                    &[place(job, record.index), result.digest().into()].concat(),
                );
                (
                    hash,
                    Some(OutputFile {
                        parts: result.artifacts().into_iter().map(Vec::from).collect(),
                        ..OutputFile::default()
                    }),
                )
            };
            ((outer.stdout, outer.all_stdout), (outer.stderr, outer.all_stderr)) =
                (summary(false), summary(true));
            outer.machine.clone_from(&record.machine);
        }
        outer
    }
}
