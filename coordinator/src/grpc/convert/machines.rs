//! Converts machines to protobuf messages.

use super::{
    drilling::speeds,
    paging,
    requests::{WHOLE_LIST_MAX, optional_id, page_size},
};
use matrixai_proto::v1;
use matrixai_protocol::power::{ops_per_s, to_micro};
use matrixai_state::{
    State,
    command::Abilities,
    drilling::UnitState,
    ids::AccountId,
    machines::{Inventory, MachineRow, Quality, QualitySource},
    market::{class::class, listing::PAGE_MAX},
    reliability::Reliability,
};
use std::collections::BTreeMap;
use tonic::Status;

/// Returns all machines, or those of one account, ordered by id.
fn owned_by(state: &State, owner: Option<[u8; 20]>) -> impl Iterator<Item = &MachineRow> {
    state.machines().filter(move |row| owner.is_none_or(|owner| row.owner.0 == owner))
}

/// Returns a reply with these rows, and with the total and online counts of the whole list.
fn reply<'a>(
    state: &State,
    owner: Option<[u8; 20]>,
    shown: impl Iterator<Item = &'a MachineRow>,
) -> v1::ListMachinesReply {
    let machines = shown.map(|row| machine(state, row)).collect();
    let mut reply = v1::ListMachinesReply { machines, ..Default::default() };
    for row in owned_by(state, owner) {
        reply.total = reply.total.saturating_add(1);
        reply.online = reply.online.saturating_add(row.available().into());
    }
    reply
}

/// Returns the page of machines that a request selects by its number or by a cursor.
///
/// # Errors
/// Returns INVALID_ARGUMENT for an invalid owner or cursor.
pub(crate) fn machine_page(
    state: &State,
    request: &v1::ListMachinesRequest,
) -> Result<v1::ListMachinesReply, Status> {
    let owner = optional_id("owner", &request.owner)?;
    if request.per_page > 0 {
        return Ok(machine_list(state, owner, (request.page, request.per_page)));
    }
    let size = (request.cursor.as_slice(), page_size(request.limit));
    let (rows, next_cursor) = paging::resident_page(owned_by(state, owner), |row| row.id.0, size)?;
    Ok(v1::ListMachinesReply { next_cursor, ..reply(state, owner, rows.into_iter()) })
}

/// Returns a numbered page of machines, or the first 10,000 in order of id if `per_page` is 0.
pub(crate) fn machine_list(
    state: &State,
    owner: Option<[u8; 20]>,
    (page, per_page): (u32, u32),
) -> v1::ListMachinesReply {
    if per_page == 0 {
        return reply(state, owner, owned_by(state, owner).take(WHOLE_LIST_MAX));
    }
    let mut rows: Vec<&MachineRow> = owned_by(state, owner).collect();
    // Enrolment is free, so machines that have never worked are sorted after active ones.
    let measured =
        |row: &MachineRow| state.power(row.id).is_some_and(|power| power.units_accepted > 0);
    rows.sort_by_cached_key(|row| (!row.available(), !measured(row), row.enrolled_ms));
    let per_page = (per_page as usize).min(PAGE_MAX);
    let shown = rows
        .into_iter()
        .skip((page.saturating_sub(1) as usize).saturating_mul(per_page))
        .take(per_page);
    reply(state, owner, shown)
}

/// Fills in the time at which each machine was last benchmarked, in one pass over the retained work
/// units.
pub(crate) fn fill_measured_times<'a>(
    state: &State,
    machines: impl Iterator<Item = &'a mut v1::Machine>,
) {
    let measured = machines.filter(|machine| !machine.speeds.is_empty());
    let mut open: BTreeMap<Vec<u8>, &mut u64> =
        measured.map(|machine| (machine.id.clone(), &mut machine.measured_ms)).collect();
    for unit in state.newest_units().filter(|unit| unit.state == UnitState::Accepted) {
        if open.is_empty() {
            return;
        }
        unit.active()
            .filter_map(|replica| open.remove(&replica.machine.0[..]))
            .for_each(|ms| *ms = unit.decided_ms);
    }
}

