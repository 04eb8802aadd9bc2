//! Converts the ledger's record of a training job into the transcript that an audit reads.

use super::{SignedRecord, unproven};
use matrixai_proof::audit::{PassedCheck, ProofError, RecordedChecks, Transcript};
use matrixai_proto::{convert::BadMessage, v1};
use matrixai_protocol::{Hash, spec::TrainingSpec};
use matrixai_training::{
    Context,
    verify::{Chain, Checkpoint},
};

/// Builds and validates the transcript of a training job, which is the form of its ledger record
/// that an audit reads. It has the real hashes of an encrypted job.
pub(super) fn of(signed: &SignedRecord) -> crate::Result<Transcript> {
    let job: v1::Job = signed.job()?;
    if job.trust.as_ref().map(|trust| &trust.vault[..])
        != signed.mask.vault().as_ref().map(|vault| &vault[..])
    {
        return Err(unproven("`proof/mask.key` is missing or belongs to another job"));
    }
    Ok(of_job(signed.cluster_id(), &signed.mask.removed(job))?)
}

/// Checks the chain of checkpoints, which the ledger has computed from masked hashes if the job is encrypted.
pub(super) fn check_chain(signed: &SignedRecord) -> crate::Result<()> {
    Ok(of_job(signed.cluster_id(), &signed.job()?)?.check_chain()?)
}

fn of_job(cluster_id: Hash, job: &v1::Job) -> Result<Transcript, ProofError> {
    let malformed = |error: BadMessage| ProofError::Malformed(error.to_string());
    let (proof, counted) =
        (job.proof.clone().unwrap_or_default(), job.accuracy.unwrap_or_default());
    let spec: TrainingSpec = job.spec.clone().unwrap_or_default().try_into().map_err(malformed)?;
    let readings = job.rounds.iter().filter_map(|round| round.reading.clone());
    let (challenge_beacon, replays, checks) = if spec.sync.is_step() {
        ([0; 32], Vec::new(), checks(job, &proof)?)
    } else {
        let replays = proof.replayed.iter().map(|replay| match replay.state.as_str() {
            "unchecked" => Ok((replay.segment, Transcript::NO_TRACE)),
            _ if replay.trace_root == Transcript::NO_TRACE => {
                Err(ProofError::Malformed("a replayed segment has no trace".to_owned()))
            }
            _ => Ok((replay.segment, to_array(&replay.trace_root)?)),
        });
        let replays = replays.collect::<Result<_, ProofError>>()?;
        (to_array(&proof.beacon)?, replays, RecordedChecks::default())
    };
    let transcript = Transcript {
        cluster_id,
        context: Context { spec, job: to_array(&job.id)?, beacon: to_array(&job.beacon)? },
        checkpoints: job.rounds.iter().map(checkpoint).collect::<Result<_, _>>()?,
        readings: readings.map(TryInto::try_into).collect::<Result<_, _>>().map_err(malformed)?,
        accuracy: [counted.first_correct, counted.last_correct, counted.total],
        committed: Chain {
            leaves: hashes(job.rounds.iter().map(|round| &round.leaf))?,
            root: to_array(&proof.root)?,
        },
        challenge_beacon,
        replays,
        checks,
    };
    transcript.validate()?;
    let ends_with_model = job.rounds.last().is_some_and(|last| last.weights == job.model);
    if !ends_with_model || job.rounds_done != transcript.context.spec.rounds {
        return Err(ProofError::Malformed("its model is not its last checkpoint".to_owned()));
    }
    Ok(transcript)
}

/// Collects the beacons and the passed checks of a step-synchronous job.
fn checks(job: &v1::Job, proof: &v1::Proof) -> Result<RecordedChecks, ProofError> {
    let key = |machine: &[u8]| {
        let share = job.shares.iter().find(|share| share.machine == machine).ok_or_else(|| {
            ProofError::Malformed("a check names a machine that is not a member".to_owned())
        })?;
        to_array(&share.machine_key)
    };
    let passed = proof.replayed.iter().filter(|check| check.state == "equal").map(|check| {
        let (prover, verifier) = (key(&check.prover)?, key(&check.verifier)?);
        Ok(PassedCheck { segment: check.segment, prover, verifier })
    });
    Ok(RecordedChecks {
        beacons: hashes(job.rounds.iter().skip(1).map(|round| &round.beacon))?,
        passed: passed.collect::<Result<_, ProofError>>()?,
    })
}

fn checkpoint(round: &v1::RoundFigure) -> Result<Checkpoint, ProofError> {
    Ok(Checkpoint {
        weights: to_array(&round.weights)?,
        momentum: to_array(&round.momentum)?,
        deltas: hashes(round.deltas.iter())?,
        machine_keys: hashes(round.machine_keys.iter())?,
    })
}

fn hashes<'a>(all: impl Iterator<Item = &'a Vec<u8>>) -> Result<Vec<Hash>, ProofError> {
    all.map(|bytes| to_array(bytes)).collect()
}

fn to_array<const BYTES: usize>(bytes: &[u8]) -> Result<[u8; BYTES], ProofError> {
    bytes.try_into().map_err(|_| {
        ProofError::Malformed(format!("a hash or an id has {} bytes, not {BYTES}", bytes.len()))
    })
}
