//! Scenario assertions on the named fields of a row, and on the last entry's movements.

use super::{Args, World, key, market, words::expand_amount};
use matrixai_protocol::power;
use matrixai_state::{
    Signer,
    custody::{AccessScope, Contents},
    ids::{CampaignId, HoldId, JobId, OfferId, UnitId},
    reliability::Reliability,
};
use std::collections::BTreeMap;

/// Asserts fields of a row by name, as in `see account alice balance=95MAI`.
pub fn see(world: &World, rest: &str, place: &str) {
    // A row of which only one exists takes no name, as in `see money burned=0`.
    let (kind, rest) = rest.split_once(' ').unwrap_or((rest, ""));
    let name = rest.split(' ').next().unwrap_or("");
    let args = Args::new(rest, place);
    let mut fields: BTreeMap<&str, String> = BTreeMap::new();
    match kind {
        "member" | "usage" => fields = super::access::fields(world, kind, name, &args),
        "reserve" | "withdrawal" | "automatic" => {
            fields = super::reserve::fields(world, kind, name)
        }
        "account" => {
            let row = world
                .state
                .account(world.account(name))
                .unwrap_or_else(|| panic!("{place}: no account"));
            fields.insert("balance", row.balance.to_string());
            fields.insert("held", row.held.to_string());
            fields.insert("holds", row.holds.to_string());
            fields.insert("locked", world.state.locked(world.account(name)).to_string());
            fields.insert("debt", world.state.debt(row.id).to_string());
            fields.insert("role", row.role_name().to_owned());
            let conduct = world.state.conduct(world.account(name));
            fields.insert("seller", reliability(conduct.seller));
            fields.insert("buyer", reliability(conduct.buyer));
        }
        "machine" => {
            let row = world
                .state
                .machine(world.machine(name))
                .unwrap_or_else(|| panic!("{place}: no machine"));
            fields.insert("status", row.status().to_owned());
            fields.insert("rtt", row.round_trip_us.to_string());
            let stake = world.state.stake(row.id).map(|row| row.locked).unwrap_or_default();
            fields.insert("stake", stake.to_string());
            let word = |is_true: bool| if is_true { "yes" } else { "no" }.to_owned();
            fields.insert("frozen", word(world.state.is_deposit_frozen(row.id)));
            fields.insert("plays", word(world.state.plays_disputes(row.id)));
            fields.insert("reliability", reliability(row.reliability));
            // The values of effective computing power are in micro-ut per day.
            let standing = world.state.power_summary(row.id);
            fields.insert("power", power::to_micro(standing.power).to_string());
            fields.insert("drilling", power::to_micro(standing.drilling).to_string());
            fields.insert("training", power::to_micro(standing.training).to_string());
            fields.insert("earned", standing.total_micro_ut.to_string());
            fields.insert("days", world.state.power_days(&[row.id]).len().to_string());
        }
        "offer" => {
            let row = world
                .state
                .offer(OfferId(world.named(name)))
                .unwrap_or_else(|| panic!("{place}: no offer"));
            fields.insert("status", row.status.as_str().to_owned());
            fields.insert("price", row.price_per_hour.to_string());
            fields.insert("disk", row.disk_gib.map_or("all".to_owned(), |gib| gib.to_string()));
            let interruption = row.interruption;
            fields.insert(
                "reserve",
                interruption.map_or("none".to_owned(), |of| of.reserve_price.to_string()),
            );
            fields.insert("grace", interruption.map_or(0, |of| of.grace_min).to_string());
        }
        "hold" => {
            let row =
                world.state.hold(world.job(name)).unwrap_or_else(|| panic!("{place}: no hold"));
            fields.insert("held", row.held.to_string());
            fields.insert("paid", row.paid.to_string());
            fields.insert("fees", row.fees.to_string());
            fields.insert("refunded", row.refunded.to_string());
            fields.insert("open", u8::from(row.open).to_string());
        }
        "held" => {
            let row = world.state.held_transfer(HoldId(world.named(name)));
            let row = row.unwrap_or_else(|| panic!("{place}: no hold"));
            fields.insert("amount", row.amount.to_string());
            fields.insert("in", format!("{}s", (row.expires_ms - world.now_ms) / 1_000));
        }
        "money" => {
            fields.insert("minted", world.state.minted().to_string());
            fields.insert("burned", world.state.burned().to_string());
            let supply = world.state.supply();
            fields.insert("emitted", supply.emitted.to_string());
            fields.insert("issued", supply.issued.to_string());
            fields.insert("redeemed", supply.redeemed.to_string());
        }
        "economy" => {
            let balance = |name| {
                world.state.account(world.account(name)).map(|row| row.balance).unwrap_or_default()
            };
            for budget in ["treasury", "subsidy", "campaigns"] {
                fields.insert(budget, balance(budget).to_string());
            }
            fields.insert("blocks", world.state.owed_for_blocks().to_string());
            fields.insert("subsidy_left", world.state.rewards().subsidy_left.to_string());
            fields.insert("drilled", world.state.rewards().drilled_micro_ut.to_string());
        }
        "book" => {
            fields.insert("offers", world.state.open_offers().count().to_string());
            fields.insert("orders", world.state.orders().count().to_string());
            fields.insert("trades", world.state.trades().count().to_string());
        }
        "trade" => {
            let row = world.state.trades().find(|row| row.offer == OfferId(world.named(name)));
            let row = row.unwrap_or_else(|| panic!("{place}: no trade"));
            fields.insert("price", row.price_per_hour.to_string());
        }
        "node" => {
            let row = world
                .state
                .node(super::super::node(name))
                .unwrap_or_else(|| panic!("{place}: no node"));
            fields.insert("standing", row.status.as_str().to_owned());
            fields.insert("rules", row.rules_version.to_string());
            fields.insert("grpc", row.grpc.clone());
        }
        "policy" => {
            let policy = world.state.policy();
            fields.insert("threshold", policy.admin_threshold.to_string());
            fields.insert("tolerates", world.state.tolerates().to_string());
            fields.insert("proven", world.state.provable_voters().tolerates.to_string());
            fields.insert("admins", policy.admins.to_string());
            fields.insert("fee", policy.fee_bp.to_string());
            fields.insert("minimum", policy.minimum_balance.to_string());
            fields.insert("power", policy.power.combination.as_str().to_owned());
            fields.insert("stake", policy.stake.to_string());
            fields.insert("outage", world.state.dispute_outage_s().to_string());
            fields.insert("rules", world.state.rules_version().to_string());
            fields.insert("proposals", world.state.proposals().count().to_string());
            fields.insert("majority", world.state.majority().to_string());
        }
        // The rows of benchmarks (drilling) and jobs are matched against their `Debug` output, as
        // in `see unit u ~Revealing`.
        "unit" => contains(&world.state.unit(UnitId(world.named(name))), &args),
        "campaign" => contains(&world.state.campaign(CampaignId(world.named(name))), &args),
        "block" | "weight" => fields = super::blocks::fields(world, kind, name, place),
        "dispute" => fields = super::disputes::fields(world, name, place),
        "volume" => fields = super::storage::fields(world, name),
        "record" => fields = super::records::fields(world, name, place),
        "budgets" => fields = super::records::budget_fields(world),
        "pool" => fields = super::pools::fields(world, name, place),
        "array" => fields = super::arrays::fields(world, name, place),
        "listing" => {
            fields = args
                .pairs()
                .map(|(who, _)| (who, super::catalog::access(world, name, who)))
                .collect()
        }
        "checks" => fields = super::verification::fields(world, name, place),
        // `see drawers j alice=given,made m1=none` checks which kinds of a private job's artifacts
        // each signer may read.
        "drawers" => {
            fields =
                args.pairs().map(|(who, _)| (who, readable_contents(world, name, who))).collect()
        }
        "job" => contains(&world.state.job(world.job(name)), &args),
        other => match market::fields(world, other, name, place) {
            Some(found) => fields = found,
            None => panic!("{place}: cannot see {other:?}"),
        },
    }
    for (name, wanted) in args.pairs() {
        let seen = fields.get(name).unwrap_or_else(|| panic!("{place}: {kind} has no {name}"));
        assert_eq!(*seen, expand_amount(wanted), "{place}: {name}");
    }
}

