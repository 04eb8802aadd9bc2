//! A model of the aggregator of step-synchronous jobs, and of their members' reports. Gradients are
//! hashes of their inputs, but the records, commitments, openings and signatures are real. A false
//! share changes the step's total, and with it all later weights.

use super::{
    behaviour::Misbehaviour,
    training::{Checkpoint, reading},
};
use matrixai_proto::{
    envelope::Signer,
    v1::{self, command::Kind},
};
use matrixai_protocol::{
    Hash, sha256,
    steps::{self, ShareRecord, StepRecord, UNVERIFIED_SEGMENTS_MAX},
};
use matrixai_state::{
    ids::{JobId, MachineId},
    steps::StepJob,
};
use matrixai_worker::agent::{Check, Steps};
use std::collections::BTreeMap;

/// The steps of all jobs.
#[derive(Debug, Default)]
pub(crate) struct Aggregator {
    /// The latest view of each job, and the segments that have not been rolled back.
    jobs: BTreeMap<JobId, (StepJob, Vec<Segment>)>,
    /// The records of every segment that was ever computed, by their hash.
    records: BTreeMap<Hash, Vec<StepRecord>>,
    /// The number of examples that each machine has computed, including those that were rolled back.
    computed: BTreeMap<(JobId, MachineId), u64>,
}

#[derive(Debug)]
struct Segment {
    record: Hash,
    weights: Hash,
    contributions: Vec<v1::SegmentContribution>,
    signature: v1::StepSignature,
    /// Whether the job had more than one member, so that another machine has received the steps.
    is_shared: bool,
}

impl Aggregator {
    /// Follows a job's view in the ledger, and discards the segments that it has rolled back.
    pub(crate) fn follow(&mut self, job: JobId, view: StepJob) {
        let (known, segments) = self.jobs.entry(job).or_insert_with(|| (view.clone(), Vec::new()));
        if known.epoch != view.epoch {
            segments.truncate(view.verified as usize);
        }
        *known = view;
    }

    /// Computes a job's next segment if the job may run that far ahead of its verification, and
    /// returns whether it did. `behaviour_of` returns `None` for a member that is not connected.
    pub(crate) fn compute(
        &mut self,
        job: JobId,
        signer: &Signer,
        behaviour_of: impl Fn(MachineId) -> Option<Misbehaviour>,
    ) -> bool {
        let Some((view, segments)) = self.jobs.get_mut(&job) else { return false };
        let computing = view.members.iter().filter(|member| member.computes);
        let machines: Vec<(MachineId, bool)> = computing
            .filter_map(|of| Some((of.machine, behaviour_of(of.machine)?.lies_about_deltas)))
            .take(view.spec.batch as usize)
            .collect();
        let segment = segments.len() as u32;
        if machines.is_empty()
            || segment >= view.spec.rounds.min(view.verified + UNVERIFIED_SEGMENTS_MAX)
        {
            return false;
        }
        let record = |step| {
            let share = |(first, &(machine, lies)): (u32, &(MachineId, bool))| {
                let examples = (first..view.spec.batch).step_by(machines.len()).collect();
                let (share, _) = true_share(machine, step, examples);
                ShareRecord { sum: if lies { [0; 32] } else { share.sum }, ..share }
            };
            let is_false = machines.iter().any(|(_, lies)| *lies);
            let total = if is_false { [0; 32] } else { true_total(step) };
            StepRecord {
                step,
                shares: (0..).zip(&machines).map(share).collect(),
                total,
                waited_ms: 0,
            }
        };
        let records: Vec<StepRecord> = view.spec.steps_of(segment).map(record).collect();
        let record = steps::record_hash(&records);
        let tokens = view.spec.language().map_or(0, |language| language.sequence.into());
        let statement = steps::statement(&view.cluster_id, &job.0, view.epoch, &record);
        let signature = signer.sign_raw(&statement).to_vec();
        segments.push(Segment {
            record,
            weights: weights_after(segments.last().map_or([0; 32], |of| of.weights), &records),
            contributions: steps::contributions(&records, |_, _| tokens)
                .iter()
                .map(Into::into)
                .collect(),
            signature: v1::StepSignature { node: view.aggregator, signature },
            is_shared: view.members.len() > 1,
        });
        for share in records.iter().flat_map(|record| &record.shares) {
            let computed = self.computed.entry((job, MachineId(share.machine))).or_default();
            *computed += share.examples.len() as u64;
        }
        self.records.insert(record, records);
        true
    }

