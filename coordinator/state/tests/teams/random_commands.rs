//! Random commands of members, checked against a model that knows only the grants and the statements.
//!
//! Each team has one first member, which may add others. The team's free balance therefore shows what that
//! member's budget has paid for, whichever command or timer has spent it.

use crate::common::{World, campaign_size, language};
use matrixai_protocol::{calendar::day_of, sha256};
use matrixai_state::{Outcome, money::MAI};
use std::collections::BTreeMap;

const TEAMS: usize = 8;
/// The number of a team's newest jobs that may stay open. Recurring ones would otherwise pile up.
const JOBS_KEPT: usize = 20;
const ROLES: [&str; 3] = ["read", "submit", "admin"];
/// The daily budget of each team's first member, in MAI.
const BUDGET: u128 = 30;
const FUNDS: u128 = 100_000 * MAI;
/// The owner of each machine. Half of the teams may not pay the last one, whose machine is the cheapest.
const OWNERS: [&str; 5] = ["alice", "bob", "carol", "dave", "thief"];

/// Templates of commands, with the weakest role that may sign each. 3 is the account's own key. `JOB`, `ORDER` and
/// `RENTAL` stand for recent ones of the team, and `N` for a random number from 1 to 8.
const TEMPLATES: [(usize, &str); 27] = [
    (1, "order price=NMAI total=NMAI duration=1800"),
    (1, "order price=NMAI total=20MAI machines=2 least=1 duration=600 lasts=+30h"),
    (1, "order price=2MAI total=NMAI where=cores>=99 lasts=+30h"),
    (1, "amend order=ORDER price=NMAI total=1NMAI"),
    (1, "cancel_order order=ORDER"),
    (1, "renew agreement=RENTAL for=N000"),
    (1, "end agreement=RENTAL"),
    (1, "array tasks=N rent=1 total=NMAI"),
    (1, "array tasks=1 rent=1 total=4MAI every=0_*/N_*_*_*"),
    (1, "submit machines=2 total=NMAI"),
    (1, "cancel job=JOB"),
    (1, "cancel job=JOB"),
    (1, "hold_job job=JOB"),
    (1, "release_job job=JOB"),
    (1, "buy listing=alice/dataN"),
    (1, "buy listing=thief/dataN"),
    (2, "access"),
    (2, "revoke_access"),
    (3, "transfer to=thief amount=NMAI"),
    (3, "hold to=thief amount=NMAI"),
    (3, "burn amount=NMAI"),
    (3, "fund amount=NMAI"),
    (3, "payout to=thief"),
    (3, "rotate new=stolen"),
    (3, "enrol machine=m9"),
    (3, "publish name=own"),
    (3, "campaign reward=NMAI"),
];

#[derive(Debug, Clone)]
struct Member {
    name: String,
    role: usize,
    budget: u128,
    expires_ms: u64,
    sponsor: Option<usize>,
    is_revoked: bool,
}

#[derive(Debug, Default)]
struct Team {
    members: Vec<Member>,
    /// The creator of each job and order.
    created: BTreeMap<[u8; 20], usize>,
    jobs: Vec<[u8; 20]>,
    orders: Vec<[u8; 20]>,
    /// The free balance at the start of the day, plus the refunds of earlier days, is at least this.
    morning_balance: u128,
}

impl Team {
    fn is_revoked(&self, member: usize) -> bool {
        self.members[member].is_revoked
            || self.members[member].sponsor.is_some_and(|of| self.is_revoked(of))
    }
}

struct Run {
    world: World,
    teams: Vec<Team>,
    draws: u64,
    first_day: u32,
    day: u32,
    outcomes: BTreeMap<&'static str, usize>,
}

impl Run {
    fn below(&mut self, bound: usize) -> usize {
        self.draws += 1;
        u32::from_le_bytes(sha256(&[&self.draws.to_le_bytes()])[..4].try_into().unwrap()) as usize
            % bound
    }

    fn recent<T: Copy + Default>(&mut self, all: &[T]) -> T {
        all.iter().rev().nth(self.below(6)).copied().unwrap_or_default()
    }

    fn submit(&mut self, signer: &str, text: &str) -> Outcome {
        let command = language::command_of(&self.world, signer, text, text);
        let outcome = self.world.submit_one(signer, command);
        self.check_money();
        outcome
    }

