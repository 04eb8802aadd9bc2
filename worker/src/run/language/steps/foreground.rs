//! The thread on which the other members wait: it applies each step's total, and computes the
//! examples that the aggregator deals to this member.

use super::{
    board::{Board, BoardState, Interruption},
    rewards::RewardRequests,
};
use crate::{run::failure::Failure, throttle::Pacer};
use matrixai_gradients::{BLOCK_VALUES, BlockCodec, block_count, gradient_hash};
use matrixai_kernels::{Stopped, Throttle};
use matrixai_language::{
    rounds::run::{BatchSampler, ExampleBatch, TrainingRun},
    steps::{self, checkpoint::StepCheckpoint, share::Share},
    transformer::{ScoredSample, Transformer},
};
use matrixai_proto::v1::{self, member_message::Kind};
use matrixai_protocol::{
    Hash,
    language::SAMPLE_BYTES_MAX,
    steps::{StepRecord, UNVERIFIED_SEGMENTS_MAX, checked_steps},
};
use std::{collections::BTreeSet, convert::Infallible};

/// The scope within which examples are summed: a step, a stream and a generation of deals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Turn {
    step: u32,
    connection: u64,
    generation: u32,
}

#[derive(Debug, PartialEq, Eq)]
enum NextWork {
    /// Take the step whose total has arrived.
    Apply(StepRecord),
    /// Tell the aggregator on this stream that the weights of the current step are ready.
    Announce(u64),
    /// Add an example to the share, and send the share if the example is its last.
    Compute { turn: Turn, example: u32, last: bool },
    /// Send the share, whose remaining examples were given to another member.
    Send(Turn),
}

/// The member's position in the current step, from which its next work follows.
#[derive(Debug, Default)]
struct Position {
    step: u32,
    /// The stream on which this step has been announced.
    announced: Option<u64>,
    turn: Option<Turn>,
    /// The examples that were started in this turn.
    started: BTreeSet<u32>,
    /// Whether the share holds examples of this turn that have not been sent.
    has_unsent: bool,
}

struct Foreground<'a> {
    board: &'a Board,
    run: TrainingRun<'a>,
    sampler: BatchSampler<'a>,
    /// The examples of the current step and of the next one.
    batches: [ExampleBatch<'a>; 2],
    position: Position,
    share: Share,
    codec: BlockCodec,
    rewards: &'a RewardRequests<'a>,
}

/// A throttle that also cancels an example that is no longer needed.
struct WhileCurrent<'a, 'p> {
    board: &'a Board,
    turn: Turn,
    pacer: &'a mut Pacer<'p>,
}

impl Throttle for WhileCurrent<'_, '_> {
    fn tick(&mut self) -> Result<(), Stopped> {
        self.pacer.tick()?;
        let state = self.board.lock();
        let is_current =
            current_deal(&state, self.turn.step).is_some_and(|(turn, _)| turn == self.turn);
        if is_current && !state.closed { Ok(()) } else { Err(Stopped) }
    }

    fn threads(&self) -> usize {
        self.pacer.threads()
    }
}

/// Returns the turn and the examples of the deal for a step that is still open.
fn current_deal(state: &BoardState, step: u32) -> Option<(Turn, &[u32])> {
    let connection = state.connection.as_ref().filter(|_| state.next_step == step)?;
    let deal = connection.deal.as_ref().filter(|deal| deal.step == step)?;
    let turn = Turn { step, connection: connection.number, generation: deal.generation };
    Some((turn, &deal.examples))
}

impl Position {
    fn next_work(&mut self, state: &BoardState, steps: u32) -> Option<NextWork> {
        if let Some(record) = state.records.get(&self.step) {
            return Some(NextWork::Apply(record.clone()));
        }
        let connection = state.connection.as_ref().filter(|_| self.step < steps)?.number;
        if self.announced.replace(connection) != Some(connection) {
            return Some(NextWork::Announce(connection));
        }
        let (turn, examples) = current_deal(state, self.step)?;
        if self.turn.replace(turn) != Some(turn) {
            (self.started, self.has_unsent) = Default::default();
        }
        let mut left = examples.iter().filter(|example| !self.started.contains(example));
        let Some(&example) = left.next() else {
            return self.has_unsent.then_some(NextWork::Send(turn));
        };
        let last = left.next().is_none();
        self.started.insert(example);
        Some(NextWork::Compute { turn, example, last })
    }
}

