//! The scenario commands of step-synchronous training. In scenarios, a job's first member computes
//! every example.

use super::{Args, World, named_hash};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::{
    language::{AdamW, Decoder, E12, Family, LanguageSpec, RateDecay, RateSchedule},
    reading::CheckpointReading,
    spec::TrainingSpec,
    steps::{self, ShareRecord, StepRecord},
};
use matrixai_state::{
    assignments::MemberTask,
    ids::{Hash, JobId},
};

/// The number of examples in each step, and of tokens in each example.
pub const BATCH: u32 = 8;
pub const SEQUENCE: u32 = 16;
const TRACE: Hash = [9; 32];

/// Returns the specification of a small step-synchronous job with segments of 32 steps.
pub fn step_spec(steps: u32, seeded: bool, patience: u32) -> v1::TrainingSpec {
    let decoder = Decoder {
        family: Family::Llama,
        vocabulary: 64,
        positions: SEQUENCE,
        width: 32,
        layers: 1,
        heads: 2,
        key_heads: 2,
        head_width: 16,
        inner: 64,
        norm_epsilon_e12: 10_000_000,
        rotary_base: 10_000,
        biased: Vec::new(),
        tied: true,
        features: Default::default(),
    };
    let schedule = RateSchedule {
        peak_e12: E12 / 100,
        floor_e12: 0,
        decline: RateDecay::Cosine,
        steps,
        warmup_steps: 0,
        round_warmup_steps: 0,
    };
    let language = LanguageSpec {
        decoder,
        base: None,
        lora: None,
        optimiser: AdamW::default(),
        schedule,
        sequence: SEQUENCE,
        mean_tokens: SEQUENCE,
        watched: 4,
        patience,
        papers: None,
        options: Default::default(),
    };
    (&TrainingSpec::of_language(language, b"tokens", BATCH, 1).step_synchronous(seeded, 32)).into()
}

/// Returns the records of a segment, or none if the job or the segment does not exist.
fn records(world: &World, job: JobId, segment: Option<u32>) -> Vec<StepRecord> {
    let row = world.state.job(job).filter(|row| row.spec.sync.is_step());
    let Some((row, segment)) = row.zip(segment) else { return Vec::new() };
    let share = row.members.first().map(|member| ShareRecord {
        rewards: Vec::new(),
        machine: member.machine.0,
        examples: (0..BATCH).collect(),
        loss: 1,
        sum: named_hash("sum"),
        seal: steps::seal(&TRACE),
        tally: Default::default(),
    });
    let record = |step| StepRecord {
        step,
        shares: Vec::from_iter(share.clone()),
        total: [1; 32],
        waited_ms: 0,
    };
    row.spec.steps_of(segment).map(record).collect()
}

/// Returns a member's assignments in step-synchronous jobs.
fn tasks(world: &World, signer: &str) -> impl Iterator<Item = MemberTask> {
    world.state.assignments(world.machine(signer)).into_iter().filter_map(|assignment| {
        if let matrixai_state::Task::Member(task) = assignment.task { Some(task) } else { None }
    })
}

/// Builds a member's report. The fencing token defaults to that of the signer's assignment.
pub(super) fn command(world: &World, signer: &str, name: &str, args: &Args<'_>) -> Kind {
    let (id, round) = (world.job(args.required("job")), args.number("round", 0) as u32);
    let lease = tasks(world, signer).find_map(|task| match task {
        MemberTask::Train { attempt, .. } => Some(attempt),
        MemberTask::Check { .. } | MemberTask::Deliver { .. } => None,
    });
    let (job, attempt) = (id.0.to_vec(), args.number("attempt", lease.unwrap_or(1).into()) as u32);
    match name {
        "checkpoint" => {
            let records = records(world, id, round.checked_sub(1));
            let contributions = steps::contributions(&records, |_, _| SEQUENCE.into());
            let reading = CheckpointReading {
                excerpt: named_hash("excerpt"),
                loss_e6: 1_000_000,
                held_back_loss_e6: None,
                diverged_at: None,
                tallies: None,
            };
            Kind::CheckpointReached(Box::new(v1::CheckpointReached {
                job,
                attempt,
                round,
                weights: named_hash(args.get("weights").unwrap_or("w")).to_vec(),
                optimiser: named_hash("m").to_vec(),
                reading: Some(reading.into()),
                record: steps::record_hash(&records).to_vec(),
                contributions: contributions.iter().map(Into::into).collect(),
                endorses: true,
                signature: None,
                cpu_us: 1_000,
            }))
        }
        "checked" => Kind::SharesChecked(checked(world, signer, id, round, args)),
        "aggregator_lost" => Kind::AggregatorLost(v1::AggregatorLost { job, attempt }),
        _ => Kind::ModelDelivered(v1::ModelDelivered { job, attempt }),
    }
}

/// Builds the report of a check. `trace=` makes it differ from the prover's shares, and `totals=`
/// makes it contradict the aggregator.
fn checked(
    world: &World,
    signer: &str,
    job: JobId,
    segment: u32,
    args: &Args<'_>,
) -> v1::SharesChecked {
    let assigned = tasks(world, signer).find_map(|task| match task {
        MemberTask::Check { attempt, round, rho, .. } if round == segment => Some((attempt, rho)),
        MemberTask::Check { .. } | MemberTask::Train { .. } | MemberTask::Deliver { .. } => None,
    });
    let (attempt, rho) = assigned.unwrap_or((1, [0; 32]));
    let (records, trace) =
        (records(world, job, Some(segment)), args.get("trace").map_or(TRACE, named_hash));
    let open = |index: u32| {
        let share = records[index as usize].shares.first()?;
        let recomputed = [(share.clone(), trace)];
        Some((&steps::opening(&records, index as usize, &share.machine, &recomputed)).into())
    };
    let indices = steps::checked_steps(&rho, 0..records.len() as u32);
    v1::SharesChecked {
        job: job.0.to_vec(),
        attempt: args.number("attempt", attempt.into()) as u32,
        round: segment,
        openings: indices.into_iter().filter_map(open).collect(),
        shares_fingerprint: 7,
        totals_fingerprint: args.number("totals", 7),
        cpu_us: 1_000,
    }
}

/// Returns the commands with which an honest member answers an assignment.
pub(super) fn answer(world: &mut World, task: &MemberTask) -> Vec<String> {
    let (job, texts) = match task {
        MemberTask::Train { context, round, .. } => {
            let rounds = *round..=context.spec.rounds.min(round + 1);
            (
                context.job,
                rounds.map(|round| format!("checkpoint job=owed round={round}")).collect(),
            )
        }
        MemberTask::Check { job, round, .. } => {
            (*job, vec![format!("checked job=owed round={round}")])
        }
        MemberTask::Deliver { job, .. } => (*job, vec!["delivered job=owed".to_owned()]),
    };
    world.names.insert("owed".into(), job.0);
    texts
}
