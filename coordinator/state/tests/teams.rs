//! Members of accounts: the decision about each command for each role, random commands against an independent
//! model of roles and budgets, and fair shares in a large organisation.
#![allow(clippy::unwrap_used, clippy::print_stderr)]

mod random_commands;

use crate::{
    common::{World, campaign_size, language},
    format::COMMANDS,
};
use matrixai_proto::v1;
use matrixai_state::Task;
use prost::Message as _;
use std::collections::{BTreeMap, BTreeSet};

/// The commands that the role `submit` may sign for its own work, and the further ones of `admin`.
const SUBMIT: &str = "submit cancel order amend cancel_order end renew array hold_job append unshare sample dispute play \
    buy allow create_volume commit_volume delete_volume delete_job renew_urls grant_keys";
const ADMIN: &str = "access revoke_access borrow rest";
/// The commands that no member may sign.
const NO_MEMBER: &str = "create_account faucet transfer enrol revoke campaign commit reveal offer withdraw task_done reduced \
    replayed opened failed propose approve take_back beat beacon online lost attest announce hold post void reprice rotate recover \
    payout begin burn fund attest_machine rows finding measure_network blocks returned part capacity room lend save fetched \
    checkpoint checked aggregator_lost delivered verified rerun compared judge evidence_space create_pool update_pool join \
    leave own ticket draw write vouch hand_over publish unlist report_storage confirm_machine recall \
    withdraw_tokens auto_withdraw report_chain sign_reserve";

#[test]
fn every_command_has_a_decision_for_each_role() {
    let mut world = language::world_of(
        "lab: create_account ; faucet amount=100MAI => done ; done
         lab: access name=read role=read budget=50MAI ; access name=submit budget=50MAI => done ; done
         lab: access name=manager role=admin budget=50MAI => done",
    );
    world.proofs.insert("example".into(), v1::Recall { id: vec![1; 20], ..Default::default() });
    let mut numbers = BTreeSet::new();
    for text in COMMANDS {
        let verb = text.split(' ').next().unwrap();
        let is_in = |list: &str| list.split(' ').any(|listed| listed == verb);
        assert!(is_in(SUBMIT) || is_in(ADMIN) || is_in(NO_MEMBER), "no decision about {verb}");
        let command = language::command_of(&world, "m1", text, text);
        let wire = v1::Command { kind: Some(command.clone()) }.encode_to_vec();
        numbers.insert(prost::encoding::decode_key(&mut &wire[..]).unwrap().0);
        // Only a job's machine commits a volume in the job's name.
        let is_machines = text.starts_with("commit_volume") && text.contains("job=");
        let roles = [("read", false), ("submit", is_in(SUBMIT)), ("manager", !is_in(NO_MEMBER))];
        for (signer, is_allowed) in
            roles.map(|(signer, is_allowed)| (signer, is_allowed && !is_machines))
        {
            let outcome = world.fork().submit_one(signer, command.clone());
            let is_refused = matches!(outcome.to_parts().1, "beyond_role" | "forbidden");
            assert_eq!(is_refused, !is_allowed, "{signer}: {text}: {outcome:?}");
        }
    }
    // Each field of the message `Command` is a command, so a new one must get an example and a decision.
    for number in 1..4_096 {
        let mut empty = Vec::new();
        prost::encoding::bytes::encode(number, &Vec::new(), &mut empty);
        let exists = v1::Command::decode(&empty[..]).unwrap().kind.is_some();
        assert_eq!(exists, numbers.contains(&number), "command {number}");
    }
}

#[test]
fn machines_are_lent_to_hundreds_of_accounts() {
    let mut world = language::world_of("lab: create_account => done");
    world.is_fast = true;
    for number in 0..300 {
        let lines = format!(
            "u{number}: create_account => done\nlab: lend to=u{number} => done\nu{number}: borrow of=lab => done"
        );
        language::run_lines(&mut world, &lines);
    }
    assert_eq!(
        world.state.loans_of(world.account("lab")).filter(|(_, row)| row.accepted).count(),
        301
    );
    world.state.check_invariants().unwrap();
}

/// Lets each machine finish one lease every 20 s, and returns the number of leases that each member has had.
fn run_machines(world: &mut World, machines: usize, rounds: usize) -> BTreeMap<String, u128> {
    let mut used = BTreeMap::<String, u128>::new();
    for machine in (0..rounds).flat_map(|_| 0..machines) {
        world.now_ms += 20_000 / machines as u64;
        let name = format!("l{machine}");
        let running = world.state.assignments(world.machine(&name)).into_iter().find_map(|owed| {
            match owed.task {
                Task::Array { job, attempt, first, end, .. } => Some((job, attempt, first, end)),
                _ => None,
            }
        });
        let (job, attempt, first, end) = running.expect("no machine is idle while jobs wait");
        *used.entry(world.state.attribution(job).unwrap().name.clone()).or_default() += 1;
        world.names.insert("owed".into(), job.0);
        language::run_lines(
            world,
            &format!(
                "{name}: blocks job=owed attempt={attempt} first={first} count={} => done",
                end - first
            ),
        );
    }
    used
}

#[test]
fn two_hundred_members_in_ten_teams_get_their_weighted_shares() {
    const MACHINES: usize = 60;
    let (team_weight, member_weight) = (|team: usize| 1 + team % 3, |member: usize| 1 + member % 2);
    let mut world =
        language::world_of("lab: create_account => done\nadmin: propose do=close => done");
    world.is_fast = true;
    let mut run = |line: String| language::run_lines(&mut world, &line);
    for machine in 0..MACHINES {
        run(format!(
            "lab: enrol machine=l{machine} => done\nn1: online machine=l{machine} => done"
        ));
    }
    let members = || (0..10).flat_map(|team| (0..20).map(move |member| (team, member)));
    for team in 0..10 {
        run(format!("admin: propose do=admit of=t{team} => done\nt{team}: create_account => done"));
        run(format!(
            "lab: lend to=t{team} weight={} => done\nt{team}: borrow of=lab => done",
            team_weight(team)
        ));
    }
    for (team, member) in members() {
        run(format!(
            "t{team}: access name=u{team}-{member} weight={} => done",
            member_weight(member)
        ));
        run(format!("u{team}-{member}: array tasks=100000000 => done"));
    }
    // The machines start last, because the first job would otherwise be the only demand for a moment.
    (0..MACHINES).for_each(|machine| run(format!("l{machine}: capacity cores=4 => done")));
    let used = run_machines(&mut world, MACHINES, campaign_size(240, 720));
    world.state.check_invariants().unwrap();
    let all: u128 = used.values().sum();
    let weights =
        (0..10).map(team_weight).sum::<usize>() * (0..20).map(member_weight).sum::<usize>();
    let deviation = |(team, member)| {
        let due = all as f64 * (team_weight(team) * member_weight(member)) as f64 / weights as f64;
        (used[&format!("u{team}-{member}")] as f64 / due - 1.0).abs()
    };
    let worst = members().map(deviation).fold(0.0, f64::max);
    eprintln!("largest deviation of a member's share: {:.1} %", worst * 100.0);
    assert!(all > 0 && worst <= 0.1, "{worst}: {used:?}");
}
