//! The thread that evaluates checkpoints and checks other members' shares, on a second model that
//! shares the frozen weights. It pauses within milliseconds whenever the foreground has work, or
//! after its current example if the two models share their activations.

use super::board::{Board, CheckRequest, Interruption};
use crate::{
    agent::{Check, TrainingState},
    run::failure::Failure,
    throttle::Pacer,
};
use matrixai_gradients::BlockCodec;
use matrixai_kernels::{Stopped, Throttle};
use matrixai_language::{
    rounds::run::{BatchSampler, TrainingRun},
    steps::{
        self, checkpoint,
        recorded_rewards::{RecordedRewards, append_to_excerpt},
        share::Share,
    },
    transformer::{ActivationTurns, Transformer},
};
use matrixai_proto::v1;
use matrixai_protocol::{
    Hash,
    language::LanguageSpec,
    steps::{
        ShareRecord, StepRecord, checked_steps, contributions, fingerprint, opening, record_hash,
        segment_rewards, tallied_contributions,
    },
};
use std::{collections::BTreeMap, convert::Infallible};
use tokio::sync::mpsc;

/// The report of a checkpoint, and the excerpt that must be stored before it is sent.
#[derive(Debug)]
pub(super) struct Evaluated {
    pub(super) report: v1::CheckpointReached,
    pub(super) excerpt_hash: Hash,
    pub(super) excerpt: Vec<u8>,
}

enum BackgroundWork {
    Evaluate(u32),
    Check(CheckRequest),
}

struct Background<'a> {
    board: &'a Board,
    run: TrainingRun<'a>,
    sampler: BatchSampler<'a>,
    model: &'a mut Transformer,
    /// The hashes of the checkpoints that have been evaluated.
    checkpoints: BTreeMap<u32, TrainingState>,
}

/// A throttle that also blocks while the foreground thread is working.
struct WhileIdle<'a, 'p> {
    board: &'a Board,
    turns: Option<ActivationTurns>,
    pacer: &'a mut Pacer<'p>,
}

impl Throttle for WhileIdle<'_, '_> {
    fn tick(&mut self) -> Result<(), Stopped> {
        let has_turn = self.turns.as_ref().is_some_and(ActivationTurns::has_turn);
        self.board.wait(self.pacer, |state| (state.foreground_waits || has_turn).then_some(()))?;
        self.pacer.tick()
    }

    fn threads(&self) -> usize {
        self.pacer.threads()
    }
}

/// Returns the cost of evaluating a checkpoint on one sample of examples, in training tokens.
pub(super) fn evaluation_tokens(language: &LanguageSpec) -> u64 {
    u64::from(language.watched) * u64::from(language.evaluation_work())
}

/// Runs until the board is closed or an error occurs.
pub(super) fn run(
    board: &Board,
    run: &TrainingRun<'_>,
    model: &mut Transformer,
    evaluated: &mpsc::UnboundedSender<Evaluated>,
    pacer: &mut Pacer<'_>,
) -> Result<Infallible, Interruption> {
    let mut thread = Background {
        board,
        run: *run,
        sampler: run.sampler(),
        model,
        checkpoints: BTreeMap::new(),
    };
    loop {
        let work = board.wait(pacer, |state| {
            state.background_tokens = 0;
            state.checks.retain(|request| !request.reply.is_closed());
            // Evaluations come first, because the beacon cannot select any check before them.
            if let Some(round) = state.unevaluated.pop_front() {
                state.background_tokens = evaluation_tokens(run.language);
                return Some(BackgroundWork::Evaluate(round));
            }
            let reached = thread.checkpoints.last_key_value().map_or(0, |(round, _)| *round);
            let due = state.checks.iter().position(|request| request.task.round < reached)?;
            state.checks.remove(due).map(BackgroundWork::Check)
        })?;
        let throttle = &mut WhileIdle { board, turns: thread.model.turns().cloned(), pacer };
        throttle.tick()?;
        match work {
            BackgroundWork::Evaluate(round) => {
                if let Some(report) = thread.evaluate(round, throttle)? {
                    thread.model.confirm()?;
                    evaluated.send(report).ok();
                }
            }
            BackgroundWork::Check(CheckRequest { task, reply }) => {
                match thread.check(&task, throttle) {
                    Err(Failure::Stopped) => return Err(Stopped.into()),
                    result => {
                        thread.model.confirm()?;
                        reply.send(result).ok();
                    }
                }
            }
        }
    }
}

