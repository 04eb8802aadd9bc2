//! Finds the answer in a batch's directory that its buyer can prove to be wrong.

use crate::{
    batch::{Batch, BatchSettings},
    verify::{Recomputation, choose, first_wrong},
};
use matrixai_answers::{
    ModelFiles, ModelShape, Processor,
    convert::token_ids,
    evidence::{self, EvidenceWriter},
    hashes::sealed_leaf,
};
use matrixai_client::proof::{RecordKind, SignedRecord};
use matrixai_client::{
    Error, Result,
    disputes::{Challenge, SearchRank, is_defender},
    inference::InferenceSource,
    proof::unproven,
    training::{InputReader, language::Pretrained},
};
use matrixai_kernels::{Unthrottled, exact::ThreadPool, gpu::exact::ComputeDevice};
use matrixai_language::transformer::WeightFile;
use matrixai_proto::v1::{self, open_dispute::Claim};
use matrixai_protocol::{Hash, verification::AnswerCommitment};
use matrixai_server::offline::text_constraints;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    path::Path,
    sync::Arc,
};

/// The way in which a batch's buyer can challenge it.
#[derive(Debug)]
pub enum BatchChallenge {
    /// The recomputed answers are all correct.
    None,
    /// The buyer can play a dispute about this answer.
    Own(Challenge),
    /// The model is sold by use, so another of its hosts must check these answers.
    ByAnotherHost(Vec<Challenge>),
}

/// Recomputes answers as `proof verify` does, and returns the first that differs. The buyer's
/// `earlier` challenges decide the order, as [`SearchRank`] describes. `open` finds the model. The
/// call blocks.
///
/// # Errors
/// Fails if the directory is damaged, or the model cannot be found.
pub fn find_wrong_answer(
    directory: &Path,
    (recomputation, thread_pool): (&Recomputation, &dyn Fn() -> ThreadPool),
    earlier: &[v1::Dispute],
    open: impl FnOnce(&BatchSettings) -> Result<InferenceSource>,
) -> Result<BatchChallenge> {
    let batch = Batch::read(directory)?;
    let positions = choose(&batch, recomputation)?;
    if Pretrained::base_listing(Some(&batch.settings().source), None, &InputReader::new(""))
        .is_some()
    {
        if !matches!(recomputation, Recomputation::Requests(_)) {
            return Err(Error::usage(
                "the model is sold by use, so no answer can be recomputed here",
            )
            .with_hint(": name the answers that another host should check with --answer"));
        }
        let challenge =
            |position| StageAnswer::new(&batch, position, 0)?.challenge(&[], BTreeMap::new());
        return positions
            .into_iter()
            .map(challenge)
            .collect::<Result<_>>()
            .map(BatchChallenge::ByAnotherHost);
    }
    let source = open(batch.settings())?;
    let is_named = matches!(recomputation, Recomputation::Requests(_));
    let (earlier, mut wrong) = (concerning(&batch, earlier, is_named.then_some(&positions)), None);
    for rank in SearchRank::ALL {
        let ranked = positions_with(rank, &batch, &positions, &earlier);
        if wrong.is_none() && !ranked.is_empty() {
            wrong = first_wrong(&batch, &source, &ranked, thread_pool())?;
        }
    }
    let Some(position) = wrong else { return Ok(BatchChallenge::None) };
    let (model, (weights, adapter)) = (&batch.pinned.model, source.map()?);
    let mut inputs: BTreeMap<_, _> =
        model.weights.files.iter().map(|file| file.sha256).zip(weights.clone()).collect();
    inputs.extend(model.adapter.as_ref().map(|(_, file)| file.sha256).zip(adapter.clone()));
    for piece in &model.pieces {
        let range = piece.offset as usize..(piece.offset + piece.bytes) as usize;
        let file = weights.get(piece.file as usize).filter(|file| range.end <= file.bytes().len());
        inputs
            .extend(Hash::try_from(&piece.sha256[..]).ok().zip(file.map(|file| file.slice(range))));
    }
    let text = match &model.shape {
        ModelShape::Decoder(of) => {
            Some(Arc::from(text_constraints(&batch.texts, of.vocabulary).map_err(Error::usage)?))
        }
        ModelShape::Encoder(_) => None,
    };
    // The first stage that differs has received the correct hidden states.
    let (files, mut hidden) =
        (ModelFiles { weights, merged_adapter: None, adapter, text }, Vec::new());
    let stages = batch.journal.answers[&position].stages.len();
    for stage in 0..stages - 1 {
        let answer = StageAnswer::new(&batch, position, stage)?;
        match answer.repeat(&hidden, files.clone(), thread_pool())? {
            Some(output) => hidden = output,
            None => return answer.challenge(&hidden, inputs).map(BatchChallenge::Own),
        }
    }
    StageAnswer::new(&batch, position, stages - 1)?
        .challenge(&hidden, inputs)
        .map(BatchChallenge::Own)
}

