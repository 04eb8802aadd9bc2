//! Converts jobs to protobuf messages. Everything in a job's receipt is derived here from its state
//! rows.

use super::disputes::forfeiture;
use matrixai_proto::v1;
use matrixai_protocol::drilling::Kernel;
use matrixai_state::{
    State,
    arrays::{ArrayRow, RerunRow},
    drilling::UnitState,
    ids::{JobId, MachineId},
    jobs::{ExternalVerifier, JobRow, JobState, Member, RoundRow, RoundShare},
    market::OrderTerms,
    power::SpeedRow,
    steps::{ShareCheck, StepSummary},
    verdicts::{ReplayRow, ReplayState},
};
use std::collections::{BTreeMap, BTreeSet};

/// The level of detail in a job message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Detail {
    /// A summary that omits everything that grows with rounds, tasks and work units, so that a list
    /// of long training jobs fits into one response. It has only the last round, and no per-round
    /// shares, replays or drilling counts.
    Summary,
    /// The message includes all details of the job.
    Full,
}

/// A training job or an array job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum AnyJob {
    Training(Box<JobRow>),
    /// An array job, with its status as a verified program if it is one.
    Array(Box<ArrayRow>, Option<RerunRow>),
}

impl AnyJob {
    pub(crate) fn by_id(state: &State, id: JobId) -> Option<Self> {
        let training = state.job(id).map(|row| Self::Training(Box::new(row.clone())));
        training.or_else(|| {
            state.array(id).map(|row| Self::Array(Box::new(row.clone()), state.reruns(id).copied()))
        })
    }

    /// Whether the job has reached a final state.
    pub(crate) fn closed(&self) -> bool {
        match self {
            Self::Training(row) => row.state.closed(),
            Self::Array(row, reruns) => {
                row.state.closed() && reruns.is_none_or(|of| of.is_released)
            }
        }
    }

    /// Converts the job to a protobuf message with full detail.
    pub(crate) fn to_wire(&self, state: &State) -> v1::Job {
        self.to_wire_with(state, Detail::Full)
    }

    /// Converts the job to a protobuf message for a list. See `Detail::Summary`.
    pub(super) fn to_summary(&self, state: &State) -> v1::Job {
        self.to_wire_with(state, Detail::Summary)
    }

    fn to_wire_with(&self, state: &State, detail: Detail) -> v1::Job {
        match self {
            Self::Training(row) => shown(state, row, detail),
            Self::Array(row, _) => super::arrays::array(state, row, detail == Detail::Full),
        }
    }
}

fn shown(state: &State, row: &JobRow, detail: Detail) -> v1::Job {
    let whole = detail == Detail::Full;
    let rounds: Vec<&RoundRow> = match detail {
        Detail::Full => state.rounds_of(row.id).collect(),
        Detail::Summary => state.rounds_of(row.id).next_back().into_iter().collect(),
    };
    let (drilling_units, drilling_accepted) =
        if whole { drilling_counts(state, row) } else { (0, 0) };
    let keys: BTreeMap<MachineId, &[u8; 32]> =
        row.members.iter().map(|member| (member.machine, &member.key)).collect();
    let cut = state.job_cut(row.id);
    v1::Job {
        member: state.attribution(row.id).map(|of| of.name.clone()).unwrap_or_default(),
        project: state.attribution(row.id).map(|of| of.project.clone()).unwrap_or_default(),
        in_house: state.is_in_house(row.id),
        rounds_ordered: cut.map_or(0, |cut| cut.rounds_ordered),
        rollback_rounds: state.rollback_rounds(row.id).to_vec(),
        steps: state.step_summary(row.id).map(step_state),
        id: row.id.0.to_vec(),
        private: state.output_scope(row.id).is_some(),
        trust: state.trust(row.id),
        undisclosed_disputes: state.undisclosed_disputes(row.id) as u32,
        deleted_ms: state.deletion(row.id.0).map_or(0, |of| of.at_ms),
        readers: state.readers_of(row.id).map(|reader| reader.0.to_vec()).collect(),
        owner: row.owner.0.to_vec(),
        name: row.name.clone(),
        state: row.state.as_str().to_owned(),
        reason: match row.state {
            JobState::Training | JobState::Verifying if state.are_trainings_stalled() => {
                "It waits for space, because the coordinators' artifact stores are full.".to_owned()
            }
            _ => {
                cut.filter(|_| row.reason.is_empty()).map_or(&row.reason, |cut| &cut.reason).clone()
            }
        },
        closed: row.closed.map(|reason| reason.as_str().to_owned()).unwrap_or_default(),
        fault: row.closed.map(|reason| reason.fault().as_str().to_owned()).unwrap_or_default(),
        submitted_ms: row.submitted_ms,
        matched_ms: row.matched_ms,
        closed_ms: row.closed_ms,
        spec: Some((&row.spec).into()),
        order: Some(order(&row.order)),
        rounds_done: row.rounds_done(),
        tasks_done: row.tasks_done,
        shares: shares(state, row, if whole { &rounds } else { &[] }),
        escrow: Some(escrow(state, row.id)),
        rounds: rounds
            .iter()
            .map(|round| round_summary(state, row.id, round, &keys, whole))
            .collect(),
        accuracy: row.accuracy.map(|counted| v1::Accuracy {
            first_correct: counted.first_correct,
            last_correct: counted.last_correct,
            total: counted.total,
        }),
        proof: Some(proof(state, row, whole)),
        beacon: row.beacon.map(Vec::from).unwrap_or_default(),
        model: rounds.last().map(|round| round.model.weights.to_vec()).unwrap_or_default(),
        digest: digest(state),
        drilling_units,
        drilling_accepted,
        array: None,
    }
}

