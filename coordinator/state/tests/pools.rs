//! Tests of computing pools that are too long for a scenario.
#![allow(clippy::unwrap_used)]

use crate::common::{EnvelopeOptions, World, campaign_size, language};
use matrixai_proto::v1;
use matrixai_protocol::{philox::Draw, sha256};
use matrixai_state::{
    Applied, Outcome, Task,
    effect::{Cause, Reference},
    ids::{AgreementId, OfferId},
    pools::POOL_MACHINES_MAX,
    rules,
};
use prost::Message;
use std::collections::BTreeMap;

const MACHINES: u64 = 5;
/// The pools' names, which are also the names of their operators.
const POOLS: [&str; 2] = ["lab", "farm"];

/// A random run, with its own record of the fee that each agreement must pay. It applies entries to
/// one replica only, because scanning the whole state after each of them would take too long.
struct Run {
    world: World,
    draw: Draw,
    fees_bp: BTreeMap<&'static str, u64>,
    offers: BTreeMap<OfferId, &'static str>,
    agreements: BTreeMap<AgreementId, (&'static str, u64)>,
    /// The number of times that each kind of event or fee occurred.
    seen: BTreeMap<&'static str, usize>,
}

impl Run {
    fn new() -> Self {
        let mut setup = "genesis dispute=60 stake=1MAI burn_bp=3000 emission=7777777 \
                         halving=1000000 subsidy_bp=2500 campaign_bp=5000 \
                         faucet_daily=1000000MAI faucet_total=1000000MAI
                         carol: create_account ; faucet amount=1000000MAI => done ; done
                         savings: create_account => done\n"
            .to_owned();
        for pool in POOLS {
            setup += &format!("{pool}: create_account ; create_pool pool={pool} => done ; done\n");
        }
        for n in 0..MACHINES {
            setup += &format!("o{n}: create_account ; enrol machine=m{n} => done ; done\n");
            setup += &format!("n1: online machine=m{n} => done\n");
        }
        Self {
            world: language::world_of(&(setup + "measure m0 m1 m2 m3 m4")),
            draw: Draw::new(&sha256(&[b"pools"]), 0),
            fees_bp: POOLS.map(|pool| (pool, 1_000)).into(),
            offers: BTreeMap::new(),
            agreements: BTreeMap::new(),
            seen: BTreeMap::new(),
        }
    }

    fn random_command(&mut self) {
        let [n, pool, price, fee_bp, seconds, kind] =
            [MACHINES, 2, 4_000_000_000, 5_001, 300, 20].map(|bound| self.draw.below(bound));
        let (pool, owner, machine) = (POOLS[pool as usize], format!("o{n}"), format!("m{n}"));
        let rental = self.world.state.machine(self.world.machine(&machine)).unwrap().agreement;
        self.world.names.insert("a".into(), rental.map_or([0; 20], |id| id.0));
        let (signer, text) = match kind {
            0..4 => (&*owner, format!("join pool={pool} machine={machine}")),
            4 => (if seconds < 200 { &owner } else { pool }, format!("leave machine={machine}")),
            5 => (pool, format!("update_pool pool={pool} price={price} fee={fee_bp}")),
            6 => (&*owner, format!("offer machine={machine} price={price} lasts=+5m")),
            7..9 => ("carol", format!("order price=4MAI duration={seconds} away=20 now=1")),
            9 => ("carol", format!("order price={price} duration={seconds} lasts=+1m")),
            10..14 => (&*machine, "begin agreement=a".to_owned()),
            14 => (if seconds < 150 { &owner } else { "carol" }, "end agreement=a".to_owned()),
            15 => ("n1", format!("lost machine={machine} silent={fee_bp}")),
            16..19 => ("n1", format!("online machine={machine}")),
            _ => (&*owner, if seconds < 100 { "payout to=savings" } else { "payout" }.to_owned()),
        };
        match (kind, self.submit(signer, &text, pool)) {
            (5, Outcome::Done { .. }) => _ = self.fees_bp.insert(pool, fee_bp),
            _ => self.world.now_ms += self.draw.below(4_000),
        }
    }

    /// Lets the machines earn drilling rewards, and then lets the affiliations of former members end.
    fn drill_and_wait(&mut self) {
        self.submit("admin", "campaign params=1024,1024,1024,1,0,0,0,0", "");
        for _ in 0..10 {
            self.world.now_ms += 1_000;
            self.submit("n1", "beat", "");
            for machine in (0..MACHINES).map(|n| format!("m{n}")) {
                for owed in self.world.state.assignments(self.world.machine(&machine)) {
                    let (unit, text) = match owed.task {
                        Task::Drill { unit, .. } => (unit, "commit unit=u"),
                        Task::Reveal { unit } => (unit, "reveal unit=u"),
                        Task::ShowRows { unit, .. } => (unit, "rows unit=u"),
                        _ => continue,
                    };
                    self.world.names.insert("u".into(), unit.0);
                    self.submit(&machine, text, "");
                    if text.starts_with("rows") {
                        for node in ["n1", "n2"] {
                            self.submit(node, "finding unit=u shown=1", "");
                        }
                    }
                }
            }
        }
        self.world.now_ms += 25 * 3_600_000;
    }