pub(crate) fn machine(state: &State, row: &MachineRow) -> v1::Machine {
    let power = state.power(row.id).cloned().unwrap_or_default();
    v1::Machine {
        id: row.id.0.to_vec(),
        owner: row.owner.0.to_vec(),
        key: row.key.to_vec(),
        status: row.status().to_owned(),
        inventory: Some(inventory(&row.inventory)),
        speeds: speeds(state, row.id),
        drilling_micro_ut: power.drilling_micro_ut.to_string(),
        training_micro_ut: power.training_micro_ut.to_string(),
        units_accepted: power.units_accepted,
        units_lost: power.units_lost,
        round_trip_us: row.round_trip_us,
        enrolled_ms: row.enrolled_ms,
        reliability: Some(reliability(row.reliability)),
        owner_reliability: Some(reliability(state.conduct(row.owner).seller)),
        power_micro_ut: to_micro(power.effective_power(Some(row))),
        cps: ops_per_s(power.effective_power(Some(row))),
        class: class(&power).unwrap_or_default().to_owned(),
        qualities: Quality::ALL
            .into_iter()
            .filter_map(|of| Some(quality(of, row.quality(Some(&power), of)?)))
            .collect(),
        stake: state.stake(row.id).map(|row| row.locked).unwrap_or_default().to_string(),
        programs: row.programs.as_str().to_owned(),
        features: features(state, row),
        measured_ms: 0,
        pool: state.pool_of(row.id).map(|pool| pool.name.clone()).unwrap_or_default(),
        affiliation: affiliation(state, row.owner),
        task_cores: state.capacity(row.id).map_or(0, |capacity| capacity.room.cores),
        agreement: row.agreement.map(|agreement| agreement.0.to_vec()).unwrap_or_default(),
    }
}

fn features(state: &State, row: &MachineRow) -> Option<v1::Features> {
    let (features, believed) = state.features(row.id)?;
    Some(v1::Features {
        decoder_features: state.supports_decoder_features(row.id),
        disputes: state.plays_disputes(row.id),
        training_options: state.abilities(row.id).contains(Abilities::TRAINING_OPTIONS),
        step_sync: state.supports_step_sync(row.id),
        streams: state.abilities(row.id).contains(Abilities::STREAMS),
        storage: state.abilities(row.id).contains(Abilities::STORAGE),
        encryption: state.abilities(row.id).contains(Abilities::ENCRYPTION),
        shares_inputs: state.abilities(row.id).contains(Abilities::SHARES_INPUTS),
        marked_answers: state.abilities(row.id).contains(Abilities::MARKED_ANSWERS),
        delegated_keys: state.abilities(row.id).contains(Abilities::DELEGATED_KEYS),
        buyer_rewards: state.abilities(row.id).contains(Abilities::BUYER_REWARDS),
        extended_models: state.abilities(row.id).contains(Abilities::EXTENDED_MODELS),
        int8_speed_percent: state.abilities(row.id).int8_speedup().map_or(0, |of| of.percent()),
        inference: state.abilities(row.id).contains(Abilities::INFERENCE),
        verified_programs: state.abilities(row.id).contains(Abilities::VERIFIED_PROGRAMS),
        models_on_gpu: state.abilities(row.id).contains(Abilities::MODELS_ON_GPU),
        private_networks: state.abilities(row.id).contains(Abilities::PRIVATE_NETWORKS),
        containers: features.containers.as_str().to_owned(),
        internet: features.internet.as_str().to_owned(),
        arch: features.arch.clone(),
        limits: features.limits,
        gpus: features.gpus,
        gpu_model: believed.map(|gpus| gpus.model.to_owned()).unwrap_or_default(),
        gpu_ram_bytes: believed.and_then(|gpus| gpus.ram_gib).unwrap_or(0).saturating_mul(1 << 30),
    })
}

fn quality(of: Quality, (value, source): (u64, QualitySource)) -> v1::Quality {
    let (provenance, by) = match source {
        QualitySource::Measured => ("measured", Vec::new()),
        QualitySource::Attested(auditor) => ("attested", auditor.0.to_vec()),
        QualitySource::Claimed => ("claimed", Vec::new()),
    };
    v1::Quality { name: of.name().to_owned(), value, provenance: provenance.to_owned(), by }
}

pub(super) fn reliability(of: Reliability) -> v1::Reliability {
    v1::Reliability { completed: of.completed, failed: of.failed }
}

/// Returns an owner's party if that is another account, and otherwise an empty id.
pub(super) fn affiliation(state: &State, owner: AccountId) -> Vec<u8> {
    let party = state.party_of_owner(owner);
    if party == owner { Vec::new() } else { party.0.to_vec() }
}

fn inventory(found: &Inventory) -> v1::Inventory {
    let gpus =
        found.gpus.iter().map(|gpu| v1::Gpu { model: gpu.model.clone(), ram_bytes: gpu.ram_bytes });
    v1::Inventory {
        cpu_model: found.cpu_model.clone(),
        cores: found.cores,
        isa: found.isa.clone(),
        ram_bytes: found.ram_bytes,
        disk_bytes: found.disk_bytes,
        gpus: gpus.collect(),
        os: found.os.clone(),
        region: found.region.clone(),
        disk_bytes_per_s: found.disk_bytes_per_s,
    }
}