const fn step_state(summary: StepSummary) -> v1::StepState {
    let StepSummary { verified, aggregator, rollbacks, tokens, checked_tokens } = summary;
    v1::StepState { verified_rounds: verified, aggregator, rollbacks, tokens, checked_tokens }
}

fn shares(state: &State, row: &JobRow, rounds: &[&RoundRow]) -> Vec<v1::Share> {
    let members =
        row.members.iter().enumerate().map(|(at, each)| member(state, row, rounds, at, each));
    members.chain(row.external_verifiers.iter().map(|each| outsider(state, row, each))).collect()
}

fn member(state: &State, job: &JobRow, rounds: &[&RoundRow], at: usize, row: &Member) -> v1::Share {
    // A member that was recruited later has no share in the rounds before it joined.
    let split = || {
        let divided = rounds.iter().filter(|round| !round.shares.is_empty());
        divided.map(|round| round.shares.get(at).unwrap_or(&RoundShare { tasks: 0, speed: 0 }))
    };
    let all_tasks = if job.spec.sync.is_step() {
        u64::from(job.spec.steps()) * u64::from(job.spec.batch)
    } else {
        job.spec.segments()
    };
    v1::Share {
        machine: row.machine.0.to_vec(),
        account: row.owner.0.to_vec(),
        speed_matched: row.speed_matched,
        speed: fgemm(state, row.machine),
        micro_ut: micro_ut(state, row.machine),
        cpu_us: row.cpu_us,
        tasks: row.tasks.into(),
        share_e6: share_e6(row.tasks.into(), all_tasks),
        price_per_hour: row.price_per_hour.to_string(),
        billed_ms: row.billed_ms(),
        paid: row.paid().to_string(),
        paid_verification: row.paid_verification.to_string(),
        standing: row.status.as_str().to_owned(),
        tasks_per_round: split().map(|share| share.tasks).collect(),
        speed_per_round: split().map(|share| share.speed).collect(),
        machine_key: row.key.to_vec(),
        forfeiture: forfeiture(state, job, row.machine),
    }
}

/// Converts the share of a machine that only verified the job. It ran no tasks and is paid only for
/// verification.
fn outsider(state: &State, job: &JobRow, row: &ExternalVerifier) -> v1::Share {
    v1::Share {
        machine: row.machine.0.to_vec(),
        account: row.owner.0.to_vec(),
        speed: fgemm(state, row.machine),
        micro_ut: micro_ut(state, row.machine),
        cpu_us: row.cpu_us,
        price_per_hour: row.price_per_hour.to_string(),
        billed_ms: row.verified_ms,
        paid: row.paid.to_string(),
        paid_verification: row.paid.to_string(),
        standing: if row.guilty { "guilty" } else { "active" }.to_owned(),
        forfeiture: forfeiture(state, job, row.machine),
        machine_key: state
            .machine(row.machine)
            .map(|machine| machine.key.to_vec())
            .unwrap_or_default(),
        ..v1::Share::default()
    }
}

fn fgemm(state: &State, machine: MachineId) -> u64 {
    state
        .power(machine)
        .and_then(|power| power.speeds.get(&Kernel::Fgemm))
        .map_or(0, SpeedRow::median)
}

/// Returns a fraction in millionths, rounded down so that the shares never sum to more than one.
fn share_e6(tasks: u64, all: u64) -> u32 {
    let share = u128::from(tasks).saturating_mul(1_000_000).checked_div(all.into()).unwrap_or(0);
    u32::try_from(share).unwrap_or(1_000_000)
}

fn escrow(state: &State, job: JobId) -> v1::Escrow {
    let Some(hold) = state.hold(job) else { return v1::Escrow::default() };
    v1::Escrow {
        held: hold.held.to_string(),
        paid: hold.paid.to_string(),
        fees: hold.fees.to_string(),
        refunded: hold.refunded.to_string(),
    }
}