/// Puts the model into the state of the board's first checkpoint, which is `checkpoint` or else the
/// initial one, and discards the files of any later steps.
pub(super) fn start(
    board: &Board,
    model: &mut Transformer,
    initial_weights: &[f32],
    checkpoint: Option<StepCheckpoint>,
) -> Result<(), Failure> {
    board.files.retain(..=board.first_round, 0..0);
    let checkpoint = match checkpoint {
        Some(checkpoint) => {
            checkpoint.restore(model).map(|()| checkpoint).map_err(Failure::internal)?
        }
        None => {
            model.restart(initial_weights);
            StepCheckpoint::of(model)
        }
    };
    model.confirm()?;
    board.files.write_checkpoint(board.first_round, &checkpoint)?;
    board.update(|state| state.unevaluated.push_back(board.first_round));
    Ok(())
}

/// Runs until the board is closed or an error occurs.
pub(super) fn run(
    board: &Board,
    run: &TrainingRun<'_>,
    model: &mut Transformer,
    pacer: &mut Pacer<'_>,
) -> Result<Infallible, Interruption> {
    let rewards = &RewardRequests::new(board);
    let run = &run.with_buyer_rewards(rewards);
    let (step, mut sampler) = (run.spec.steps_before(board.first_round), run.sampler());
    let mut thread = Foreground {
        board,
        run: *run,
        batches: [sampler.try_batch(step.into(), 0)?, sampler.try_batch(u64::from(step) + 1, 0)?],
        sampler,
        position: Position { step, ..Position::default() },
        share: Share::new(model.parameters()),
        codec: BlockCodec::default(),
        rewards,
    };
    loop {
        let work = board.wait(pacer, |state| {
            let work = thread.position.next_work(state, run.spec.steps());
            state.foreground_waits = work.is_none();
            work
        })?;
        match work {
            NextWork::Apply(record) => thread.apply(&record, model, pacer)?,
            NextWork::Announce(connection) => thread.announce(connection),
            NextWork::Compute { turn, example, last } => {
                thread.compute(model, (turn, example, last), pacer)?;
                if rewards.has_invalid() {
                    return Err(Interruption::BadAggregator(
                        "the buyer has not signed the rewards",
                    ));
                }
            }
            NextWork::Send(turn) => thread.send(turn, model)?,
        }
    }
}

