//! Scenario syntax for computing pools. A command without `pool=` refers to the pool `lab`.

use super::{Args, World};
use matrixai_proto::v1::{self, command::Kind};
use std::collections::BTreeMap;

/// Builds a pool command, or returns `None` if `command` is not one.
pub(super) fn command(world: &World, command: &str, args: &Args<'_>) -> Option<Kind> {
    let name = args.get("pool").unwrap_or("lab").to_owned();
    let machine = || world.machine(args.required("machine")).0.to_vec();
    Some(match command {
        "create_pool" => Kind::CreatePool(v1::CreatePool {
            name,
            price_per_hour: args.money("price", "3600000000"),
            fee_bp: args.number("fee", 1_000) as u32,
            admission: args.get("admit").unwrap_or_default().to_owned(),
            duration_max_s: args.number("max", 86_400),
        }),
        "update_pool" => Kind::UpdatePool(v1::UpdatePool {
            name,
            price_per_hour: args.money("price", ""),
            fee_bp: args.get("fee").map(|fee| fee.parse().unwrap()),
            admission: args.get("admit").map(str::to_owned),
        }),
        "join" => Kind::JoinPool(v1::JoinPool {
            name,
            machine: machine(),
            price_min: args.money("min_price", "1"),
            fee_max_bp: args.number("max_fee", 5_000) as u32,
        }),
        "leave" => Kind::LeavePool(v1::LeavePool { machine: machine() }),
        _ => return None,
    })
}

/// Returns the fields of a pool that `see` can check. `party` is the number of machines that count
/// as the pool's in draws.
pub(super) fn fields(world: &World, name: &str, place: &str) -> BTreeMap<&'static str, String> {
    let state = &world.state;
    let pool = state.pool(name).unwrap_or_else(|| panic!("{place}: no pool"));
    let party = state.machines().filter(|row| state.party_of(row) == pool.operator);
    BTreeMap::from([
        ("fee", pool.fee_bp.to_string()),
        ("machines", state.pool_members(pool.operator).count().to_string()),
        ("party", party.count().to_string()),
        ("income", pool.income.gross.to_string()),
        ("fees", pool.income.fees.to_string()),
        ("completed", pool.reliability.completed.to_string()),
        ("failed", pool.reliability.failed.to_string()),
    ])
}