    /// Returns a member's report of a checkpoint, or `None` if the steps have not reached it or the
    /// lease has ended.
    pub(crate) fn checkpoint(
        &self,
        (key, behaviour): (&Hash, Misbehaviour),
        lease: &Steps,
        round: u32,
    ) -> Option<Kind> {
        let (view, segments) = self.jobs.get(&JobId(lease.context.job))?;
        view.members.iter().find(|member| member.attempt == lease.attempt)?;
        let segment = match round.checked_sub(1) {
            Some(segment) => Some(segments.get(segment as usize)?),
            None => None,
        };
        let (weights, optimiser) = with_optimiser(segment.map_or([0; 32], |of| of.weights));
        Some(Kind::CheckpointReached(Box::new(v1::CheckpointReached {
            job: lease.context.job.into(),
            attempt: lease.attempt,
            round,
            weights: behaviour.report(key, weights, behaviour.lies_about_models).into(),
            optimiser: optimiser.into(),
            reading: Some(reading(round).into()),
            record: segment.map_or_else(|| steps::record_hash(&[]), |of| of.record).into(),
            contributions: segment.map(|of| of.contributions.clone()).unwrap_or_default(),
            endorses: true,
            cpu_us: 1_000,
            signature: segment.map(|of| of.signature.clone()),
        })))
    }

    /// Returns a verifier's report of a check, or `None` if the segment has been rolled back. A
    /// verifier that colludes confirms its own false shares and those of its accomplices.
    pub(crate) fn check(
        &self,
        (key, behaviour): (&Hash, Misbehaviour),
        check: &Check,
    ) -> Option<Kind> {
        let (_, segments) = self.jobs.get(&JobId(check.job))?;
        let records = self.records.get(&segments.get(check.round as usize)?.record)?;
        let recompute = |step, share: &ShareRecord| {
            let (correct, trace) =
                true_share(MachineId(check.prover), step, share.examples.clone());
            let covers_up = behaviour.colludes && behaviour.lies_about_deltas;
            let trace = behaviour.report(key, trace, behaviour.lies_about_replays);
            (if covers_up { share.clone() } else { correct }, trace)
        };
        let opening = |(index, record): (usize, &StepRecord)| {
            let shares = record.shares_of(&check.prover).map(|of| recompute(record.step, of));
            (&steps::opening(records, index, &check.prover, &shares.collect::<Vec<_>>())).into()
        };
        let [shares, totals] = fingerprints(records, &check.prover, &check.rho);
        Some(Kind::SharesChecked(v1::SharesChecked {
            job: check.job.into(),
            attempt: check.attempt,
            round: check.round,
            openings: checked(records, &check.rho).map(opening).collect(),
            shares_fingerprint: shares + u64::from(behaviour.lies_about_metrics),
            totals_fingerprint: totals,
            cpu_us: 1_000,
        }))
    }

    /// Returns whether a claim about a member's shares is true.
    pub(crate) fn confirms_shares(&self, claim: &v1::SharesClaim) -> Option<bool> {
        let records = self.records.get(claim.recorded.as_ref()?.record.as_slice())?;
        let (prover, rho) = (claim.prover[..].try_into().ok()?, claim.rho[..].try_into().ok()?);
        let are_correct = checked(records, &rho).all(|(_, record)| {
            record.shares_of(&prover).all(|share| {
                *share == true_share(MachineId(prover), record.step, share.examples.clone()).0
            })
        });
        let claimed = &claim.fingerprints;
        Some(
            are_correct && (claimed.is_empty() || *claimed == fingerprints(records, &prover, &rho)),
        )
    }