fn readable_contents(world: &World, job: &str, who: &str) -> String {
    let (state, job) = (&world.state, world.job(job));
    let (owner, vault) = (state.owner_of(job).unwrap(), state.custody(job).unwrap().vault);
    let signer = state.key_role(&key(who)).unwrap();
    let (opens, for_another) =
        (state.readable_by(signer), state.readable_for(signer, Some(JobId([0; 20]))));
    let leaks = Contents::ALL
        .into_iter()
        .any(|contents| for_another(&AccessScope { owner, vault, contents }));
    assert!(!leaks || matches!(signer, Signer::Account(_)), "a machine reads it for another job");
    let readable_contents = Contents::ALL
        .into_iter()
        .filter(|&contents| opens(&AccessScope { owner, vault, contents }));
    let names: Vec<&str> = readable_contents.map(Contents::as_str).collect();
    if names.is_empty() { "none".to_owned() } else { names.join(",") }
}

/// Formats reliability as `0.75(3/1)`, which is the share with the completed and failed counts, or
/// as `--` without a record.
fn reliability(of: Reliability) -> String {
    of.share()
        .map_or_else(|| "--".to_owned(), |share| format!("{share}({}/{})", of.completed, of.failed))
}

fn contains(row: &impl std::fmt::Debug, args: &Args<'_>) {
    let shown = format!("{row:?}");
    for word in args.words() {
        assert!(
            shown.contains(word.trim_start_matches('~')),
            "{}: {word} is not in {shown}",
            args.location
        );
    }
}

/// Asserts the last entry's balance changes, as in
/// `movements alice:transfer:-5MAI bob:transfer:5MAI`.
pub fn movements(world: &World, rest: &str, place: &str) {
    let seen: Vec<(String, i128)> = world
        .last
        .movements
        .iter()
        .map(|m| (format!("{}:{}", m.account, m.cause), m.balance_change))
        .collect();
    let wanted: Vec<(String, i128)> = rest
        .split_whitespace()
        .map(|word| {
            let parts: Vec<&str> = word.split(':').collect();
            let change = parts[2].strip_prefix('-').map_or_else(
                || expand_amount(parts[2]).parse::<i128>().unwrap(),
                |minus| -expand_amount(minus).parse::<i128>().unwrap(),
            );
            (format!("{}:{}", world.account(parts[0]), parts[1]), change)
        })
        .collect();
    assert_eq!(seen, wanted, "{place}");
}