/// Returns the disputes about the batch's jobs and machines. If the user has named answers, only the
/// machines of those count.
fn concerning<'a>(
    batch: &Batch,
    disputes: &'a [v1::Dispute],
    named: Option<&BTreeSet<u32>>,
) -> Vec<&'a v1::Dispute> {
    let concerns = |dispute: &v1::Dispute| {
        (batch.journal.answers.values())
            .filter(|answer| named.is_none_or(|named| named.contains(&answer.position)))
            .flat_map(|answer| &answer.stages)
            .any(|receipt| receipt.job == dispute.job && is_defender(dispute, &receipt.machine))
    };
    disputes.iter().filter(|dispute| concerns(dispute)).collect()
}

/// Returns the positions of the answers that have this rank.
fn positions_with(
    rank: SearchRank,
    batch: &Batch,
    sample: &BTreeSet<u32>,
    earlier: &[&v1::Dispute],
) -> BTreeSet<u32> {
    let has_rank = |answer: &&v1::ProvenAnswer| {
        let of_its_machines = earlier.iter().copied().filter(|dispute| {
            answer.stages.iter().any(|receipt| is_defender(dispute, &receipt.machine))
        });
        let is_disputed =
            |dispute: &v1::Dispute| answer.stages.iter().any(|of| is_subject(of, dispute));
        SearchRank::of(of_its_machines, sample.contains(&answer.position), is_disputed)
            == Some(rank)
    };
    batch.journal.answers.values().filter(has_rank).map(|answer| answer.position).collect()
}

/// Returns whether a dispute is about the result that a receipt covers.
fn is_subject(receipt: &v1::StageReceipt, dispute: &v1::Dispute) -> bool {
    let claim = dispute.case.as_ref().and_then(|case| case.claim.as_ref());
    let Some(v1::dispute_case::Claim::Answer(claim)) = claim else { return false };
    let is_same = if claim.streamed {
        claim.commitment.as_ref().is_some_and(|of| of.evidence == receipt.evidence)
    } else {
        claim.task == receipt.task
    };
    is_same && dispute.job == receipt.job && is_defender(dispute, &receipt.machine)
}

/// One machine's part of an answer.
struct StageAnswer<'a> {
    batch: &'a Batch,
    request: &'a v1::InferenceRequest,
    receipt: &'a v1::StageReceipt,
    sealed: &'a v1::SealedAnswer,
    answer: &'a v1::Answer,
    layers: Range<u32>,
}

impl<'a> StageAnswer<'a> {
    fn new(batch: &'a Batch, position: u32, stage: usize) -> Result<Self> {
        let found = || {
            let request = batch.sequences().find(|request| request.position == position)?;
            let receipt = batch.journal.answers.get(&position)?.stages.get(stage)?;
            let sealed = receipt.sealed.as_ref()?;
            let answer = sealed.answer.as_ref()?;
            let layers = answer.layers.map(|layers| layers.first..layers.end)?;
            Some(Self { batch, request, receipt, sealed, answer, layers })
        };
        found().ok_or_else(|| unproven(format!("answer {position} has no complete receipt")))
    }