impl Foreground<'_> {
    fn apply(
        &mut self,
        record: &StepRecord,
        model: &mut Transformer,
        pacer: &mut Pacer<'_>,
    ) -> Result<(), Interruption> {
        let total = self.share.sums_mut();
        if !self.board.load_total(record, &mut self.codec, total)? {
            return Err(Interruption::BadAggregator("a total differs from its record"));
        }
        // Divergence is decided when the checkpoint is evaluated.
        steps::apply(&self.run, model, record.step, total, pacer)?;
        let (spec, step) = (self.run.spec, record.step + 1);
        self.position = Position { step, ..Position::default() };
        self.batches.swap(0, 1);
        self.batches[1] = self.sampler.try_batch(u64::from(step) + 1, 0)?;
        let round = step.div_ceil(spec.steps_per_round);
        if step == spec.steps_before(round) {
            self.save_checkpoint(round, model)?;
        }
        self.board.applied.send_replace(step);
        Ok(())
    }

    fn save_checkpoint(&self, round: u32, model: &Transformer) -> Result<(), Failure> {
        // The training could not have come this far unless `verified` had been verified. The
        // checkpoint before that one is part of the proof if the job ends there.
        let verified = round.saturating_sub(UNVERIFIED_SEGMENTS_MAX);
        let first_step = self.run.spec.steps_before(verified);
        self.board.files.retain(verified.saturating_sub(1).., first_step..);
        let checkpoint = StepCheckpoint::of(model);
        model.confirm()?;
        self.board.files.write_checkpoint(round, &checkpoint)?;
        self.board.update(|state| {
            state.records = state.records.split_off(&first_step);
            state.signatures = state.signatures.split_off(&first_step);
            state.sent = state.sent.split_off(&first_step);
            state.unevaluated.push_back(round);
        });
        Ok(())
    }

    fn announce(&self, connection: u64) {
        let [tokens, next_tokens] = self.batches.each_ref().map(ExampleBatch::work);
        let (step, state) = (self.position.step, self.board.lock());
        let ready = v1::StepReady {
            step,
            tokens,
            next_tokens: if step + 1 < self.run.spec.steps() { next_tokens } else { Vec::new() },
            backlog_tokens: self.backlog_tokens(&state),
        };
        state.send(connection, Kind::Ready(ready));
    }

    /// Estimates the work that waits for the background thread, in training tokens.
    fn backlog_tokens(&self, state: &BoardState) -> u64 {
        let checked_examples = state.checks.iter().flat_map(|request| {
            let task = &request.task;
            let steps = checked_steps(&task.rho, self.run.spec.steps_of(task.round));
            let records = steps.into_iter().filter_map(|step| state.records.get(&step));
            records
                .flat_map(|record| record.shares_of(&task.prover))
                .map(|share| share.examples.len())
        });
        let language = self.run.language;
        state.background_tokens
            + checked_examples.sum::<usize>() as u64 * u64::from(language.mean_work())
            + state.unevaluated.len() as u64 * super::background::evaluation_tokens(language)
    }

    fn compute(
        &mut self,
        model: &mut Transformer,
        (turn, example, last): (Turn, u32, bool),
        pacer: &mut Pacer<'_>,
    ) -> Result<(), Stopped> {
        let Self { board, batches: [batch, _], position, share, codec, .. } = self;
        let Turn { step, connection, generation } = turn;
        // The aggregator measures this member's speed from the start of an example.
        if let Some(turns) = model.turns() {
            pacer.suspended(|| turns.wait());
        }
        board.lock().send(
            connection,
            Kind::Started(v1::ExampleStarted { step, generation, example, last }),
        );
        if !std::mem::replace(&mut position.has_unsent, true) {
            share.restart(board.digest_salt(&board.machine, step));
        }
        let mut sent = vec![SentBlock::default(); block_count(share.sums().len())];
        let mut on_block =
            |index: usize, sums: &[i32]| sent[index] = send_block(board, turn, codec, index, sums);
        let throttle = &mut WhileCurrent { board, turn, pacer };
        // A GPU's share is sent afterwards, once the GPU has been confirmed to be sound.
        let sends_now = last && !model.is_on_gpu();
        let added = match sends_now {
            true => share.add(model, batch.placed(example), &mut on_block, throttle),
            false => share.add_deferred(model, batch.placed(example), throttle),
        };
        match added {
            Ok(()) if sends_now => self.end_share(turn, sent, model),
            Ok(()) => {}
            Err(Stopped) if model.device_failure().is_some() => return Err(Stopped),
            // Either the turn has ended, which discards the share, or the lease has.
            Err(Stopped) => {
                position.turn = None;
                pacer.tick()?;
            }
        }
        Ok(())
    }

    fn send(&mut self, turn: Turn, model: &mut Transformer) -> Result<(), Interruption> {
        self.share.collect(model)?;
        model.confirm()?;
        let blocks = self.share.sums().chunks(BLOCK_VALUES).enumerate();
        let send = |(index, sums)| send_block(self.board, turn, &mut self.codec, index, sums);
        let sent = blocks.map(send).collect();
        self.end_share(turn, sent, model);
        Ok(())
    }

    fn end_share(
        &mut self,
        Turn { step, connection, generation }: Turn,
        blocks: Vec<SentBlock>,
        model: &Transformer,
    ) {
        let (hashes, copies): (Vec<_>, Vec<_>) = blocks.into_iter().unzip();
        let mut share =
            self.board.masked(self.share.record(self.board.machine, gradient_hash(&hashes)).0);
        share.rewards = self.rewards.entries_of(&share.examples);
        // The samples are text, which the aggregator would show to the job's readers.
        let report = model.sampling_report().filter(|_| !self.board.cipher.has_key());
        let samples = report.iter().flat_map(|of| &of.samples).map(wire_sample).collect();
        let end = v1::ShareEnd { step, generation, share: Some((&share).into()), samples };
        let mut state = self.board.lock();
        state.sent_blocks.insert(share.sum, copies);
        state.sent.entry(step).or_default().push(share);
        state.send(connection, Kind::ShareEnd(end));
        self.position.has_unsent = false;
    }
}