    /// Checks the last entry's movements against the budgets and the sellers.
    fn check_money(&mut self) {
        let (world, day) = (&self.world, day_of(self.world.state.now_ms()));
        for (number, team) in self.teams.iter_mut().enumerate() {
            let id = world.account(&format!("team{number}"));
            let (row, movements) = (world.state.account(id).unwrap(), || {
                world.last.movements.iter().filter(|of| of.account == id)
            });
            if day != self.day {
                team.morning_balance = row
                    .balance
                    .units()
                    .wrapping_add_signed(-movements().map(|of| of.balance_change).sum::<i128>());
            }
            assert!(
                row.balance.units() + BUDGET * MAI >= team.morning_balance,
                "team {number} exceeds today's budget"
            );
            let days = u128::from(day - self.first_day + 1);
            assert!(
                row.balance.units() + days * BUDGET * MAI >= FUNDS,
                "team {number} exceeds all its budgets"
            );
            let pays_thief = movements().any(|of| of.counterparty == Some(world.account("thief")));
            assert!(
                !(pays_thief && number % 2 == 0),
                "team {number} pays a seller that it may not"
            );
        }
        self.day = day;
    }

    fn members_command(&mut self) {
        let (number, template) = (self.below(TEAMS), self.below(TEMPLATES.len()));
        let ((needed, template), count) = (TEMPLATES[template], self.teams[number].members.len());
        let pick = |run: &mut Self| {
            if run.below(3) == 0 { 0 } else { count - 1 - run.below(count.min(5)) }
        };
        let (signer, other) = (pick(self), pick(self).max(1));
        let (member, account) = (
            self.teams[number].members[signer].clone(),
            self.world.account(&format!("team{number}")),
        );
        let agreements = self
            .world
            .state
            .machines()
            .filter_map(|row| self.world.state.agreement(row.agreement?));
        let rentals = Vec::from_iter(agreements.filter(|of| of.buyer == account).map(|of| of.id.0));
        let (job, order) = (
            self.recent(&self.teams[number].jobs.clone()),
            self.recent(&self.teams[number].orders.clone()),
        );
        let rental = rentals.first().copied().unwrap_or_default();
        self.world.names.extend([
            ("job".into(), job),
            ("order".into(), order),
            ("rental".into(), rental),
        ]);
        let hours = 1 + self.below(20) as u64;
        let new = Member {
            name: format!("u{number}-{count}"),
            role: [0, 1, 1, 2][self.below(4)],
            budget: self.below(40) as u128,
            expires_ms: self.world.now_ms + hours * 3_600_000,
            sponsor: Some(signer),
            is_revoked: false,
        };
        let text = match template {
            "access" => format!(
                "access name={} role={} budget={}MAI lasts=+{hours}h",
                new.name, ROLES[new.role], new.budget
            ),
            "revoke_access" => format!("revoke_access name=u{number}-{other}"),
            _ => template
                .replace("JOB", "job")
                .replace("ORDER", "order")
                .replace("RENTAL", "rental")
                .replace('N', &(1 + self.below(8)).to_string()),
        };
        // Timers fire first, so that the next entry's movements are the command's own.
        self.world.tick();
        self.check_money();
        let outcome = self.submit(&member.name, &text);
        *self.outcomes.entry(outcome.to_parts().1).or_default() += 1;
        let debits = self
            .world
            .last
            .movements
            .iter()
            .filter(|of| of.account == account)
            .map(|of| -of.balance_change);
        let (debit, team) = (debits.sum::<i128>(), &mut self.teams[number]);
        assert!(
            debit <= (member.budget * MAI) as i128,
            "{member:?} has reserved {debit} with {text}"
        );
        let Outcome::Done { id } = outcome else { return };
        let is_valid = !team.is_revoked(signer) && self.world.now_ms < member.expires_ms;
        assert!(is_valid && member.role >= needed, "{member:?} has done {text}");
        let subject =
            [("JOB", job), ("ORDER", order)].into_iter().find(|(word, _)| template.contains(word));
        let is_own = subject.is_none_or(|(_, id)| team.created[&id] == signer);
        assert!(is_own || member.role == 2, "{member:?} has done {text} to another member's work");
        match (template.split(' ').next().unwrap(), id) {
            ("access", _) => {
                assert!(
                    new.budget <= member.budget && new.expires_ms <= member.expires_ms,
                    "{member:?} has granted {new:?}"
                );
                team.members.push(new);
            }
            ("revoke_access", _) => team.members[other].is_revoked = true,
            (verb @ ("order" | "array" | "submit"), Some(id)) => {
                team.created.insert(id, signer);
                if verb == "order" { &mut team.orders } else { &mut team.jobs }.push(id);
            }
            _ => {}
        }
    }