    fn submit(&mut self, signer: &str, text: &str, pool: &'static str) -> Outcome {
        let world = &mut self.world;
        let command = language::command_of(world, signer, text, text);
        let envelopes = vec![world.envelope(signer, vec![command], &EnvelopeOptions::default())];
        let entry = v1::LogEntry { now_ms: world.now_ms, rules_version: rules::NEWEST, envelopes };
        let applied = world.state.apply(world.state.index() + 1, &entry.encode_to_vec());
        let outcome = applied.results[0].outcomes[0].clone();
        if let (Outcome::Done { id: Some(offer) }, true) = (&outcome, text.starts_with("join")) {
            self.offers.insert(OfferId(*offer), pool);
        }
        for event in &applied.events {
            *self.seen.entry(event.kind).or_default() += 1;
            if event.kind == "agreement.made" {
                let row = world.state.agreement(AgreementId(event.subject)).unwrap();
                let pool = self.offers.get(&row.offer);
                self.agreements.extend(pool.map(|pool| (row.id, (*pool, self.fees_bp[pool]))));
            }
        }
        self.check_fees(&applied);
        self.check_balances();
        outcome
    }

    /// Checks that each payment of rent gave the right operator exactly the fee of the match.
    fn check_fees(&mut self, applied: &Applied) {
        let (mut rents, mut fees) = (BTreeMap::new(), BTreeMap::new());
        for line in applied.movements.iter().filter(|line| line.balance_change > 0) {
            match (line.cause, line.reference) {
                (Cause::PayRent, Some(Reference::Agreement(id))) => {
                    *rents.entry(id).or_insert(0) += line.balance_change;
                }
                (Cause::PoolFee, Some(Reference::Agreement(id))) => {
                    assert_eq!(fees.insert(id, (line.account, line.balance_change)), None);
                    *self.seen.entry("fee on rent").or_default() += 1;
                }
                (Cause::PoolFee, _) => *self.seen.entry("fee on a reward").or_default() += 1,
                _ => {}
            }
        }
        let expected = rents.into_iter().filter_map(|(id, rent)| {
            let (pool, fee_bp) = *self.agreements.get(&id)?;
            let fee = rent * i128::from(fee_bp) / 10_000;
            (fee > 0).then(|| (id, (self.world.account(pool), fee)))
        });
        assert_eq!(fees, expected.collect(), "entry {}", self.world.state.index());
    }

    /// Checks that no unit has appeared or vanished, and that the operators have only their fees.
    fn check_balances(&self) {
        let state = &self.world.state;
        let total: u128 = state.accounts().map(|row| row.balance.units() + row.held.units()).sum();
        assert_eq!(total, state.minted().units() - state.burned().units());
        for pool in state.pools_after("") {
            let operator = state.account(pool.operator).unwrap();
            assert_eq!((operator.balance, operator.held.units()), (pool.income.fees, 0));
        }
    }
}

#[test]
fn money_is_conserved_while_members_join_and_leave() {
    let (mut run, thousands) = (Run::new(), campaign_size(25, 100));
    for _ in 0..thousands {
        (0..1_000).for_each(|_| run.random_command());
        run.drill_and_wait();
        run.world.state.check_invariants().unwrap();
    }
    let minimums = [
        ("pool.joined", 10 * thousands),
        ("pool.left", 10 * thousands),
        ("fee on rent", 10 * thousands),
        ("fee on a reward", thousands / 5),
    ];
    for (kind, minimum) in minimums {
        assert!(run.seen.get(kind) >= Some(&minimum), "too few of {kind}: {:?}", run.seen);
    }
}

#[test]
fn the_size_of_a_pool_is_limited() {
    let mut world = language::world_of("olga: create_account ; create_pool => done ; done");
    for n in 0..=POOL_MACHINES_MAX {
        let outcome = if n < POOL_MACHINES_MAX { "done" } else { "pool_full" };
        let commands = format!("create_account ; enrol machine=m{n} ; join machine=m{n}");
        language::run_lines(&mut world, &format!("o{n}: {commands} => done ; done ; {outcome}"));
    }
    language::run_lines(&mut world, "olga: update_pool price=7 => done\ntick");
    let repriced = world.state.open_offers().filter(|row| row.price_per_hour.units() == 7);
    assert_eq!(repriced.count(), POOL_MACHINES_MAX);
}
