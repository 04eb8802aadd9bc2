//! Trains a LoRA adapter on rented machines that each hold some of the base model's layers.
//!
//! The buyer holds the adapter and the optimiser. A machine keeps nothing from one pass to the
//! next, so a lost machine costs only the current pass.

use crate::{
    budget::{UNPAID, is_final, loss_notice},
    fleet::{Fleet, FleetCommand, FleetEvent, FleetHandle},
    market::{Buyer, MarketTerms, Notifier, PinnedBundle},
    pass::{PassResults, TrainingPass},
    pipeline::StageMachine,
    plan::Plan,
    routing::{LOADING_MAX, LOSSES_MAX, RETRY_AFTER, UNAVAILABLE_MAX},
    training_proof::TrainingEvidence,
};
use matrixai_answers::{PinnedModel, training::NOT_FINITE};
use matrixai_client::{Error, Result, transfer};
use matrixai_language::{
    steps::pipeline::{PipelineTrainer, Sequence},
    transformer::{ExamplePlace, StepOutcome},
};
use matrixai_proto::v1;
use matrixai_protocol::{Hash, philox::Draw, sha256, spec::E6};
use std::{ops::Range, sync::Arc, time::Duration};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep, timeout},
};

/// The name of the error that says that a check has contradicted a machine. The adapter may then
/// hold false gradients, and the training must start again.
pub const CONTRADICTED: &str = "contradicted";
/// The time without any result after which the awaited machine is replaced.
const STALLED_AFTER: Duration = Duration::from_secs(1_800);

#[derive(Debug)]
struct LoadedStage {
    machine: StageMachine,
    requests: mpsc::UnboundedSender<v1::ServingRequest>,
    is_loaded: bool,
    /// Whether a pass of this machine has been sampled. Its first one always is.
    is_proven: bool,
}

/// The machines of a training in stages.
pub struct TrainingStages {
    model: (Arc<PinnedModel>, Hash),
    layers: Vec<Range<u32>>,
    stages: Vec<Option<LoadedStage>>,
    fleet: mpsc::UnboundedSender<FleetCommand>,
    events: mpsc::UnboundedReceiver<FleetEvent>,
    notify: Notifier,
    /// The secret source of the sample, and the probability of a check in millionths.
    sampler: Draw,
    share_e6: u32,
    passes: u32,
    /// The number of machines that have been lost since the last complete pass.
    losses: u32,
    evidence: TrainingEvidence,
}

impl std::fmt::Debug for TrainingStages {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TrainingStages").field("layers", &self.layers).finish_non_exhaustive()
    }
}

impl TrainingStages {
    /// Starts to rent the plan's machines. The model's files must have been uploaded.
    ///
    /// # Errors
    /// Fails if the bundle cannot be uploaded.
    pub async fn start(
        (buyer, terms, plan): (&Buyer, &MarketTerms, &Plan),
        pinned: &PinnedBundle,
    ) -> Result<Self> {
        let FleetHandle { commands: fleet, events, .. } =
            Fleet::start((buyer, terms, &plan.into()), pinned, 1, None).await?;
        let layers = plan.placement.stages.clone();
        let stages = Self {
            model: (Arc::clone(&pinned.model), buyer.client.cluster_id()),
            stages: layers.iter().map(|_| None).collect(),
            layers,
            fleet,
            events,
            notify: Arc::clone(&buyer.notify),
            sampler: Draw::new(&sha256(&[&transfer::random()?]), 0),
            share_e6: plan.workload.share_e6(),
            passes: 0,
            losses: 0,
            evidence: TrainingEvidence::default(),
        };
        (0..stages.layers.len()).for_each(|stage| stages.request(stage));
        Ok(stages)
    }

    /// Takes the trainer's next step. If the training has diverged, the trainer is unchanged and
    /// the outcome is not finite.
    ///
    /// # Errors
    /// Fails if the budget is spent or no machine is left, and with [`CONTRADICTED`].
    pub async fn step(&mut self, trainer: &mut PipelineTrainer<'_>) -> Result<StepOutcome> {
        let (sequences, places): (Vec<_>, Vec<_>) = trainer.micro_batches().into_iter().unzip();
        let batch: Vec<_> = sequences.into_iter().zip(places.iter().copied().map(Some)).collect();
        loop {
            let Some(results) = self.run_pass(trainer, &batch).await? else {
                return Ok(StepOutcome { loss: f64::NAN, finite: false });
            };
            let refused = self.layers.iter().zip(&results.gradients).position(|(layers, sums)| {
                trainer
                    .add_gradients(layers.start as usize..layers.end as usize, &places, sums)
                    .is_err()
            });
            if let Some(stage) = refused {
                trainer.restart_step();
                self.replace(stage, "it has sent an impossible gradient")?;
                continue;
            }
            self.losses = 0;
            self.evidence.add_step(trainer.step(), trainer.checkpoint(), results.receipts);
            let mut losses = places.iter().zip(results.losses);
            let added = losses.try_for_each(|(place, loss)| trainer.add_loss(*place, loss));
            return added.and_then(|()| trainer.finish_step()).map_err(unexpected);
        }
    }

