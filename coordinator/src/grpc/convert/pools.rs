//! Converts computing pools and their members to protobuf messages.

use super::machines::{machine, reliability};
use matrixai_proto::v1;
use matrixai_protocol::drilling::Kernel;
use matrixai_state::{State, pools::PoolRow};
use std::collections::BTreeSet;

/// The number of pools in one reply. Each pool's capacity is summed over up to 256 machines.
const POOLS_PER_PAGE: usize = 100;

/// Returns one page of the pools whose names come after `after`.
pub(crate) fn pool_list(state: &State, after: &str) -> v1::ListPoolsReply {
    let mut rows = state.pools_after(after);
    let pools = rows.by_ref().take(POOLS_PER_PAGE).map(|row| summary(state, row)).collect();
    v1::ListPoolsReply { pools, more: rows.next().is_some() }
}

/// Returns a pool with all of its members.
pub(crate) fn pool(state: &State, row: &PoolRow) -> v1::GetPoolReply {
    let members = state.pool_members(row.operator).map(|(of, member)| v1::PoolMember {
        machine: Some(machine(state, of)),
        price_min: member.limits.price_min.to_string(),
        fee_max_bp: member.limits.fee_max_bp,
        joined_ms: member.joined_ms,
        income: member.income.gross.to_string(),
        fees: member.income.fees.to_string(),
    });
    v1::GetPoolReply { pool: Some(summary(state, row)), members: members.collect() }
}

fn summary(state: &State, row: &PoolRow) -> v1::Pool {
    let members = || state.pool_members(row.operator).map(|(machine, _)| machine);
    let mut pool = v1::Pool {
        name: row.name.clone(),
        operator: row.operator.0.to_vec(),
        price_per_hour: row.price_per_hour.to_string(),
        fee_bp: row.fee_bp,
        admission: row.admission.to_string(),
        duration_max_s: row.duration_max_s,
        created_ms: row.created_ms,
        reliability: Some(reliability(row.reliability)),
        income: row.income.gross.to_string(),
        fees: row.income.fees.to_string(),
        machines: members().count() as u32,
        owners: members().map(|machine| machine.owner).collect::<BTreeSet<_>>().len() as u32,
        ..Default::default()
    };
    for machine in members().filter(|machine| machine.available()) {
        let speed = state.power(machine.id).and_then(|power| power.speeds.get(&Kernel::Fgemm));
        let ops_per_s = speed.filter(|speed| !speed.provisional()).map(|speed| speed.median());
        pool.online += 1;
        pool.free += u32::from(machine.may_be_hired() && ops_per_s.is_some());
        pool.cores += u64::from(machine.inventory.cores);
        pool.ram_bytes = pool.ram_bytes.saturating_add(machine.inventory.ram_bytes);
        pool.ops_per_s = pool.ops_per_s.saturating_add(ops_per_s.unwrap_or(0));
    }
    pool
}