fn wire_sample(
    ScoredSample { prompt, completion, reward_e6 }: &ScoredSample,
) -> v1::TrainingSample {
    let [prompt, completion] = [prompt, completion]
        .map(|text| text[..text.floor_char_boundary(SAMPLE_BYTES_MAX)].to_owned());
    v1::TrainingSample { prompt, completion, reward_e6: *reward_e6 }
}

/// The hash of a block that has been sent, and a copy of the block if it is encrypted.
type SentBlock = (Hash, Vec<u8>);

/// Encodes and sends one block of a share.
fn send_block(
    board: &Board,
    turn: Turn,
    codec: &mut BlockCodec,
    index: usize,
    sums: &[i32],
) -> SentBlock {
    let (data, hash) = codec.encode(sums);
    let Turn { step, connection, generation } = turn;
    let data = board.cipher.encrypt_gradient(
        (&board.context.job, &board.machine),
        (step, index as u32),
        data,
    );
    let copy = if board.cipher.has_key() { data.clone() } else { Vec::new() };
    let block = v1::GradientBlock { step, generation, index: index as u32, data };
    board.lock().send(connection, Kind::Block(block));
    (hash, copy)
}

#[cfg(test)]
mod tests {
    use super::{super::board::Connection, *};

    fn dealt(connection: u64, generation: u32, examples: &[u32]) -> BoardState {
        let deal = Some(v1::ExampleDeal { step: 0, generation, examples: examples.to_vec() });
        let sender = tokio::sync::mpsc::unbounded_channel().0;
        let connection = Some(Connection { number: connection, sender, deal, rewards: None });
        BoardState { connection, ..BoardState::default() }
    }

    #[test]
    fn a_member_follows_changes_of_its_deal() {
        let mut position = Position::default();
        let turn = Turn { step: 0, connection: 1, generation: 0 };
        let compute = |turn, example, last| Some(NextWork::Compute { turn, example, last });
        assert_eq!(position.next_work(&dealt(1, 0, &[4, 2]), 9), Some(NextWork::Announce(1)));
        assert_eq!(position.next_work(&dealt(1, 0, &[4, 2]), 9), compute(turn, 4, false));
        position.has_unsent = true;
        // Another member has taken over example 2, so the share is complete.
        assert_eq!(position.next_work(&dealt(1, 0, &[4]), 9), Some(NextWork::Send(turn)));
        position.has_unsent = false;
        assert_eq!(position.next_work(&dealt(1, 0, &[4]), 9), None);
        assert_eq!(position.next_work(&dealt(1, 0, &[4, 7]), 9), compute(turn, 7, true));
        // A new generation or stream starts the sum again.
        let again = Turn { generation: 1, ..turn };
        assert_eq!(position.next_work(&dealt(1, 1, &[7]), 9), compute(again, 7, true));
        assert_eq!(position.next_work(&dealt(2, 1, &[7]), 9), Some(NextWork::Announce(2)));
        let moved = Turn { connection: 2, ..again };
        assert_eq!(position.next_work(&dealt(2, 1, &[7]), 9), compute(moved, 7, true));
    }
}