    fn cancel_old_jobs(&mut self) {
        for number in 0..TEAMS {
            let team = &mut self.teams[number];
            team.orders.drain(..team.orders.len().saturating_sub(JOBS_KEPT));
            if team.jobs.len() > JOBS_KEPT {
                self.world.names.insert("job".into(), team.jobs.remove(0));
                self.submit(&format!("team{number}"), "cancel job=job");
            }
        }
    }

    /// Lets a machine be offered, start its rental, or fail so that it is replaced.
    fn sellers_step(&mut self) {
        let number = 1 + self.below(OWNERS.len());
        let (machine, owner) = (format!("m{number}"), OWNERS[number - 1]);
        if self.below(10) == 0 {
            self.submit("n1", &format!("lost machine={machine}"));
            return;
        }
        self.submit("n1", &format!("online machine={machine}"));
        self.submit(
            owner,
            &format!("offer machine={machine} price={}", if number <= 4 { "1MAI" } else { "1000" }),
        );
        if let Some(agreement) =
            self.world.state.machine(self.world.machine(&machine)).unwrap().agreement
        {
            self.world.names.insert("rental".into(), agreement.0);
            self.submit(&machine, "begin agreement=rental");
        }
    }
}

#[test]
fn random_commands_stay_within_roles_and_budgets() {
    let mut world =
        language::world_of("genesis faucet_daily=100000MAI faucet_total=1000000MAI\ntick");
    let mut run = |line: String| language::run_lines(&mut world, &line);
    for (number, owner) in (1..).zip(OWNERS) {
        run(format!("{owner}: create_account => done"));
        run(format!(
            "{owner}: enrol machine=m{number} => done\nn1: online machine=m{number} => done"
        ));
        run(format!("m{number}: capacity cores=4 => done"));
    }
    run("measure m1 m2 m3 m4 m5".to_owned());
    (1..=8).for_each(|n| {
        run(format!(
            "alice: publish name=data{n} price={n}MAI => done\nthief: publish name=data{n} => done"
        ))
    });
    let mut teams = Vec::new();
    for number in 0..TEAMS {
        let (role, sellers) = (
            if number < 2 { 1 } else { 2 },
            if number % 2 == 0 { "alice,bob,carol,dave" } else { "" },
        );
        run(format!("team{number}: create_account ; faucet amount={FUNDS} => done ; done"));
        run(format!(
            "team{number}: access name=u{number}-0 role={} budget={BUDGET}MAI sellers={sellers} => done",
            ROLES[role]
        ));
        let first = Member {
            name: format!("u{number}-0"),
            role,
            budget: BUDGET,
            expires_ms: u64::MAX,
            sponsor: None,
            is_revoked: false,
        };
        teams.push(Team { members: vec![first], morning_balance: FUNDS, ..Team::default() });
    }
    world.is_fast = true;
    let day = day_of(world.now_ms);
    let mut run = Run { world, teams, draws: 0, first_day: day, day, outcomes: BTreeMap::new() };
    let commands = campaign_size(10_000, 100_000);
    for command in 1..=commands {
        run.world.now_ms += run.below(60_000) as u64;
        run.members_command();
        if command % 4 == 0 {
            run.sellers_step();
        }
        run.cancel_old_jobs();
        if command % 5_000 == 0 {
            run.world.state.check_invariants().unwrap();
        }
    }
    run.world.check_usage();
    eprintln!("outcomes of {commands} commands: {:?}", run.outcomes);
    for name in
        ["done", "over_budget", "beyond_role", "key_revoked", "key_expired", "seller_not_allowed"]
    {
        assert!(
            run.outcomes.get(name).is_some_and(|count| *count >= commands / 1_000),
            "{name} is too rare: {:?}",
            run.outcomes
        );
    }
}
