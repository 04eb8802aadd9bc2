//! Scenario syntax for members, usage and the administrators' acts on other accounts.
//!
//! ```text
//! lab: access name=ann role=submit budget=5MAI lasts=+1h sellers=bob cores=4 gpus=1 weight=2
//! lab: access name=ann key=laptop updates=1       # the key is named like the member by default
//! lab: revoke_access name=ann keeps=1
//! ann [project=maps]: array => done               # a member signs with the name of its key
//! admin: propose do=suspend of=lab                # also resume, admit, close, open, cancel, drain, undrain, erase, portal
//! see member ann of=lab spent=1MAI available=4MAI
//! see usage lab member=ann project=maps jobs=1 cost=0 core_s=2
//! ```

use super::{Args, World, duration_ms, key};
use matrixai_proto::v1::{self, admin_action::Kind as Action, command::Kind};
use matrixai_protocol::calendar::day_of;
use std::collections::BTreeMap;

fn names<'a>(args: &Args<'a>, key: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    args.get(key).into_iter().flat_map(|all| all.split(',')).filter(|name| !name.is_empty())
}

/// Builds a command about members, or returns `None` if `verb` is not one.
pub(super) fn command(world: &World, verb: &str, args: &Args<'_>) -> Option<Kind> {
    let name = args.get("name").unwrap_or("ann");
    let delegated = |name| v1::DelegatedKey {
        key: key(name).into(),
        possession: vec![7; 64],
        expires_ms: args
            .get("lasts")
            .map_or(0, |time| world.now_ms.wrapping_add_signed(duration_ms(time))),
    };
    Some(match verb {
        "access" => Kind::GrantAccess(v1::GrantAccess {
            name: name.to_owned(),
            terms: Some(v1::MemberTerms {
                role: args.get("role").unwrap_or("submit").to_owned(),
                daily_budget: args.money("budget", ""),
                sellers: names(args, "sellers").map(|name| world.account(name).0.into()).collect(),
                cores_max: args.number("cores", 0) as u32,
                gpus_max: args.number("gpus", 0) as u32,
                weight: args.number("weight", 0) as u32,
            }),
            keys: if args.get("key").is_some() {
                names(args, "key").map(delegated).collect()
            } else {
                vec![delegated(name)]
            },
            updates: args.get("updates").is_some(),
        }),
        "revoke_access" => Kind::RevokeAccess(v1::RevokeAccess {
            name: name.to_owned(),
            keeps_members: args.get("keeps").is_some(),
        }),
        _ => return None,
    })
}

/// Builds one of the administrators' acts on other accounts, or returns `None` if `verb` is not one.
pub(super) fn action(world: &World, verb: &str, args: &Args<'_>) -> Option<Action> {
    let ids = |key| names(args, key).map(|name| world.named(name).into()).collect();
    let accounts = || names(args, "of").map(|name| world.account(name).0.into());
    Some(match verb {
        "suspend" | "resume" => Action::SuspendAccount(v1::SuspendAccount {
            account: accounts().next()?,
            resumes: verb == "resume",
        }),
        "admit" => Action::AdmitAccounts(v1::AdmitAccounts { accounts: accounts().collect() }),
        "close" | "open" => {
            Action::SetMembership(v1::SetMembership { is_required: verb == "close" })
        }
        "cancel" => Action::CancelJobs(v1::CancelJobs { jobs: ids("jobs") }),
        "drain" | "undrain" => Action::DrainMachine(v1::DrainMachine {
            machine: world.machine(args.required("machine")).0.into(),
            resumes: verb == "undrain",
        }),
        "erase" => {
            Action::DeleteData(v1::DeleteData { jobs: ids("jobs"), volumes: ids("volumes") })
        }
        "portal" => {
            Action::SetPortal(v1::SetPortal { url: args.get("url").unwrap_or_default().to_owned() })
        }
        _ => return None,
    })
}

/// Returns the fields of a member, or of the usage of an account, that `see` can check.
pub(super) fn fields(
    world: &World,
    kind: &str,
    name: &str,
    args: &Args<'_>,
) -> BTreeMap<&'static str, String> {
    let given = |key| (key, args.get(key).unwrap_or_default().to_owned());
    if kind == "member" {
        let Some(row) = world.state.member_named(world.account(args.required("of")), name) else {
            return BTreeMap::from([given("of"), ("role", "revoked".to_owned())]);
        };
        return BTreeMap::from([
            given("of"),
            ("role", row.terms.role.as_str().to_owned()),
            ("spent", row.spent_on(day_of(world.state.now_ms())).to_string()),
            ("available", world.state.available_today(row.number).to_string()),
        ]);
    }
    let matches = |key, value: &str| args.get(key).is_none_or(|wanted| wanted == value);
    let mut sum = matrixai_state::accounting::UsageTotals::default();
    for (key, totals) in world.usage() {
        if key.account == world.account(name)
            && matches("member", &key.member)
            && matches("project", &key.project)
        {
            sum.add(&totals);
        }
    }
    BTreeMap::from([
        given("member"),
        given("project"),
        ("jobs", sum.jobs.to_string()),
        ("cost", sum.cost.to_string()),
        ("core_s", (sum.core_us / 1_000_000).to_string()),
        ("cpu_us", sum.cpu_us.to_string()),
    ])
}
