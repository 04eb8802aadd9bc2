//! Drives a loaded model under the worker's CPU limit, for any number of sessions. The sequences of
//! all sessions share its forward passes.

use crate::{
    cancel::Cancel,
    compute::Compute,
    run::{checked_files::CheckedFiles, failure::Failure},
    throttle::Pacer,
};
use futures::future::OptionFuture;
use matrixai_answers::{Completed, Processor, Progress};
use matrixai_devices::{DeviceError, ExactGpu, PerKernel, VariantChoice};
use matrixai_proto::v1;
use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};
use tokio::sync::{Mutex, mpsc};

/// The time after which a model gives other computations their turn on the cores.
const SLICE: Duration = Duration::from_millis(200);
/// The number of messages that may wait for the next forward pass.
const INBOX_MAX: usize = 256;
/// A sequence's id in the processor has its session's number above this many bits of its own id.
const ID_BITS: u32 = 32;
/// A streamed answer cannot wait for a check of the model's files, so checks between forward passes take
/// at most one part in this many of the time.
const CHECKING_SHARE: u32 = 100;

/// The handle of a loaded model. The model is unloaded once this and all sessions are dropped.
#[derive(Debug)]
pub(in crate::run) struct ModelRunner {
    inbox: mpsc::Sender<Submission>,
    capacity: u64,
    sessions: u64,
    failure: Arc<OnceLock<DeviceError>>,
    /// The model's GPU, and its variants when the model was loaded.
    gpu: Option<(PerKernel<VariantChoice>, ExactGpu)>,
    files: Arc<CheckedFiles>,
    turn: Arc<Mutex<()>>,
}

#[derive(Debug)]
struct Submission {
    session: u64,
    replies: mpsc::UnboundedSender<StepOutput>,
    inputs: Vec<v1::SequenceInput>,
}

/// A session's share of a forward pass.
#[derive(Debug, Default)]
pub(in crate::run) struct StepOutput {
    pub(in crate::run) progress: Vec<Progress>,
    /// The CPU time that is charged to the sequences that have ended, in microseconds. Each pass is
    /// charged to the next sequences that end, so only sums are meaningful.
    pub(in crate::run) cpu_us: u64,
}

/// One user's sequences, which are cancelled when this value is dropped.
#[derive(Debug)]
pub(in crate::run) struct ModelSession {
    number: u64,
    inbox: mpsc::Sender<Submission>,
    sender: mpsc::UnboundedSender<StepOutput>,
    outputs: mpsc::UnboundedReceiver<StepOutput>,
    /// The lock under which a stage completes one sequence at a time.
    turn: Arc<Mutex<()>>,
    failure: Arc<OnceLock<DeviceError>>,
    /// The model's files, which a user should check before it reports a result.
    pub(in crate::run) files: Arc<CheckedFiles>,
    /// See [`Processor::capacity`].
    pub(in crate::run) capacity: u64,
}

/// The state that moves between the async task and the compute thread.
struct Driven {
    processor: Processor,
    inbox: mpsc::Receiver<Submission>,
    sessions: BTreeMap<u64, mpsc::UnboundedSender<StepOutput>>,
    uncharged_us: u64,
    files: Arc<CheckedFiles>,
    /// The failure of the GPU for which the model has stopped.
    failure: Arc<OnceLock<DeviceError>>,
}

impl ModelRunner {
    pub(super) fn start(
        (processor, gpu): (Processor, Option<ExactGpu>),
        files: Arc<CheckedFiles>,
        compute: Compute,
    ) -> Self {
        let ((sender, inbox), capacity) = (mpsc::channel(INBOX_MAX), processor.capacity());
        let failure = Arc::default();
        let driven = Driven {
            processor,
            inbox,
            sessions: BTreeMap::new(),
            uncharged_us: 0,
            files: Arc::clone(&files),
            failure: Arc::clone(&failure),
        };
        tokio::spawn(drive(driven, compute));
        let gpu = gpu.map(|gpu| (gpu.variants(), gpu));
        Self { inbox: sender, capacity, sessions: 0, failure, gpu, files, turn: Arc::default() }
    }

    /// Whether the model's GPU has failed or its files are damaged, so that it must be loaded again.
    pub(super) fn has_stopped(&self) -> bool {
        // An idle model would notice a faulty tuned kernel only by failing its next task.
        let has_fallen_back = self.gpu.as_ref().is_some_and(|(then, gpu)| gpu.variants() != *then);
        // A halt for the machine's owner closes the inbox without a failure.
        let has_ended = self.failure.get().is_some() || self.inbox.is_closed();
        has_ended || has_fallen_back || self.files.are_damaged()
    }

