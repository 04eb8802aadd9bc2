//! Carries sequences through the stages of one copy of a model, and checks the machines' receipts.
//! A machine with the whole model is a pipeline of one stage. This module does no I/O.
//!
//! The buyer relays all hidden states, so it knows what each stage has received and sent. Each
//! stage must sign exactly that, and can therefore blame neither of its neighbours.
//!
//! A sequence that is interrupted starts again with its tokens so far as a draft. The new machines
//! compute them in one pass, and so also confirm them.

use matrixai_answers::{
    PinnedModel,
    convert::{append, token_ids},
    evidence::EvidenceWriter,
    hashes::sealed_leaf,
};
use matrixai_client::encryption::HashMask;
use matrixai_kernels::exact::PAGE_TOKENS;
use matrixai_proto::v1::{self, AnswerEnd};
use matrixai_protocol::{Hash, Sha256, blocks::is_signed, verification::AnswerCommitment};
use matrixai_server::RemoteEvent;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, mem,
    ops::Range,
    sync::Arc,
};
use tokio::sync::mpsc;

/// The number of consecutive sequences that a machine may abort before it is replaced.
const ABORTS_MAX: u32 = 8;
const FALSE_RECEIPT: &str = "its receipt does not match what it has received and sent";

/// A request, the part of its answer that has been delivered, and its recipient.
pub(crate) struct Sequence {
    pub(crate) request: v1::InferenceRequest,
    pub(crate) tenant: u64,
    pub(crate) delivered: v1::Answer,
    pub(crate) events: mpsc::UnboundedSender<RemoteEvent>,
    /// Receives the receipts of a complete answer.
    pub(crate) keep: Box<dyn FnOnce(Vec<v1::StageReceipt>) + Send>,
}

impl Sequence {
    pub(crate) fn fail(self, reason: impl Into<String>) {
        // The recipient may have left.
        self.events.send(RemoteEvent::Failed(reason.into())).ok();
    }

    /// Returns the number of pages of a KV cache that the sequence needs now.
    fn pages(&self) -> u64 {
        (self.request.prompt.len() + self.delivered.tokens.len()).div_ceil(PAGE_TOKENS) as u64
    }
}

impl fmt::Debug for Sequence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sequence").field("position", &self.request.position).finish_non_exhaustive()
    }
}

/// A machine and the layers that it has loaded.
#[derive(Debug, Clone)]
pub(crate) struct StageMachine {
    pub(crate) job: [u8; 20],
    pub(crate) id: [u8; 20],
    pub(crate) key: [u8; 32],
    pub(crate) layers: Range<u32>,
    /// The mask on the hash of the evidence, if the job is encrypted.
    pub(crate) mask: HashMask,
}

impl StageMachine {
    /// Checks the machine's seal and signature against the input that it was sent and the answer
    /// that it has returned. Returns the receipt, and a sample if the evidence was kept.
    pub(crate) fn receipt(
        &self,
        (model, cluster): (&PinnedModel, &Hash),
        (writer, request, given): (EvidenceWriter, &v1::InferenceRequest, &[u32]),
        mut answer: v1::Answer,
        (seal, signature): (Vec<u8>, Vec<u8>),
    ) -> Result<(v1::StageReceipt, Option<Sample>), &'static str> {
        let (evidence, bytes) = writer.finish(&self.layers, request, given, &mut answer);
        let evidence = self.mask.apply(evidence);
        let sealed = v1::SealedAnswer { answer: Some(answer), seal };
        let root = sealed_leaf(&model.key, 0, &sealed).ok_or(FALSE_RECEIPT)?;
        let commitment = AnswerCommitment { prover: self.id, first: 0, count: 1, root, evidence };
        if !is_signed(&self.key, &commitment.statement(cluster, &self.job), &signature) {
            return Err(FALSE_RECEIPT);
        }
        let sample = bytes.map(|evidence| {
            let (commitment, signature) = (Some(commitment.into()), signature.clone());
            let (job, memory_bytes) = (self.job.into(), model.memory_bytes(&self.layers));
            Sample {
                command: v1::SampleAnswer { job, commitment, signature, memory_bytes },
                evidence,
            }
        });
        let (job, machine, sealed) = (self.job.into(), self.id.into(), Some(sealed));
        let evidence = evidence.into();
        Ok((v1::StageReceipt { job, machine, task: 0, sealed, evidence, signature }, sample))
    }
}

/// A signed answer of one stage that is to be checked.
#[derive(Debug)]
pub(crate) struct Sample {
    pub(crate) command: v1::SampleAnswer,
    pub(crate) evidence: Vec<u8>,
}