    /// Returns the evidence that the machine has signed. The tokens that it was given are not
    /// recorded, but they are a prefix of the answer, and usually none or nearly all.
    fn evidence(&self, hidden: &[u8]) -> Result<Vec<u8>> {
        let tokens =
            self.batch.journal.answer(self.request.position).map(token_ids).unwrap_or_default();
        let signed =
            SignedRecord::read(&self.batch.job_directory(&self.receipt.job), RecordKind::Inference);
        let mask = signed.map(|signed| signed.mask).unwrap_or_default();
        let written = |given: usize| {
            let mut writer = EvidenceWriter::new(true);
            writer.push(hidden);
            let (hash, bytes) = writer.finish(
                &self.layers,
                self.request,
                &tokens[..given],
                &mut self.answer.clone(),
            );
            bytes.filter(|_| self.receipt.evidence == mask.apply(hash))
        };
        let found = std::iter::once(0).chain((1..=tokens.len()).rev()).find_map(written);
        found.ok_or_else(|| unproven("a machine has not signed the input that its answer had"))
    }

    /// Computes the stage, and returns its hidden states if its receipt is correct.
    fn repeat(
        &self,
        hidden: &[u8],
        files: ModelFiles,
        thread_pool: ThreadPool,
    ) -> Result<Option<Vec<u8>>> {
        let (model, resources) =
            (&self.batch.pinned.model, (&ComputeDevice::Cpu, thread_pool, u64::MAX));
        let loaded = Processor::load(model, files, self.layers.clone(), resources, 1);
        let (mut processor, mut output) =
            (loaded.map_err(|error| Error::usage(error.to_string()))?, Vec::new());
        evidence::read(&self.evidence(hidden)?)
            .into_iter()
            .for_each(|(_, input)| processor.apply(input));
        while !processor.is_idle() {
            for progress in processor
                .step(&mut Unthrottled)
                .map_err(|_| Error::refused("the computation was cancelled"))?
            {
                output.extend(progress.hidden);
                if let Some(end) = progress.end {
                    let (opening, commitment) =
                        (end.map_err(Error::refused)?.opening, self.commitment()?);
                    return Ok(
                        (opening.leaf(&commitment.prover, 0) == commitment.root).then_some(output)
                    );
                }
            }
        }
        Err(unproven("a stage's input is incomplete"))
    }

    fn commitment(&self) -> Result<AnswerCommitment> {
        let v1::StageReceipt { machine, evidence, .. } = self.receipt;
        let (prover, evidence) =
            (machine[..].try_into().map_err(unproven)?, evidence[..].try_into().map_err(unproven)?);
        let root = sealed_leaf(&self.batch.pinned.model.key, 0, self.sealed)
            .ok_or_else(|| unproven("a receipt has no seal"))?;
        Ok(AnswerCommitment { prover, first: 0, count: 1, root, evidence })
    }

    fn challenge(&self, hidden: &[u8], inputs: BTreeMap<Hash, WeightFile>) -> Result<Challenge> {
        let v1::StageReceipt { job, task, signature, .. } = self.receipt.clone();
        let Ok(id) = job[..].try_into() else {
            return Err(Error::refused("the answer was computed on the buyer's own computer")
                .named("cannot_dispute"));
        };
        if signature.is_empty() {
            return Ok(Challenge {
                job: id,
                result: Claim::Task(task),
                inputs,
                uploads: Vec::new(),
            });
        }
        let (commitment, memory_bytes) =
            (Some(self.commitment()?.into()), self.batch.pinned.model.memory_bytes(&self.layers));
        let result = Claim::Streamed(v1::SampleAnswer { job, commitment, signature, memory_bytes });
        Ok(Challenge { job: id, result, inputs, uploads: vec![self.evidence(hidden)?.into()] })
    }
}
