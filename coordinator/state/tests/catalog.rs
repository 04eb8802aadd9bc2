//! Tests of the catalog that need more than a scenario: the conservation of money under random
//! commands, and the limit on listings.
#![allow(clippy::unwrap_used)]

use crate::common::{
    EnvelopeOptions, World, campaign_size,
    language::{command_of, named_hash, run_lines, world_of},
};
use matrixai_proto::v1;
use matrixai_protocol::philox::Draw;
use matrixai_state::{
    Outcome, Task,
    arrays::ProverStanding,
    catalog::LISTINGS_PER_ACCOUNT_MAX,
    effect::Cause,
    ids::{AccountId, JobId},
};
use prost::Message as _;
use std::collections::{BTreeMap, BTreeSet};

const COMMANDS_PER_SEED: u32 = 2_000;
/// The number of commands after which all invariants are checked, which scans the whole state.
const CHECK_INTERVAL: u32 = 50;
/// A beacon round with the fewest shares, whose proofs take most of the test's time.
const BEAT: &str = "beat shares=1,2";
const OWNERS: [&str; 4] = ["alice", "bob", "carol", "dave"];
const MACHINES: [&str; 4] = ["m1", "m2", "m3", "m4"];

/// A market under random commands, with the royalties that each account has gained or lost.
struct RandomMarket {
    world: World,
    draw: Draw,
    royalties: BTreeMap<AccountId, i128>,
    bought: BTreeSet<(AccountId, Vec<u8>)>,
}

impl RandomMarket {
    fn new(seed: u32) -> Self {
        let mut world = world_of("genesis fee_bp=137 dispute=20 faucet_daily=1000MAI\ntick");
        for (owner, machine) in OWNERS.into_iter().zip(MACHINES) {
            run_lines(
                &mut world,
                &format!(
                    "{owner}: create_account ; faucet amount=200MAI => done ; done
                 {owner}: enrol machine={machine} => done
                 n1: online machine={machine} => done"
                ),
            );
        }
        run_lines(&mut world, "measure m1 m2 m3 m4");
        for machine in MACHINES {
            let features = "containers=none streams=yes inference=yes verified_programs=yes";
            run_lines(
                &mut world,
                &format!("{machine}: capacity programs=renters {features} => done"),
            );
        }
        run_lines(&mut world, "alice: create_pool pool=lab price=1MAI fee=333 => done");
        let draw = Draw::new(&named_hash("royalties"), seed);
        Self { world, draw, royalties: BTreeMap::new(), bought: BTreeSet::new() }
    }

    fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.draw.below(items.len() as u64) as usize]
    }

    /// Returns a random signer and command.
    fn command(&mut self) -> (&'static str, String) {
        let (who, version) = (self.pick(&[0, 1, 2, 3]), self.draw.below(3));
        let (owner, machine, seller) = (OWNERS[who], MACHINES[who], self.pick(&OWNERS));
        let (price, tokens) = (self.draw.below(50_000_000), self.draw.below(5_000));
        let hosts = self.pick(&["hosts=m1,m2,m3,m4", "hosts=m2,m3,m4", "where=pool==\"lab\""]);
        let options =
            self.pick(&["", "grace=5", "rent=3 total=13MAI", "rent=3 total=13MAI grace=5"]);
        let job =
            format!("array vault=v bundle=b alone=1 within=60 tasks={} {options}", 1 + tokens % 5);
        let publish =
            |name, kind| format!("publish name={name}{version} kind={kind} price={price}");
        let line = match self.draw.below(44) {
            0 => publish("file", "data"),
            1 => format!("{} {hosts}", publish("model", "model")),
            2 => format!("{} {hosts}", publish("app", "application")),
            3 => format!("{} {hosts} applications=bob/app0", publish("data", "data")),
            4 => format!("unlist name={}2", self.pick(&["file", "model", "app", "data"])),
            5 | 6 => format!("buy listing={seller}/file{version}"),
            7 | 8 => {
                format!("{job} model=inference listings={seller}/model{version} tokens={tokens}")
            }
            9 => format!("{job} model=wasm verify=50000 listings={seller}/app{version}"),
            10 => format!("{job} model=wasm verify=50000 listings=bob/app0,{seller}/data{version}"),
            11 => format!("offer machine={machine}"),
            12 if who < 2 => {
                format!("{} pool=lab machine={machine}", self.pick(&["join", "leave"]))
            }
            13 | 14 => {
                let recent = self.world.state.newest_job_ids().nth(version as usize);
                self.world.names.extend(recent.map(|job| ("j".to_owned(), job.0)));
                "cancel job=j".to_owned()
            }
            17 => format!(
                "array vault=v bundle=b alone=1 within=60 tasks=1 {options} model=serving listings={seller}/model{version}"
            ),
            18..21 => {
                let (state, account) = (&self.world.state, self.world.account(owner));
                let own = state.newest_job_ids().find(|job| state.owner_of(*job) == Some(account));
                self.world.names.extend(own.map(|job| ("j".to_owned(), job.0)));
                format!("allow job=j tokens={tokens} meter=m{}", version / 2)
            }
            15..17 => return ("n1", BEAT.to_owned()),
            _ => return self.report(machine, tokens / 3),
        };
        (owner, line)
    }

    /// Returns a machine's report on one of its assignments, which is sometimes false.
    fn report(&mut self, machine: &'static str, tokens: u64) -> (&'static str, String) {
        let (state, is_false) = (&self.world.state, self.draw.below(12) == 0);
        let tasks = state.assignments(self.world.machine(machine)).into_iter();
        let report = tasks.rev().find_map(|owed| {
            Some(match owed.task {
                Task::Begin { agreement } => (agreement.0, "begin agreement=j".to_owned()),
                Task::Array { job, .. } => {
                    let forged = u8::from(is_false);
                    (
                        job.0,
                        format!(
                            "blocks job=j count=1 records=r fuel=9 tokens={tokens} forged={forged}"
                        ),
                    )
                }
                Task::CheckAnswer { job, .. } => (job.0, "verified job=j".to_owned()),
                Task::Rerun { task, .. } => {
                    let Task::Array { job, .. } = *task else { return None };
                    (job.0, "rerun job=j".to_owned())
                }
                _ => return None,
            })
        });
        let (signer, (subject, line)) = match (report, state.comparisons().next()) {
            (Some(report), _) => (machine, report),
            (None, Some(due)) => (
                ["n1", "n2"][self.draw.below(2) as usize],
                (due.job.0, "compared job=j".to_owned()),
            ),
            (None, None) => return ("n1", format!("online machine={machine}")),
        };
        self.world.names.insert("j".to_owned(), subject);
        (signer, line)
    }

    /// Applies one command to a single replica, and checks that it conserves money.
    fn apply(&mut self, signer: &str, line: &str) {
        let world = &mut self.world;
        world.now_ms += 200;
        let command = command_of(world, signer, line, line);
        let envelopes =
            vec![world.envelope(signer, vec![command.clone()], &EnvelopeOptions::default())];
        let entry = v1::LogEntry {
            now_ms: world.now_ms,
            rules_version: matrixai_state::rules::NEWEST,
            envelopes,
        };
        let applied = world.state.apply(world.state.index() + 1, &entry.encode_to_vec());
        if let v1::command::Kind::BuyListing(buy) = command
            && applied.results[0].outcomes[0] == Outcome::DONE
        {
            self.bought.insert((world.account(signer), buy.listing));
        }
        for movement in applied.movements.iter().filter(|of| of.cause == Cause::Royalty) {
            *self.royalties.entry(movement.account).or_default() +=
                movement.balance_change + movement.held_change;
        }
        let state = &world.state;
        let money: u128 = state.accounts().map(|row| row.balance.units() + row.held.units()).sum();
        assert_eq!(money, state.minted().units() - state.burned().units(), "{line}");
    }

    /// Asserts that every job is settled, and that the statements show exactly the royalties that
    /// the prices give.
    fn assert_paid_exactly(&mut self) {
        let state = &self.world.state;
        let mut undo = |buyer, seller, amount: u128| {
            *self.royalties.entry(buyer).or_default() += amount as i128;
            *self.royalties.entry(seller).or_default() -= amount as i128;
        };
        for (buyer, id) in &self.bought {
            let row = state.catalog_entries().find(|row| row.id.0[..] == *id).unwrap();
            undo(*buyer, row.owner, row.terms.price.units());
        }
        for job in state.newest_job_ids() {
            assert!(!state.hold(job).unwrap().open, "job {job} still reserves royalties");
            for row in state.listings_of(job) {
                let per = if row.terms.name.starts_with("model") { 1_000_000 } else { 1 };
                let amount =
                    (row.terms.price.units() * u128::from(state.billed_units(job))).div_ceil(per);
                undo(state.owner_of(job).unwrap(), row.owner, amount);
            }
        }
        assert!(self.royalties.values().all(|left| *left == 0), "{:?}", self.royalties);
    }
}

#[test]
fn royalties_conserve_money_over_random_commands() {
    let seeds = campaign_size(10, 50);
    let (mut purchases, mut paid, mut shared, mut rejected, mut served) = (0, 0, 0, 0, 0);
    for seed in 0..seeds {
        let mut market = RandomMarket::new(u32::try_from(seed).unwrap());
        for number in 1..=COMMANDS_PER_SEED {
            let (signer, line) = market.command();
            market.apply(signer, &line);
            if number.is_multiple_of(CHECK_INTERVAL) {
                assert_eq!(
                    market.world.state.check_invariants(),
                    Ok(()),
                    "seed {seed}, command {number}"
                );
            }
        }
        for _ in 0..20 {
            market.world.now_ms += 600_000;
            let (signer, line) = market.report("m1", 0);
            market.apply(signer, &line);
            market.apply("n1", BEAT);
        }
        market.assert_paid_exactly();
        let state = &market.world.state;
        assert_eq!(state.check_invariants(), Ok(()), "seed {seed}");
        let billed: Vec<JobId> =
            state.newest_job_ids().filter(|job| state.billed_units(*job) > 0).collect();
        purchases += market.bought.len();
        paid += billed.len();
        served += billed.iter().filter(|job| state.meter(**job).is_some()).count();
        shared += billed.iter().filter(|job| state.listings_of(**job).count() > 1).count();
        let provers = state.newest_job_ids().flat_map(|job| state.provers(job));
        rejected += provers.filter(|(_, standing)| *standing == ProverStanding::Rejected).count();
    }
    // The commands must reach every kind of payment, or the test would prove nothing.
    let reached = [purchases, paid, shared, rejected, served];
    assert!(
        purchases.min(paid) > 10 * seeds && shared.min(served) > seeds && rejected > 0,
        "{reached:?}"
    );
}

#[test]
fn the_listings_of_an_account_are_limited() {
    let mut world = world_of("alice: create_account => done");
    let publish = |number| command_of(&world, "alice", &format!("publish name=a{number}"), "limit");
    let commands: Vec<_> = (1..LISTINGS_PER_ACCOUNT_MAX).map(publish).collect();
    commands.chunks(100).for_each(|some| drop(world.submit("alice", some.to_vec())));
    run_lines(&mut world, "alice: publish ; unlist ; publish name=b => done ; done ; bad_listing");
}
