//! Decodes the commands for array jobs from their wire forms.

use super::{
    array, job, malformed, orders, preference,
    values::{optional_query, query},
};
use crate::{
    command::arrays::{
        Abilities, AppendTasks, BlockPart, BlocksDone, BlocksReturned, BorrowMachines,
        DeclareCapacity, DeclareRoom, DependencyCondition, Features, HoldJob, LendMachines,
        Programs, SaveCheckpoint, ShareJob, SubmitArray,
    },
    ids::{AccountId, JobId},
    outcome::Refusal,
};
use matrixai_proto::{
    convert::{optional, resources},
    v1,
};
use matrixai_protocol::{
    array::{Capacity, GRACE_S_DEFAULT, GangNetwork, OFFLINE_S_DEFAULT, Program},
    language::Int8Speedup,
};

pub(super) fn submit(c: v1::SubmitArray) -> Result<SubmitArray, Refusal> {
    let mut spec = c.array_spec()?;
    spec.grace_s = match spec.grace_s {
        _ if c.no_notice => 0,
        0 => GRACE_S_DEFAULT,
        grace_s => grace_s,
    };
    let mut program = c.program.ok_or_else(|| malformed("the program is missing"))?;
    let checkpoint = std::mem::take(&mut program.checkpoint);
    let program = self::program(program)?;
    let query = query(&c.query)?;
    let after_ending =
        DependencyCondition::ALL.into_iter().find(|ending| ending.as_str() == c.after_ending);
    let after_ending =
        after_ending.or(c.after_ending.is_empty().then_some(DependencyCondition::Completed));
    let jobs =
        |ids: &[Vec<u8>]| ids.iter().map(|id| job(id)).collect::<Result<Vec<JobId>, Refusal>>();
    Ok(SubmitArray {
        name: c.name,
        spec,
        program,
        query,
        after: jobs(&c.after)?,
        after_commands: c.after_commands,
        files_of: jobs(&c.files_of)?,
        files_of_commands: c.files_of_commands,
        after_ending: after_ending
            .ok_or_else(|| malformed("after_ending must be completed, failed or any"))?,
        each_of: Some(&c.each_of).filter(|id| !id.is_empty()).map(|id| job(id)).transpose()?,
        each_of_command: c.each_of_command,
        rent: c.rent.as_ref().map(orders::place).transpose()?,
        held: c.held,
        copies: !c.no_copies,
        every: c.every,
        open: c.open,
        urgent: c.urgent,
        prefer: preference(&c.prefer)?,
        retry_of: Some(&c.again).filter(|id| !id.is_empty()).map(|id| job(id)).transpose()?,
        checkpoint,
        checkpoints_of: (!c.checkpoints_of.is_empty())
            .then(|| job(&c.checkpoints_of).map(|of| (of, c.checkpoint_tasks)))
            .transpose()?,
        custody: c.custody.map(TryInto::try_into).transpose()?,
        trust: c.trust.map(super::encryption::trust).transpose()?,
        away_s: c.away_s.unwrap_or(OFFLINE_S_DEFAULT),
        max_running: c.max_running,
        network: GangNetwork::parse(&c.network)
            .ok_or_else(|| malformed("network must be host, private or empty"))?,
        interactive: c.interactive,
        verification: c.verification.map(Into::into),
        reruns: c.reruns.map(Into::into),
        listings: c.listings.as_ref().map(super::catalog::requested).transpose()?,
        volumes: super::storage::mounts(&c.volumes)?,
        verifier_query: optional_query(&c.verifier_query)?,
    })
}

pub(super) fn share(c: &v1::ShareJob) -> Result<ShareJob, Refusal> {
    Ok(ShareJob {
        job: job(&c.job)?,
        account: AccountId(array("account", &c.account)?),
        ends: c.ends,
    })
}

pub(super) fn append(c: &v1::AppendTasks) -> Result<AppendTasks, Refusal> {
    Ok(AppendTasks {
        job: job(&c.job)?,
        tasks: c.tasks,
        lines: optional("lines", &c.lines)?,
        last: c.last,
    })
}

pub(super) fn hold(c: &v1::HoldJob) -> Result<HoldJob, Refusal> {
    Ok(HoldJob { job: job(&c.job)?, held: c.held })
}

pub(super) fn lend(c: &v1::LendMachines) -> Result<LendMachines, Refusal> {
    let v1::LendMachines { weight, cores_max, hours_max, to_all, .. } = *c;
    if to_all && !c.to.is_empty() {
        return Err(super::malformed("a loan to all names no borrower"));
    }
    let to = (!to_all).then(|| super::array("to", &c.to).map(AccountId)).transpose()?;
    Ok(LendMachines { to, weight, cores_max, hours_max })
}

pub(super) fn borrow(c: &v1::BorrowMachines) -> Result<BorrowMachines, Refusal> {
    Ok(BorrowMachines { lender: AccountId(array("of", &c.of)?), ends: c.ends })
}

fn program(c: v1::Program) -> Result<Program, Refusal> {
    if !c.files_of.is_empty() || c.each_of.is_some() {
        return Err(malformed(
            "files_of and each_of must be set on the array job, not on its program",
        ));
    }
    if !c.more_lines.is_empty() {
        return Err(malformed(
            "the program must not set more_lines, which is reserved for appended tasks",
        ));
    }
    Ok(c.try_into()?)
}