    /// Returns a new session, and a future that completes when the session has been dropped.
    pub(super) fn open_session(&mut self) -> (ModelSession, impl Future<Output = ()> + use<>) {
        self.sessions += 1;
        let (sender, outputs) = mpsc::unbounded_channel();
        let (number, inbox, watched) = (self.sessions, self.inbox.clone(), sender.clone());
        let (woken, capacity) = (inbox.clone(), self.capacity);
        let ended = async move {
            watched.closed().await;
            // An idle stage must wake up to free the session's pages.
            woken.send(Submission { session: number, replies: watched, inputs: vec![] }).await.ok();
        };
        let (turn, failure) = (Arc::clone(&self.turn), Arc::clone(&self.failure));
        let files = Arc::clone(&self.files);
        (ModelSession { number, inbox, sender, outputs, turn, failure, files, capacity }, ended)
    }
}

impl ModelSession {
    /// Passes input to the model. Only the low 32 bits of each id count.
    pub(in crate::run) async fn send(&self, inputs: Vec<v1::SequenceInput>) -> Result<(), Failure> {
        let submission = Submission { session: self.number, replies: self.sender.clone(), inputs };
        self.inbox.send(submission).await.map_err(|_| self.stop_reason())
    }

    fn stop_reason(&self) -> Failure {
        if self.files.are_damaged() {
            return Failure::DamagedFile;
        }
        self.failure.get().cloned().map_or(Failure::Stopped, Failure::from)
    }

    /// Waits for the session's next output. This method is cancellation-safe.
    pub(in crate::run) async fn next(&mut self) -> Result<StepOutput, Failure> {
        tokio::select! {
            Some(output) = self.outputs.recv() => Ok(output),
            () = self.inbox.closed() => Err(self.stop_reason()),
        }
    }

    /// Computes one sequence from all its input. Returns its end and the CPU time in microseconds.
    pub(in crate::run) async fn complete(
        mut self,
        input: v1::SequenceInput,
    ) -> Result<(Completed, u64), Failure> {
        // A stage cannot preempt sequences, and its KV cache may hold only one.
        let turn = (self.capacity < u64::MAX).then(|| Arc::clone(&self.turn).lock_owned());
        let _turn = OptionFuture::from(turn).await;
        self.send(vec![input]).await?;
        loop {
            let StepOutput { progress, cpu_us } = self.next().await?;
            if let Some(end) = progress.into_iter().find_map(|progress| progress.end) {
                return end.map(|completed| (completed, cpu_us)).map_err(Failure::Internal);
            }
        }
    }
}

async fn drive(mut driven: Driven, compute: Compute) {
    let never = Cancel::default();
    loop {
        let mut first = None;
        if driven.processor.is_idle() {
            let Some(submission) = driven.inbox.recv().await else { return };
            first = Some(submission);
        }
        let slice = compute.acquire_exclusive().await.run(&never, move |pacer| {
            pacer.allow_bursts();
            first.into_iter().for_each(|submission| driven.accept(submission));
            driven.work(pacer).map(|()| driven)
        });
        let Ok((returned, _)) = slice.await else { return };
        driven = returned;
    }
}

impl Driven {
    fn accept(&mut self, Submission { session, replies, inputs }: Submission) {
        self.sessions.insert(session, replies);
        for mut input in inputs {
            input.id = session << ID_BITS | u64::from(input.id as u32);
            self.processor.apply(input);
        }
    }

    /// Runs forward passes until there is nothing to do or the slice is over.
    fn work(&mut self, pacer: &mut Pacer<'_>) -> Option<()> {
        let started = Instant::now();
        while started.elapsed() < SLICE {
            for _ in 0..INBOX_MAX {
                let Ok(submission) = self.inbox.try_recv() else { break };
                self.accept(submission);
            }
            for (session, _) in self.sessions.extract_if(.., |_, replies| replies.is_closed()) {
                self.processor.cancel_all(session << ID_BITS..(session + 1) << ID_BITS);
            }
            if self.processor.is_idle() {
                break;
            }
            let Ok(progress) = self.processor.step(pacer) else {
                self.processor.confirm().map_err(|error| self.failure.set(error)).ok();
                return None;
            };
            let has_ended = progress.iter().any(|progress| progress.end.is_some());
            if has_ended && !self.files.were_recently_intact(CHECKING_SHARE) {
                return None;
            }
            self.uncharged_us += pacer.take_cpu_us();
            self.distribute(progress);
        }
        Some(())
    }

    fn distribute(&mut self, all: Vec<Progress>) {
        let ended = all.iter().filter(|progress| progress.end.is_some()).count() as u64;
        let share_us = self.uncharged_us.checked_div(ended).unwrap_or(0);
        self.uncharged_us -= share_us * ended;
        let mut outputs: BTreeMap<u64, StepOutput> = BTreeMap::new();
        for progress in all {
            let output = outputs.entry(progress.id >> ID_BITS).or_default();
            output.cpu_us += if progress.end.is_some() { share_us } else { 0 };
            output.progress.push(Progress { id: (progress.id as u32).into(), ..progress });
        }
        for (session, output) in outputs {
            // A session that has ended is removed before the next pass.
            self.sessions.get(&session).and_then(|replies| replies.send(output).ok());
        }
    }
}