    /// Returns the correct checkpoint after a recorded segment, or checkpoint 0.
    pub(crate) fn checkpoint_after(&self, of: Option<&v1::RecordedSegment>) -> Option<Checkpoint> {
        let Some(recorded) = of else { return Some(with_optimiser([0; 32])) };
        let start = recorded.start.as_ref().and_then(|start| start.weights[..].try_into().ok());
        let records = self.records.get(recorded.record.as_slice())?;
        Some(with_optimiser(weights_after(start.unwrap_or_default(), records)))
    }

    /// Returns the number of examples that a machine has computed for a job.
    pub(crate) fn computed_examples(&self, job: JobId, machine: MachineId) -> u64 {
        self.computed.get(&(job, machine)).copied().unwrap_or(0)
    }

    /// Returns the number of those examples whose steps are correct, have not been rolled back, and
    /// have reached another member.
    pub(crate) fn delivered_examples(&self, job: JobId, machine: MachineId) -> u64 {
        let segments = self.jobs.get(&job).into_iter().flat_map(|(_, segments)| segments);
        let shared = segments.take_while(|segment| segment.is_shared);
        let records = shared.flat_map(|segment| &self.records[&segment.record]);
        let correct = records.take_while(|record| record.total == true_total(record.step));
        let shares = correct.flat_map(|record| record.shares_of(&machine.0));
        shares.map(|share| share.examples.len() as u64).sum()
    }
}

/// Returns the correct share of some examples in a step, with its trace.
pub(crate) fn true_share(machine: MachineId, step: u32, examples: Vec<u32>) -> (ShareRecord, Hash) {
    let bytes: Vec<u8> = examples.iter().flat_map(|example| example.to_le_bytes()).collect();
    let sum = sha256(&[&step.to_le_bytes(), &bytes]);
    let trace = steps::trace(&steps::digest_salt(&[0; 20], &machine.0, step), [&sum]);
    (
        ShareRecord {
            rewards: Vec::new(),
            machine: machine.0,
            examples,
            loss: 1,
            sum,
            seal: steps::seal(&trace),
            tally: Default::default(),
        },
        trace,
    )
}

fn true_total(step: u32) -> Hash {
    sha256(&[b"total", &step.to_le_bytes()])
}

fn weights_after(start: Hash, records: &[StepRecord]) -> Hash {
    records.iter().fold(start, |weights, record| sha256(&[&weights, &record.total]))
}

fn with_optimiser(weights: Hash) -> Checkpoint {
    (weights, sha256(&[b"optimiser", &weights]))
}

/// Returns the records of a segment's checked steps, each with its position.
fn checked<'a>(
    records: &'a [StepRecord],
    rho: &Hash,
) -> impl Iterator<Item = (usize, &'a StepRecord)> + use<'a> {
    let first = records[0].step;
    let steps = steps::checked_steps(rho, first..first + records.len() as u32);
    steps.into_iter().map(move |step| (step - first) as usize).map(|at| (at, &records[at]))
}

/// Returns the fingerprints of a prover's shares and of the totals in the checked steps. Each correct
/// example counts as 1, and a false total is off by 1.
fn fingerprints(records: &[StepRecord], prover: &[u8; 20], rho: &Hash) -> [u64; 2] {
    let examples = |share: &ShareRecord| share.examples.len() as u64;
    checked(records, rho).fold([0; 2], |[shares, totals], (_, record)| {
        let error = u64::from(record.total != true_total(record.step));
        [
            shares + record.shares_of(prover).map(examples).sum::<u64>(),
            totals + record.shares.iter().map(examples).sum::<u64>() + error,
        ]
    })
}