pub(super) fn blocks_done(c: &v1::BlocksDone) -> Result<BlocksDone, Refusal> {
    Ok(BlocksDone {
        cpu_us: c.cpu_us,
        job: job(&c.job)?,
        attempt: c.attempt,
        first: c.first,
        count: c.count,
        tokens: c.tokens,
        fuel: c.fuel.unwrap_or_default().into(),
        failed: c.failed,
        ran_us: c.ran_us,
        root: array("root", &c.root)?,
        records: optional("records", &c.records)?,
    })
}

pub(super) fn block_part(c: &v1::BlockPart) -> Result<BlockPart, Refusal> {
    Ok(BlockPart {
        job: job(&c.job)?,
        attempt: c.attempt,
        chunk: c.block,
        tasks: c.tasks,
        failed: c.failed,
        ran_us: c.ran_us,
        root: array("root", &c.root)?,
        records: array("records", &c.records)?,
    })
}

pub(super) fn blocks_returned(c: v1::BlocksReturned) -> Result<BlocksReturned, Refusal> {
    Ok(BlocksReturned { job: job(&c.job)?, attempt: c.attempt, end: c.end, before: c.before })
}

pub(super) fn save_checkpoint(c: &v1::SaveCheckpoint) -> Result<SaveCheckpoint, Refusal> {
    let v1::SaveCheckpoint { attempt, task, bytes, from_ms, until_ms, .. } = *c;
    let manifest = optional("manifest", &c.manifest)?;
    Ok(SaveCheckpoint { job: job(&c.job)?, attempt, task, manifest, bytes, from_ms, until_ms })
}

pub(super) fn spare_capacity(c: v1::DeclareRoom) -> Result<DeclareRoom, Refusal> {
    let spare_capacity =
        Capacity { cores: c.cores, gpus: c.gpus, resources: resources(&c.resources)? };
    Ok(DeclareRoom { capacity: spare_capacity, memory_bytes: c.memory_bytes })
}

pub(super) fn capacity(c: v1::DeclareCapacity) -> Result<DeclareCapacity, Refusal> {
    let programs = Programs::ALL.into_iter().find(|programs| programs.as_str() == c.programs);
    let programs = programs.ok_or_else(|| malformed("programs must be none, owner or renters"))?;
    let spare_capacity =
        Capacity { cores: c.cores, gpus: c.gpus, resources: resources(&c.resources)? };
    let v1::DeclareCapacity { host, rests, leaves, undrilled, free_bytes, said_ms, .. } = c;
    let step_sync = c.features.as_ref().is_some_and(|features| features.step_sync);
    let decoder_features = c.features.as_ref().is_some_and(|features| features.decoder_features);
    let abilities = c.features.as_deref().map(abilities).unwrap_or_default();
    let features =
        c.features.map(|features| self::features(*features).map(Box::new)).transpose()?;
    Ok(DeclareCapacity {
        capacity: spare_capacity,
        programs,
        host,
        paused: rests,
        shutting_down: leaves,
        undrilled,
        free_bytes,
        declared_ms: said_ms,
        features,
        step_sync,
        decoder_features,
        abilities,
    })
}

fn abilities(c: &v1::Features) -> Abilities {
    Abilities::default()
        .with(Abilities::STREAMS, c.streams)
        .with(Abilities::PRIVATE_NETWORKS, c.streams && c.private_networks)
        .with(Abilities::INFERENCE, c.streams && c.inference)
        .with(Abilities::MODELS_ON_GPU, c.models_on_gpu)
        .with(Abilities::VERIFIED_PROGRAMS, c.verified_programs)
        .with(Abilities::DISPUTES, c.disputes)
        .with(Abilities::TRAINING_OPTIONS, c.training_options)
        .with(Abilities::STORAGE, c.storage)
        .with(Abilities::DECRYPTS, c.encryption)
        .with(Abilities::SHARES_INPUTS, c.streams && c.shares_inputs)
        .with(Abilities::MARKED_ANSWERS, c.marked_answers)
        .with(Abilities::DELEGATED_KEYS, c.delegated_keys)
        .with(Abilities::BUYER_REWARDS, c.training_options && c.buyer_rewards)
        .with(Abilities::EXTENDED_MODELS, c.training_options && c.extended_models)
        .with_int8_speedup(Int8Speedup::from_percent(c.int8_speed_percent))
}

fn features(c: v1::Features) -> Result<Features, Refusal> {
    let parse_programs = |name: &str| {
        let found = Programs::ALL.into_iter().find(|programs| programs.as_str() == name);
        found.ok_or_else(|| malformed("containers and internet must be none, owner or renters"))
    };
    let (containers, internet) = (parse_programs(&c.containers)?, parse_programs(&c.internet)?);
    let v1::Features { arch, limits, gpus, gpu_model, gpu_ram_bytes, .. } = c;
    Ok(Features { containers, internet, arch, limits, gpus, gpu_model, gpu_ram_bytes })
}