/// Converts one model of the checkpoint chain. Its deltas are those of the preceding round, which
/// started from the previous model.
fn round_summary(
    state: &State,
    job: JobId,
    row: &RoundRow,
    keys: &BTreeMap<MachineId, &[u8; 32]>,
    whole: bool,
) -> v1::RoundFigure {
    let behind = row.round.checked_sub(1).filter(|_| whole);
    let tasks =
        || behind.into_iter().flat_map(|round| state.tasks_of(job, round)).map(|(_, task)| task);
    v1::RoundFigure {
        beacon: state.checkpoint_beacon(job, row.round).map(Vec::from).unwrap_or_default(),
        round: row.round,
        watch_correct: row.model.watch_correct,
        watch_total: row.model.watch_total,
        weights: row.model.weights.to_vec(),
        momentum: row.model.momentum.to_vec(),
        closed_ms: row.closed_ms,
        deltas: tasks().map(|task| task.delta.to_vec()).collect(),
        machine_keys: tasks()
            .map(|task| keys.get(&task.machine).map(|key| key.to_vec()).unwrap_or_default())
            .collect(),
        leaf: row.leaf.to_vec(),
        reading: state.reading(job, row.round).copied().map(Into::into),
    }
}

fn proof(state: &State, row: &JobRow, whole: bool) -> v1::Proof {
    let verdict = match row.accepted {
        None => "",
        Some(true) => "accepted",
        Some(false) => "rejected",
    };
    let replays = state.sample_of(row.id).map(replay);
    let suspects =
        state.replays_of(row.id).filter(|of| state.is_suspect_segment(row.id, of.segment));
    let checks = state.share_checks(row.id).map(|(round, check)| share_check(row, round, check));
    v1::Proof {
        root: row.root.map(Vec::from).unwrap_or_default(),
        verdict: verdict.to_owned(),
        replayed: if whole { replays.chain(checks).collect() } else { Vec::new() },
        suspects: if whole { suspects.map(replay).collect() } else { Vec::new() },
        beacon: row.challenge_beacon.map(Vec::from).unwrap_or_default(),
    }
}

fn replay(row: &ReplayRow) -> v1::Replay {
    v1::Replay {
        segment: row.segment,
        round: row.round,
        virtual_worker: row.virtual_worker,
        prover: row.prover.0.to_vec(),
        verifier: row.verifier.map(|id| id.0.to_vec()).unwrap_or_default(),
        state: row.state.as_str().to_owned(),
        // The trace root is hidden until the verdict, because a dispute's second verifier must not
        // see the first one's result.
        trace_root: match row.state {
            ReplayState::Waiting
            | ReplayState::Replayed
            | ReplayState::Disputed
            | ReplayState::Unchecked => Vec::new(),
            ReplayState::Equal | ReplayState::Unequal | ReplayState::Unopened => {
                row.report.as_ref().map(|report| report.trace_root.to_vec()).unwrap_or_default()
            }
        },
    }
}

/// Converts the check of one member's shares in a segment of a step-synchronous job.
fn share_check(job: &JobRow, round: u32, check: &ShareCheck) -> v1::Replay {
    let prover = job.members.iter().position(|member| member.machine == check.work.machine);
    let state =
        if check.fingerprints.is_some() { ReplayState::Equal } else { ReplayState::Waiting };
    v1::Replay {
        segment: round.into(),
        round,
        virtual_worker: prover.and_then(|index| u32::try_from(index).ok()).unwrap_or_default(),
        prover: check.work.machine.0.to_vec(),
        verifier: check.verifier.map(|id| id.0.to_vec()).unwrap_or_default(),
        state: state.as_str().to_owned(),
        trace_root: Vec::new(),
    }
}

fn digest(state: &State) -> Vec<v1::Digest> {
    let Some(epoch) = state.digest() else { return Vec::new() };
    let digest = |attestation: &matrixai_state::roots::EpochAttestation| v1::Digest {
        node: attestation.node.0,
        index: epoch.index,
        root: attestation.root.to_vec(),
    };
    epoch.attested.iter().map(digest).collect()
}

/// Counts the benchmark (drilling) work units assigned to the job's machines, and how many of them
/// were accepted.
fn drilling_counts(state: &State, row: &JobRow) -> (u32, u32) {
    let members: BTreeSet<MachineId> = row.members.iter().map(|member| member.machine).collect();
    let mut drawn = (0u32, 0u32);
    for unit in state
        .units()
        .filter(|unit| unit.replicas.iter().any(|each| members.contains(&each.machine)))
    {
        drawn.0 = drawn.0.saturating_add(1);
        drawn.1 = drawn.1.saturating_add(u32::from(unit.state == UnitState::Accepted));
    }
    drawn
}

fn order(terms: &OrderTerms) -> v1::OrderTerms {
    v1::OrderTerms {
        machines: terms.machines,
        price_limit: terms.price_limit.to_string(),
        total_limit: terms.total_limit.to_string(),
        duration_s: terms.duration_s,
        start_deadline_s: terms.start_deadline_s,
        query: terms.query.to_string(),
    }
}

/// Returns the total computing power that a machine has ever earned, in micro-ut.
fn micro_ut(state: &State, machine: MachineId) -> String {
    let power = state.power(machine).cloned().unwrap_or_default();
    power.drilling_micro_ut.saturating_add(power.training_micro_ut).to_string()
}