    /// Returns the mean validation loss per target in nats. The job must have a validation set.
    ///
    /// # Errors
    /// Fails like [`Self::step`].
    pub async fn validation_loss(&mut self, trainer: &PipelineTrainer<'_>) -> Result<f64> {
        let sequences = trainer.validation_sequences().into_iter();
        let batch: Vec<_> = sequences.map(|sequence| (sequence, None)).collect();
        let results = self.run_pass(trainer, &batch).await?;
        let loss = results.map_or(Ok(f64::NAN), |of| trainer.validation_loss(&of.losses));
        loss.map_err(unexpected).inspect(|loss| self.evidence.add_validation_loss(*loss))
    }

    /// Has the machines sign the trainer's weights as the result of the training, which costs no
    /// computation. This resets the optimiser, so that a verifier needs only the weights.
    ///
    /// # Errors
    /// Fails like [`Self::step`].
    pub async fn sign_weights(&mut self, trainer: &mut PipelineTrainer<'_>) -> Result<()> {
        let weights = trainer.trained().to_vec();
        trainer.adapter_model().restart(&weights);
        let results = self.run_pass(trainer, &[]).await?;
        self.evidence.delivery = results.map(|results| results.receipts).unwrap_or_default();
        Ok(())
    }

    /// Returns the evidence of the steps since the training last started.
    #[must_use]
    pub const fn evidence(&self) -> &TrainingEvidence {
        &self.evidence
    }

