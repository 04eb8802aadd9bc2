//! Converts the computing power of machines and accounts to protobuf messages, in micro-ut.

use matrixai_proto::v1;
use matrixai_protocol::{
    calendar::DAY_MS,
    power::{PowerPolicy, ops_per_s, to_micro},
};
use matrixai_state::{
    State,
    ids::{AccountId, MachineId},
    power::{DailyPower, PowerSummary},
};

/// The maximum number of an account's machines in one response.
const MACHINES_MAX: usize = 1_000;

/// Converts the policy that combines credit for benchmarks (drilling) and training into computing
/// power to its protobuf form.
pub(super) fn policy(policy: PowerPolicy) -> v1::PowerPolicy {
    let PowerPolicy { combination, training_times, training_free_ut } = policy;
    v1::PowerPolicy {
        combination: combination.as_str().to_owned(),
        training_times,
        training_free_ut,
    }
}

/// Returns the leaderboard of machines or accounts by computing power.
pub(crate) fn leaders(state: &State, accounts: bool, limit: usize) -> v1::ListPowerReply {
    let reply = |leaders: Vec<v1::Contribution>| v1::ListPowerReply {
        total: u32::try_from(leaders.len()).unwrap_or(u32::MAX),
        power_micro_ut: leaders.iter().fold(0, |sum, of| sum.saturating_add(of.power_micro_ut)),
        leaders: leaders.into_iter().take(limit).collect(),
    };
    if accounts {
        let all = (1..).zip(state.leading_accounts());
        return reply(
            all.map(|(rank, (id, summary))| contribution(id.0, None, rank, &summary)).collect(),
        );
    }
    reply(machines(state).collect())
}

fn machines(state: &State) -> impl Iterator<Item = v1::Contribution> + '_ {
    let all = (1..).zip(state.leading_machines());
    all.map(|(rank, (id, summary))| contribution(id.0, owner(state, id), rank, &summary))
}

fn owner(state: &State, machine: MachineId) -> Option<AccountId> {
    state.machine(machine).map(|row| row.owner)
}

/// Returns the computing power of a machine or an account, or `None` if the id is neither.
pub(crate) fn power(state: &State, id: [u8; 20]) -> Option<v1::GetPowerReply> {
    let machine = MachineId(id);
    let (own, listed, contribution) = match owner(state, machine) {
        Some(owner) => {
            let found = machines(state).find(|of| of.id == id);
            let unranked = || contribution(id, Some(owner), 0, &state.power_summary(machine));
            (vec![machine], Vec::new(), found.unwrap_or_else(unranked))
        }
        None => {
            state.account(AccountId(id))?;
            let listed: Vec<v1::Contribution> =
                machines(state).filter(|of| of.owner == id).collect();
            let own = state.machines().filter(|row| row.owner.0 == id).map(|row| row.id).collect();
            let all = (1..).zip(state.leading_accounts());
            let found =
                all.map(|(rank, (of, summary))| (rank, of, summary)).find(|(_, of, _)| of.0 == id);
            let (rank, summary) =
                found.map(|(rank, _, summary)| (rank, summary)).unwrap_or_default();
            (own, listed, contribution(id, None, rank, &summary))
        }
    };
    Some(v1::GetPowerReply {
        contribution: Some(contribution),
        machines: listed.into_iter().take(MACHINES_MAX).collect(),
        days: state.power_days(&own).iter().map(day).collect(),
        policy: Some(policy(state.policy().power)),
    })
}

fn contribution(
    id: [u8; 20],
    owner: Option<AccountId>,
    rank: u32,
    of: &PowerSummary,
) -> v1::Contribution {
    v1::Contribution {
        id: id.to_vec(),
        owner: owner.map(|owner| owner.0.to_vec()).unwrap_or_default(),
        rank,
        power_micro_ut: to_micro(of.power),
        drilling_micro_ut: to_micro(of.drilling),
        training_micro_ut: to_micro(of.training),
        ops_per_s: ops_per_s(of.power),
        total_micro_ut: of.total_micro_ut.to_string(),
        machines: of.machines,
    }
}

fn day(of: &DailyPower) -> v1::PowerDay {
    v1::PowerDay {
        end_ms: u64::from(of.day).saturating_add(1).saturating_mul(DAY_MS),
        power_micro_ut: to_micro(of.power),
        drilling_micro_ut: to_micro(of.drilling),
        training_micro_ut: to_micro(of.training),
    }
}