/// A complete answer whose recipient has not been told so yet.
#[derive(Debug)]
pub(crate) struct Completion {
    sequence: Sequence,
    receipts: Vec<v1::StageReceipt>,
    cached_tokens: u32,
}

impl Completion {
    pub(crate) fn deliver(self) {
        (self.sequence.keep)(self.receipts);
        // The recipient may have left.
        self.sequence.events.send(RemoteEvent::Done(self.cached_tokens)).ok();
    }
}

/// The buyer's record of the input and output of one sequence in one stage.
#[derive(Debug, Default)]
struct Trace {
    evidence: EvidenceWriter,
    given: Vec<u32>,
    /// The numbers of tokens whose input the stage has been sent, and whose output it has returned.
    rows_in: usize,
    rows_out: usize,
    sent: Sha256,
    answer: v1::Answer,
    is_closed: bool,
    receipt: Option<v1::StageReceipt>,
}

#[derive(Debug)]
struct Attempt {
    sequence: Sequence,
    traces: Vec<Trace>,
    cached_tokens: u32,
}

/// The size of a stage's cache, in pages.
#[derive(Debug, Clone, Copy)]
struct StageCache {
    pages: u64,
    /// The pages that each sequence takes besides those of its tokens.
    sequence_pages: u64,
}

#[derive(Debug)]
pub(crate) struct Pipeline {
    model: Arc<PinnedModel>,
    cluster: Hash,
    stages: Vec<StageMachine>,
    caches: Vec<StageCache>,
    sequences_max: usize,
    running: BTreeMap<u64, Attempt>,
    next_id: u64,
    aborts: u32,
    /// The input that is to be sent to each stage.
    pub(crate) outboxes: Vec<Vec<v1::SequenceInput>>,
    pub(crate) samples: Vec<Sample>,
    pub(crate) completions: Vec<Completion>,
    /// The sequences that had to make room, youngest first.
    pub(crate) preempted: Vec<Sequence>,
}

impl Pipeline {
    /// Creates a pipeline whose stages hold `capacities` tokens. Its sequences get ids from
    /// `first_id` on, so that late output of an earlier pipeline cannot be taken for theirs.
    pub(crate) fn new(
        (model, cluster): (Arc<PinnedModel>, Hash),
        stages: Vec<StageMachine>,
        (capacities, batch): (&[u64], usize),
        first_id: u64,
    ) -> Self {
        // Every stage needs a batch, and two more cover the time on the links.
        let batches = if stages.len() == 1 { 1 } else { stages.len() + 2 };
        let cache = |(stage, capacity): (&StageMachine, &u64)| StageCache {
            pages: capacity / PAGE_TOKENS as u64,
            sequence_pages: model.sequence_pages(&stage.layers),
        };
        let caches = stages.iter().zip(capacities).map(cache).collect();
        Self {
            model,
            cluster,
            outboxes: vec![Vec::new(); stages.len()],
            stages,
            caches,
            sequences_max: batches * batch,
            running: BTreeMap::new(),
            next_id: first_id,
            aborts: 0,
            samples: Vec::new(),
            completions: Vec::new(),
            preempted: Vec::new(),
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.running.is_empty()
    }

    /// Iterates over the tenants of the running sequences.
    pub(crate) fn tenants(&self) -> impl Iterator<Item = u64> {
        self.running.values().map(|attempt| attempt.sequence.tenant)
    }

    /// Returns whether a sequence fits, with a page to grow for each running one. If the pipeline `may_overfill`,
    /// a tenant with less than its share of the batch fits even when the others have filled it. The machine then
    /// makes those wait.
    pub(crate) fn has_room(&self, sequence: &Sequence, may_overfill: bool) -> bool {
        let needed = self.pages_used() + sequence.pages() + self.running.len() as u64;
        let is_below_share = || {
            let tenants = BTreeSet::from_iter(self.tenants().chain([sequence.tenant])).len();
            self.tenants().filter(|of| *of == sequence.tenant).count()
                < self.sequences_max / tenants
        };
        let has_place = self.running.len() < self.sequences_max
            || may_overfill && self.running.len() < 2 * self.sequences_max && is_below_share();
        self.is_idle() || has_place && self.holds(needed, self.running.len() + 1)
    }

    /// Returns whether every stage can cache so many pages of tokens and the states of so many sequences.
    fn holds(&self, pages: u64, sequences: usize) -> bool {
        self.caches.iter().all(|of| pages + sequences as u64 * of.sequence_pages <= of.pages)
    }

    fn pages_used(&self) -> u64 {
        self.running.values().map(|attempt| attempt.sequence.pages()).sum()
    }

    /// Starts a sequence. The machines cannot tell whether it `is_sampled`.
    pub(crate) fn admit(&mut self, sequence: Sequence, is_sampled: bool) {
        let (id, draft) = (self.next_id, token_ids(&sequence.delivered));
        // Machines keep 32 bits of an id.
        self.next_id = u64::from((id as u32).wrapping_add(1));
        let trace = |_| Trace {
            evidence: EvidenceWriter::new(is_sampled),
            given: draft.clone(),
            ..Trace::default()
        };
        let mut traces: Vec<Trace> = self.stages.iter().map(trace).collect();
        traces[0].rows_in = sequence.request.prompt.len() + draft.len();
        traces[0].is_closed = self.stages.len() == 1;
        for outbox in &mut self.outboxes {
            let (start, tokens) = (Some(sequence.request.clone()), draft.clone());
            outbox.push(v1::SequenceInput {
                id,
                start,
                tokens,
                tenant: sequence.tenant,
                ..Default::default()
            });
        }
        self.running.insert(id, Attempt { sequence, traces, cached_tokens: 0 });
    }

    /// Cancels the sequences whose recipients have left.
    pub(crate) fn cancel_abandoned(&mut self) {
        let abandoned = self.running.iter().filter(|(_, of)| of.sequence.events.is_closed());
        for id in abandoned.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.cancel(id);
        }
    }

