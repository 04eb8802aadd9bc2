//! JSON views of computing pools and their members.

use super::common::{mai, reliability};
use matrixai_proto::v1;
use serde_json::{Value, json};

/// Returns the JSON view of a pool. Its cores, memory and speed are those of the online members.
pub fn pool(pool: &v1::Pool) -> Value {
    json!({
        "name": pool.name,
        "operator": hex::encode(&pool.operator),
        "price_per_hour": mai(&pool.price_per_hour),
        "fee_bp": pool.fee_bp,
        "admission": pool.admission,
        "duration_max_s": pool.duration_max_s,
        "created_ms": pool.created_ms,
        "reliability": reliability(pool.reliability),
        "income": mai(&pool.income),
        "fees": mai(&pool.fees),
        "machines": pool.machines,
        "owners": pool.owners,
        "online": pool.online,
        "free": pool.free,
        "cores": pool.cores,
        "ram_bytes": pool.ram_bytes,
        "ops_per_s": pool.ops_per_s,
    })
}

/// Returns the JSON view of a pool's member. Its `income` includes the operator's `fees`.
pub fn pool_member(member: &v1::PoolMember) -> Value {
    let machine = member.machine.clone().unwrap_or_default();
    json!({
        "machine": hex::encode(&machine.id),
        "owner": hex::encode(&machine.owner),
        "status": machine.status,
        "price_min": mai(&member.price_min),
        "fee_max_bp": member.fee_max_bp,
        "joined_ms": member.joined_ms,
        "income": mai(&member.income),
        "fees": mai(&member.fees),
    })
}

/// Lists the kinds of work that a pool's machines run for renters, such as
/// `containers (2 of 3), training`.
pub fn pool_workloads(pool: &v1::PoolCapacity) -> String {
    let kinds = [
        ("containers", pool.container_machines),
        ("programs", pool.program_machines),
        ("training", pool.machines),
        ("inference", pool.inference_machines),
    ];
    let describe = |(kind, machines): (&str, u32)| match machines {
        0 => None,
        all if all == pool.machines => Some(kind.to_owned()),
        some => Some(format!("{kind} ({some} of {})", pool.machines)),
    };
    kinds.into_iter().filter_map(describe).collect::<Vec<_>>().join(", ")
}

/// Formats a fee in basis points as an exact percentage, such as `2.5 %`.
pub fn fee_percent(fee_bp: u32) -> String {
    format!("{} %", f64::from(fee_bp) / 100.0)
}
