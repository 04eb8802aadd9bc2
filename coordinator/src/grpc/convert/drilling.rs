//! Converts benchmark (drilling) campaigns, their work units and machines' measured speeds to
//! protobuf messages.

use matrixai_proto::v1;
use matrixai_state::{
    State,
    drilling::{CampaignRow, Judgement, Replica, UnitRow},
    ids::MachineId,
};

/// Returns all benchmark (drilling) campaigns, the newest work units and the current value of the
/// randomness beacon.
pub(crate) fn drilling(state: &State, newest_units: usize) -> v1::GetDrillingReply {
    let (beat, beacon) = state.beacon();
    let units = state.newest_units().take(newest_units);
    v1::GetDrillingReply {
        campaigns: state.campaigns().map(|row| campaign(state, row)).collect(),
        units: units.map(unit).collect(),
        beat,
        beacon: beacon.to_vec(),
    }
}

fn campaign(state: &State, row: &CampaignRow) -> v1::Campaign {
    let purse = state.purse(row.id);
    v1::Campaign {
        id: row.id.0.to_vec(),
        kernel: row.workload.kernel().as_str().to_owned(),
        params: row.workload.params().to_vec(),
        units: row.units,
        redundancy: row.redundancy,
        interval_ms: row.interval_ms,
        drawn: row.drawn,
        accepted: row.accepted,
        rejected: row.rejected,
        difficulty_ops: row.workload.ops(),
        again: row.reissued,
        reward: purse.map(|purse| purse.each.to_string()).unwrap_or_default(),
        purse: purse.map(|purse| purse.left.to_string()).unwrap_or_default(),
        program: row.program.map(Vec::from).unwrap_or_default(),
    }
}

/// Converts a benchmark work unit to its protobuf form. Result digests appear only as hashes, and
/// only after the verdict.
pub(crate) fn unit(row: &UnitRow) -> v1::Unit {
    v1::Unit {
        id: row.id.0.to_vec(),
        campaign: row.campaign.0.to_vec(),
        kernel: row.workload.kernel().as_str().to_owned(),
        params: row.workload.params().to_vec(),
        seed: row.seed.to_vec(),
        beacon: row.beacon.to_vec(),
        beat: row.beat,
        state: row.state.as_str().to_owned(),
        replicas: row.replicas.iter().map(|each| replica(row, each)).collect(),
        micro_ut: row.credit_micro_ut().to_string(),
        provisional: row.unconfirmed,
        again: row.source.predecessor().map(|unit| unit.0.to_vec()).unwrap_or_default(),
        why: row.source.as_str().to_owned(),
    }
}

fn replica(unit: &UnitRow, row: &Replica) -> v1::Replica {
    let judgement = unit.inquiry.as_ref().and_then(|inquiry| inquiry.judgement(row.machine));
    v1::Replica {
        machine: row.machine.0.to_vec(),
        attempt: row.attempt,
        state: row.state.as_str().to_owned(),
        granted_ms: row.granted_ms,
        committed_ms: row.committed_ms,
        commitment: row.commitment.map(Vec::from).unwrap_or_default(),
        digest_hash: unit.digest_hash(row).map(Vec::from).unwrap_or_default(),
        told: unit.describe_outcome(row),
        judgement: judgement.map_or("", Judgement::as_str).to_owned(),
    }
}

/// Returns a machine's measured speeds, one per benchmark kernel.
pub(super) fn speeds(state: &State, machine: MachineId) -> Vec<v1::Speed> {
    let Some(power) = state.power(machine) else { return Vec::new() };
    let speed = |(kernel, row): (
        &matrixai_protocol::drilling::Kernel,
        &matrixai_state::power::SpeedRow,
    )| v1::Speed {
        kernel: kernel.as_str().to_owned(),
        ops_per_s: row.median(),
        min_ops_per_s: row.min(),
        max_ops_per_s: row.max(),
        samples: row.verified,
        provisional: row.provisional(),
    };
    power.speeds.iter().map(speed).collect()
}