    /// Waits for the verdicts on all sampled passes.
    ///
    /// # Errors
    /// Fails with [`CONTRADICTED`].
    pub async fn settle(&mut self) -> Result<()> {
        let (reply, settled) = oneshot::channel();
        self.tell_fleet(FleetCommand::Settle(reply));
        settled.await.ok();
        while let Ok(event) = self.events.try_recv() {
            if let Err(error) = self.handle(event).await
                && error.name() == CONTRADICTED
            {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Releases all machines, and returns the ids of their jobs.
    pub async fn close(self) -> Vec<Vec<u8>> {
        let (reply, jobs) = oneshot::channel();
        self.tell_fleet(FleetCommand::Close(reply));
        jobs.await.unwrap_or_default()
    }

    /// Repeats a pass until it is complete. Returns `None` if its results are not finite.
    async fn run_pass(
        &mut self,
        trainer: &PipelineTrainer<'_>,
        batch: &[(Sequence, Option<ExamplePlace>)],
    ) -> Result<Option<PassResults>> {
        let mut has_diverged = false;
        loop {
            self.wait_until_loaded().await?;
            self.passes = self.passes.wrapping_add(1);
            let attempt = self.attempt(trainer, batch).await;
            let cancel =
                v1::SequenceInput { id: self.passes.into(), cancel: true, ..Default::default() };
            (0..self.stages.len()).for_each(|stage| self.send(stage, cancel.clone()));
            match attempt? {
                Ok(results) => return Ok(Some(results)),
                // One machine could claim a divergence to avoid a check, so another must confirm
                // it.
                Err((_, reason)) if reason == NOT_FINITE && has_diverged => return Ok(None),
                Err((stage, reason)) => {
                    has_diverged |= reason == NOT_FINITE;
                    self.replace(stage, &reason)?;
                }
            }
        }
    }

    /// Runs a pass once, and returns its results, or else a stage that has failed and the reason.
    async fn attempt(
        &mut self,
        trainer: &PipelineTrainer<'_>,
        batch: &[(Sequence, Option<ExamplePlace>)],
    ) -> Result<std::result::Result<PassResults, (usize, String)>> {
        let mut stages = Vec::new();
        for LoadedStage { machine, is_proven, .. } in self.stages.iter().flatten() {
            let layers = machine.layers.start as usize..machine.layers.end as usize;
            let is_sampled = !is_proven || self.sampler.below(E6.into()) < self.share_e6.into();
            let adapter = trainer.stage_adapter(layers).map_err(unexpected)?;
            stages.push((machine.clone(), adapter, is_sampled && !batch.is_empty()));
        }
        let ((model, cluster), id) = (self.model.clone(), self.passes);
        let mut pass = TrainingPass::new((&model, &cluster), id, batch, stages);
        while !pass.is_complete() {
            pass.outbox.drain(..).for_each(|(stage, input)| self.send(stage, input));
            let Ok(Some(event)) = timeout(STALLED_AFTER, self.events.recv()).await else {
                return Ok(Err((pass.awaited_stage(), "it makes no progress".to_owned())));
            };
            let reply = self.handle(event).await?;
            if let Some(stage) = self.stages.iter().position(Option::is_none) {
                return Ok(Err((stage, String::new())));
            }
            let Some((stage, outputs)) = reply else { continue };
            for output in outputs.into_iter().filter(|output| output.id == u64::from(id)) {
                if !output.aborted.is_empty() {
                    return Ok(Err((stage, output.aborted.chars().take(300).collect())));
                }
                if let Err(reason) = pass.on_output(stage, output) {
                    return Ok(Err((stage, reason.to_owned())));
                }
            }
        }
        self.stages.iter_mut().flatten().for_each(|stage| stage.is_proven |= !batch.is_empty());
        pass.results.samples.drain(..).for_each(|of| self.tell_fleet(FleetCommand::Check(of)));
        Ok(Ok(pass.results))
    }

    async fn wait_until_loaded(&mut self) -> Result<()> {
        let mut complete_at = Instant::now();
        while let Some(stage) =
            self.stages.iter().position(|stage| !stage.as_ref().is_some_and(|of| of.is_loaded))
        {
            match timeout(LOADING_MAX, self.events.recv()).await {
                Ok(Some(FleetEvent::Unavailable(_, error)))
                    if complete_at.elapsed() > UNAVAILABLE_MAX =>
                {
                    return Err(error);
                }
                Ok(Some(event)) => {
                    if self.stages.iter().all(Option::is_some) {
                        complete_at = Instant::now();
                    }
                    self.handle(event).await?;
                }
                Ok(None) => return Err(Error::refused("the machines have been released")),
                Err(_) => self.replace(stage, "it does not load its layers")?,
            }
        }
        Ok(())
    }

    /// Handles an event of the fleet, and returns any outputs with the number of their stage.
    async fn handle(
        &mut self,
        event: FleetEvent,
    ) -> Result<Option<(usize, Vec<v1::SequenceOutput>)>> {
        let stage_of = |job| {
            self.stages.iter().position(|of| of.as_ref().is_some_and(|of| of.machine.job == job))
        };
        match event {
            FleetEvent::Provided((_, stage), machine, requests) => {
                let (is_loaded, is_proven) = (false, false);
                self.stages[stage] = Some(LoadedStage { machine, requests, is_loaded, is_proven });
            }
            FleetEvent::Unavailable(_, error) if is_final(&error) => return Err(error),
            FleetEvent::Unavailable((_, stage), _) => {
                sleep(RETRY_AFTER).await;
                self.request(stage);
            }
            FleetEvent::Reply(job, reply) => {
                let Some(stage) = stage_of(job) else { return Ok(None) };
                self.stages[stage]
                    .iter_mut()
                    .for_each(|of| of.is_loaded |= reply.loaded_tokens > 0);
                return Ok(Some((stage, reply.outputs)));
            }
            FleetEvent::Lost(job, reason) => match stage_of(job) {
                Some(stage) => self.replace(stage, &reason)?,
                None => self.tell_fleet(FleetCommand::Release(job, true)),
            },
            FleetEvent::Contradicted => {
                return Err(
                    Error::refused("a check has contradicted a machine").named(CONTRADICTED)
                );
            }
        }
        Ok(None)
    }

    /// Releases a stage's machine, if it has one, and asks for another.
    fn replace(&mut self, stage: usize, reason: &str) -> Result<()> {
        let Some(LoadedStage { machine, .. }) = self.stages[stage].take() else { return Ok(()) };
        (self.notify)(&loss_notice(&machine.id, reason));
        self.tell_fleet(FleetCommand::Release(machine.job, reason != UNPAID));
        self.losses += u32::from(reason != UNPAID);
        if self.losses >= LOSSES_MAX {
            let text = format!(
                "{LOSSES_MAX} machines in a row have failed, the last one because {reason}"
            );
            return Err(Error::refused(text).named("machines_failed"));
        }
        self.request(stage);
        Ok(())
    }

    fn request(&self, stage: usize) {
        self.tell_fleet(FleetCommand::Provide((0, stage), self.layers[stage].clone()));
    }

    fn send(&self, stage: usize, input: v1::SequenceInput) {
        if let Some(LoadedStage { requests, .. }) = &self.stages[stage] {
            // A link that has ended reports that itself.
            requests.send(v1::ServingRequest { load: None, inputs: vec![input] }).ok();
        }
    }

    fn tell_fleet(&self, command: FleetCommand) {
        // The fleet runs until it is closed or this sender is dropped.
        self.fleet.send(command).ok();
    }
}

fn unexpected(error: impl std::fmt::Display) -> Error {
    Error::refused(format!("the training cannot go on: {error}"))
}
