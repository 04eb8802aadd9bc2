//! Runs the tasks of a lease in the virtual machine, on compute threads of the worker itself.
//!
//! A task's files exist only in memory, and its large outputs are cached under their hashes. No name
//! from a job reaches the host's file system, so the result is the same on every operating system.

use super::{
    listed_files::ListedFiles,
    pack_part,
    pending::{PendingTasks, Remainder},
    task_start::TaskStart,
    texts::TaskParameters,
};
use crate::{
    agent::{Array, Event},
    artifacts::blocking,
    run::{failure::Failure, job::Job},
};
use futures::future::try_join_all;
use matrixai_encryption::DataRole;
use matrixai_proto::{bounded, v1};
use matrixai_protocol::array::BUNDLE_BYTES_MAX;
use matrixai_tasks::wasm::WasmJob;
use matrixai_vm::Interrupted;
use std::{
    mem,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use tokio::sync::{OnceCell, mpsc};

/// The state that the concurrent tasks of a lease share.
struct WasmLease<'a> {
    job: &'a Job,
    array: &'a Array,
    /// The program is loaded only once a task has its memory, because many reruns may be waiting.
    program: OnceCell<Arc<WasmJob>>,
    parameters: TaskParameters,
    pending: Arc<Mutex<PendingTasks>>,
    done: mpsc::Sender<v1::TaskRecord>,
}

/// Runs all tasks and forwards their records. Returns the part of the lease that did not run.
pub(super) async fn run(
    job: &Job,
    array: &Array,
    done: mpsc::Sender<v1::TaskRecord>,
) -> Result<Remainder, Failure> {
    let parameters = TaskParameters::fetch(job, array).await?;
    let pending = Arc::new(Mutex::new(PendingTasks::for_lease(array, &[])));
    job.env.leases.begin(array, &pending);
    let lease = WasmLease { job, array, program: OnceCell::new(), parameters, pending, done };
    let mut stop = lease.pending().stop.listen();
    let slots = job.env.compute.concurrency().min(array.end - array.first);
    tokio::select! {
        result = try_join_all((0..slots).map(|_| lease.run_slot())) => drop(result?),
        // A program in the virtual machine has no use for a grace period.
        _ = stop.next() => {}
    }
    let pending = lease.pending();
    Ok(if pending.must_return { Remainder::Stopped(pending.end) } else { Remainder::None })
}

impl WasmLease<'_> {
    async fn run_slot(&self) -> Result<(), Failure> {
        let work_area = &self.job.env.work_area;
        let _permit = work_area.task_permit(self.array).await;
        let _core = work_area.cores(1).await;
        let _memory = work_area.memory(&self.array.spec).await;
        loop {
            let (next, is_draining) = {
                let mut pending = self.pending();
                let next = pending.take();
                (
                    next,
                    pending.next == pending.end && !mem::replace(&mut pending.draining_sent, true),
                )
            };
            if is_draining {
                self.job.mailbox.send(Event::Draining { key: self.job.key.to_string() }).await;
            }
            let Some(index) = next else { return Ok(()) };
            // The receiver is gone only if the lease has ended.
            self.done.send(self.run_task(index).await?).await.ok();
        }
    }

    async fn run_task(&self, index: u64) -> Result<v1::TaskRecord, Failure> {
        let program = Arc::clone(self.program.get_or_try_init(|| self.load()).await?);
        let (task, start) = (self.parameters.input(index), TaskStart::now());
        let timed = start.into_record(&task, Vec::new());
        // The thread must also stop if this future is dropped without the lease being cancelled.
        let alive = Arc::new(());
        let wanted = Arc::downgrade(&alive);
        let (ran, ran_us) = self
            .job
            .compute(move |pacer| {
                let mut proceed = || pacer.proceed() && wanted.strong_count() > 0;
                let ran = program.run(index, task.stands_for, task.line, &mut proceed);
                (!matches!(ran, Err(Interrupted::Cancelled))).then_some(ran)
            })
            .await?;
        let (record, artifacts) = ran.map_err(Failure::internal)?;
        for (hash, bytes) in artifacts {
            // A failed upload fails the lease, because a record that says so would cost the deposit.
            self.job.artifacts.send(&hash, bytes).await.map_err(Failure::internal)?;
        }
        Ok(v1::TaskRecord { started_us: timed.started_us, ran_us, cpu_us: ran_us, ..record })
    }

    async fn load(&self) -> Result<Arc<WasmJob>, Failure> {
        let Self { job, array, .. } = self;
        let unreadable = || Failure::bad_data("the job's bundle cannot be read");
        let hash = array.custody.as_ref().and_then(|of| of.bundle).ok_or_else(unreadable)?;
        let bundle = job.fetch_decrypted(DataRole::Bundle, &hash, BUNDLE_BYTES_MAX).await?;
        let mut bundle: v1::Bundle = bounded::decode(&bundle).map_err(|_| unreadable())?;
        let own_parts = bundle.files.as_ref().map(|pack| pack.parts.clone()).unwrap_or_default();
        let listed = ListedFiles::add_to(&mut bundle, job, array).await?;
        if WasmJob::memory_bytes(&bundle).map_err(Failure::bad_data)? > array.spec.memory_bytes {
            return Err(Failure::bad_data(
                "the job's bundle needs more memory than the job reserves",
            ));
        }
        let mut packed = listed.fetch().await?;
        let listed_bytes = packed.len();
        for part in &own_parts {
            packed.extend_from_slice(
                &job.fetch_decrypted(
                    DataRole::Input,
                    &pack_part::hash_of(part)?,
                    part.bytes.into(),
                )
                .await?,
            );
        }
        let tasks = array.spec.tasks;
        blocking(move || {
            WasmJob::new(bundle, &packed, tasks)
                .map(|program| program.concealing(listed.roots, &packed[..listed_bytes]))
        })
        .await
        .map(Arc::new)
        .map_err(Failure::bad_data)
    }

    fn pending(&self) -> MutexGuard<'_, PendingTasks> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