impl Background<'_> {
    /// Hashes and evaluates a checkpoint. A verified one from which the member starts needs no
    /// report.
    fn evaluate(
        &mut self,
        round: u32,
        throttle: &mut dyn Throttle,
    ) -> Result<Option<Evaluated>, Failure> {
        let (board, run) = (self.board, &self.run);
        let (mut hashes, weights) = board.files.hash_checkpoint(round)?;
        self.checkpoints.insert(round, hashes);
        if round > 0 && round == board.first_round {
            return Ok(None);
        }
        let records =
            round.checked_sub(1).map_or(Ok(Vec::new()), |segment| self.records(segment))?;
        let losses: Vec<u64> = records.iter().map(StepRecord::loss).collect();
        let evaluation = match checkpoint::evaluate(run, self.model, (&weights, &losses), throttle)?
        {
            Some(evaluation) => evaluation,
            None => {
                let before = round.saturating_sub(1);
                hashes = self.checkpoints[&before];
                let previous = board.files.read_checkpoint(before, &hashes)?.weights;
                checkpoint::evaluate_after_divergence(
                    run,
                    self.model,
                    (round, &previous),
                    throttle,
                )?
            }
        };
        let (entries, waited_ms) = segment_rewards(run.language, &records);
        let (reading, excerpt) = append_to_excerpt(evaluation, (&entries, waited_ms));
        let reading = reading.with_steps(records.iter().map(StepRecord::tally).sum());
        let mut work = BTreeMap::new();
        for record in &records {
            work.insert(record.step, self.sampler.try_batch(record.step.into(), 0)?.work());
        }
        let tokens = |step: u32, position: u32| work[&step][position as usize].into();
        let contributions = match run.language.options.objective.is_sft() {
            true => contributions(&records, tokens),
            false => tallied_contributions(&records, run.language.work_max()),
        };
        let mut state = board.lock();
        let endorses = records.iter().all(|record| {
            let sent = state.sent.get(&record.step).map_or(&[][..], Vec::as_slice);
            record.shares_of(&board.machine).all(|share| sent.contains(share))
        });
        let report = v1::CheckpointReached {
            job: board.context.job.to_vec(),
            attempt: board.attempt,
            round,
            weights: hashes.weights.to_vec(),
            optimiser: hashes.momentum.to_vec(),
            reading: Some(reading.into()),
            record: record_hash(&records).to_vec(),
            contributions: contributions.iter().map(Into::into).collect(),
            endorses,
            signature: records
                .last()
                .and_then(|record| state.signatures.get(&record.step))
                .cloned(),
            cpu_us: std::mem::take(&mut state.cpu_us),
        };
        Ok(Some(Evaluated { report, excerpt_hash: reading.excerpt, excerpt }))
    }

    /// Applies a segment's totals to its checkpoint, and recomputes the prover's shares in the
    /// checked steps on the way.
    fn check(
        &mut self,
        task: &Check,
        throttle: &mut dyn Throttle,
    ) -> Result<v1::SharesChecked, Failure> {
        let (board, records) = (self.board, self.records(task.round)?);
        let checked = checked_steps(&task.rho, self.run.spec.steps_of(task.round));
        let needed = records.iter().take_while(|record| Some(&record.step) <= checked.last());
        let examples: usize = (records.iter().filter(|record| checked.contains(&record.step)))
            .flat_map(|record| record.shares_of(&task.prover))
            .map(|share| share.examples.len())
            .sum();
        board.lock().background_tokens = examples as u64 * u64::from(self.run.language.mean_work());

        let start = board.files.read_checkpoint(task.round, &self.checkpoints[&task.round])?;
        start.restore(self.model).map_err(Failure::internal)?;
        drop(start);
        let (mut share, mut codec) = (Share::new(self.model.parameters()), BlockCodec::default());
        let mut report = v1::SharesChecked {
            job: task.job.to_vec(),
            attempt: task.attempt,
            round: task.round,
            ..Default::default()
        };
        let (entries, _) = segment_rewards(self.run.language, &records);
        let rewards = RecordedRewards::new(&board.context, task.round, &entries);
        let mut sampler = self.run.with_buyer_rewards(&rewards).sampler();
        // A fingerprint is linear in the gradient, so its key is as secret as the job.
        let key = board.cipher.mask().apply(task.rho);
        for (index, record) in needed.enumerate() {
            let (step, is_checked) = (record.step, checked.contains(&record.step));
            if is_checked {
                let mut recomputed = Vec::new();
                for claimed in record.shares_of(&task.prover) {
                    self.recompute((step, &mut sampler), claimed, &mut share, throttle)?;
                    let part = fingerprint(&key, step, share.sums(), share.loss());
                    report.shares_fingerprint = report.shares_fingerprint.wrapping_add(part);
                    let (mut own, trace) = share.record(task.prover, codec.hash(share.sums()));
                    // The entries are inputs, but an invalid one must not open the commitment.
                    own.rewards.clone_from(&claimed.rewards);
                    own.rewards.extend(rewards.take_invalid().then_some(0));
                    recomputed.push((board.masked(own), trace));
                }
                report.openings.push((&opening(&records, index, &task.prover, &recomputed)).into());
            }
            let total = share.sums_mut();
            if !board.load_total(record, &mut codec, total)? {
                return Err(Failure::internal("a stored gradient is damaged"));
            }
            if is_checked {
                let part = fingerprint(&key, step, total, record.loss());
                report.totals_fingerprint = report.totals_fingerprint.wrapping_add(part);
            }
            // Nothing uses the weights that follow the last checked step.
            if Some(&step) != checked.last() {
                steps::apply(&self.run, self.model, step, total, throttle)?;
            }
        }
        report.cpu_us = std::mem::take(&mut board.lock().cpu_us);
        Ok(report)
    }

    /// Computes the examples of another member's share into `share`.
    fn recompute(
        &mut self,
        (step, sampler): (u32, &mut BatchSampler<'_>),
        claimed: &ShareRecord,
        share: &mut Share,
        throttle: &mut dyn Throttle,
    ) -> Result<(), Stopped> {
        let batch = sampler.try_batch(step.into(), 0)?;
        share.restart(self.board.digest_salt(&claimed.machine, step));
        for &example in &claimed.examples {
            share.add_deferred(self.model, batch.placed(example), throttle)?;
            let left = &mut self.board.lock().background_tokens;
            *left = left.saturating_sub(self.run.language.mean_work().into());
        }
        share.collect(self.model)
    }

    /// Returns the records of all steps of a segment.
    fn records(&self, segment: u32) -> Result<Vec<StepRecord>, Failure> {
        let state = self.board.lock();
        let records = self.run.spec.steps_of(segment).map(|step| state.records.get(&step).cloned());
        let records = records.collect::<Option<_>>();
        records.ok_or_else(|| Failure::internal("this member does not have the segment's steps"))
    }
}