    /// Cancels all sequences, and returns them, oldest first, with the next unused id.
    pub(crate) fn interrupt(&mut self) -> (Vec<Sequence>, u64) {
        let ids: Vec<u64> = self.running.keys().copied().collect();
        (ids.into_iter().filter_map(|id| self.cancel(id)).collect(), self.next_id)
    }

    fn cancel(&mut self, id: u64) -> Option<Sequence> {
        for outbox in &mut self.outboxes {
            outbox.push(v1::SequenceInput { id, cancel: true, ..Default::default() });
        }
        self.running.remove(&id).map(|attempt| attempt.sequence)
    }

    /// Returns the stage that the oldest sequence is waiting for.
    pub(crate) fn awaited_stage(&self) -> Option<usize> {
        let traces = &self.running.values().next()?.traces;
        let owes = |trace: &Trace| {
            trace.receipt.is_none() && (trace.rows_out < trace.rows_in || trace.is_closed)
        };
        Some(traces.iter().position(owes).unwrap_or(traces.len() - 1))
    }

    /// Handles a stage's output.
    ///
    /// # Errors
    /// Returns the way in which the stage's machine has broken the protocol.
    pub(crate) fn on_output(
        &mut self,
        stage: usize,
        mut output: v1::SequenceOutput,
    ) -> Result<(), &'static str> {
        let id = output.id;
        if !self.running.contains_key(&id) {
            return Ok(());
        }
        if !output.aborted.is_empty() {
            self.aborts += 1;
            if self.aborts >= ABORTS_MAX {
                return Err("it aborts every request");
            }
            self.cancel(id).into_iter().for_each(|sequence| sequence.fail(output.aborted.as_str()));
            return Ok(());
        }
        if stage + 1 < self.stages.len() {
            self.on_hidden(id, stage, mem::take(&mut output.hidden))?;
        } else {
            self.on_part(id, output.answer.take().unwrap_or_default())?;
        }
        self.close_stages(id);
        if !output.signature.is_empty() {
            self.on_receipt(stage, output)?;
        }
        Ok(())
    }

    fn on_hidden(&mut self, id: u64, stage: usize, hidden: Vec<u8>) -> Result<(), &'static str> {
        let Some(attempt) = self.running.get_mut(&id).filter(|_| !hidden.is_empty()) else {
            return Ok(());
        };
        let (row_bytes, trace) = (4 * self.model.shape.width(), &mut attempt.traces[stage]);
        let (values, _) = hidden.as_chunks();
        trace.rows_out += hidden.len() / row_bytes;
        if !hidden.len().is_multiple_of(row_bytes)
            || trace.rows_out > trace.rows_in
            || !values.iter().all(|value| f32::from_le_bytes(*value).is_finite())
        {
            return Err("it has sent malformed hidden states");
        }
        trace.sent.update(&hidden);
        let next = &mut attempt.traces[stage + 1];
        next.evidence.push(&hidden);
        next.rows_in += hidden.len() / row_bytes;
        self.outboxes[stage + 1].push(v1::SequenceInput { id, hidden, ..Default::default() });
        Ok(())
    }

    fn on_part(&mut self, id: u64, part: v1::Answer) -> Result<(), &'static str> {
        let Some(Attempt { sequence, traces, .. }) = self.running.get_mut(&id) else {
            return Ok(());
        };
        let (request, delivered) = (&sequence.request, &mut sequence.delivered);
        let (stages, is_diverged) = (traces.len(), part.end() == AnswerEnd::Diverged);
        let answer = &mut traces[stages - 1].answer;
        if answer.end != 0 {
            return if part == v1::Answer::default() {
                Ok(())
            } else {
                Err("it has continued an answer after its end")
            };
        }
        let before = answer.tokens.len();
        append(answer, part);
        let repeated = answer.tokens.iter().zip(&delivered.tokens).skip(before);
        if !is_diverged && repeated.into_iter().any(|(token, earlier)| token.id != earlier.id)
            || answer.tokens.len() > request.tokens_max as usize
            || answer.prompt_scores.len() > request.prompt.len()
            || answer.embedding.len() > self.model.shape.width()
        {
            return Err("it has sent a malformed answer");
        }
        let new = v1::Answer {
            prompt_scores: after(&answer.prompt_scores, delivered.prompt_scores.len()),
            tokens: after(&answer.tokens, delivered.tokens.len()),
            embedding: after(&answer.embedding, delivered.embedding.len()),
            end: answer.end,
            error: answer.error.chars().take(1_000).collect(),
            ..Default::default()
        };
        if new == v1::Answer::default() {
            return Ok(());
        }
        let tokens = if new.end == 0 && stages > 1 { token_ids(&new) } else { Vec::new() };
        append(delivered, v1::Answer { error: String::new(), ..new.clone() });
        // A recipient that has left is noticed by `cancel_abandoned`.
        sequence.events.send(RemoteEvent::Part(new)).ok();
        if !tokens.is_empty() {
            traces[0].given.extend(&tokens);
            traces[0].rows_in += tokens.len();
            while self.running.len() > 1 && !self.holds(self.pages_used(), self.running.len()) {
                let youngest = self.running.keys().next_back().copied();
                let preempted = youngest.and_then(|youngest| self.cancel(youngest));
                self.preempted.extend(preempted);
            }
            self.outboxes[0].push(v1::SequenceInput { id, tokens, ..Default::default() });
        }
        Ok(())
    }

    /// Tells each stage of an ended sequence that its input is complete, once that is so.
    fn close_stages(&mut self, id: u64) {
        let ended = self
            .running
            .get_mut(&id)
            .filter(|of| of.traces.last().is_some_and(|last| last.answer.end != 0));
        for (trace, outbox) in
            ended.into_iter().flat_map(|of| &mut of.traces).zip(&mut self.outboxes)
        {
            if !mem::replace(&mut trace.is_closed, true) {
                outbox.push(v1::SequenceInput { id, close: true, ..Default::default() });
            }
            if trace.rows_out < trace.rows_in {
                break;
            }
        }
    }

    fn on_receipt(&mut self, stage: usize, output: v1::SequenceOutput) -> Result<(), &'static str> {
        let v1::SequenceOutput { id, seal, signature, cached_tokens, .. } = output;
        let Some(attempt) = self.running.get_mut(&id) else { return Ok(()) };
        let (machine, is_last) = (&self.stages[stage], stage + 1 == self.stages.len());
        let trace = &mut attempt.traces[stage];
        let is_complete =
            if is_last { trace.answer.end != 0 } else { trace.rows_out == trace.rows_in };
        if !trace.is_closed || !is_complete || trace.receipt.is_some() {
            return Err(FALSE_RECEIPT);
        }
        let mut answer = trace.answer.clone();
        if !is_last {
            answer.output_sha256 = mem::take(&mut trace.sent).finish().into();
        }
        let (request, writer) = (&attempt.sequence.request, mem::take(&mut trace.evidence));
        let (model, input) = ((&*self.model, &self.cluster), (writer, request, &trace.given[..]));
        let (receipt, sample) = machine.receipt(model, input, answer, (seal, signature))?;
        self.samples.extend(sample);
        trace.receipt = Some(receipt);
        attempt.cached_tokens = cached_tokens.min(request.prompt.len() as u32);
        if attempt.traces.iter().all(|trace| trace.receipt.is_some()) {
            self.complete(id);
        }
        Ok(())
    }

    fn complete(&mut self, id: u64) {
        let Some(Attempt { sequence, traces, cached_tokens }) = self.running.remove(&id) else {
            return;
        };
        self.aborts = 0;
        let last = traces.last().map(|trace| &trace.answer);
        if last.is_some_and(|of| {
            of.end() == AnswerEnd::Diverged || of.tokens.len() < sequence.delivered.tokens.len()
        }) {
            return sequence.fail(
                "the machine that began this answer has sent other tokens than its successor",
            );
        }
        let receipts = traces.into_iter().filter_map(|trace| trace.receipt).collect();
        self.completions.push(Completion { sequence, receipts, cached_tokens });
    }
}

fn after<T: Clone>(all: &[T], count: usize) -> Vec<T> {
    all.get(count..).unwrap_or_default().to_vec()
}
