//! The interpreter for `scenarios/*.txt`, in which each line gives a signer, its commands and their
//! expected outcomes.
//!
//! ```text
//! # prose
//! genesis fee_bp=100 faucet_daily=100MAI          # optional first line
//! at +5s                                          # advances the clock; also ms, m, h
//! alice: transfer to=bob amount=5MAI => done
//! alice: offer machine=m1 price=1MAI => done as o1
//! alice [id=7 expires=-1s]: faucet amount=1 ; faucet amount=0 => done ; zero_amount
//! alice [beat=1]: faucet amount=1 => done         # in the same entry, after a beacon round
//! majority: compared job=j => done                # each of a majority of the coordinators signs
//! wait 10m                                        # advances the clock, with an entry every 30 s
//! beats 3                                         # three beacon rounds, one per second
//! tick                                            # an entry without envelopes
//! repeat 3 alice: transfer to=bob amount=1 => done
//! measure m1 m2                                   # drills until both have a speed; needs `admin`
//! measure_gpus m1 m2                              # the same for igemm, as fast as a few GPUs
//! unit u 0                                        # names the newest unit (1: the one before it)
//! agreement a 0                                   # names and starts the newest agreement
//! agreement a 1                                   # the next one, by time and then price
//! agreement a 0 unstarted                         # names it without starting it
//! submission s x                                  # names the last run of schedule x
//! answer m1                                       # honestly does the machine's assignments once
//! answer_rows m1                                  # passes one row challenge
//! see account alice balance=95MAI held=0
//! see where j=records o1=state                    # where jobs, offers and agreements are
//! proof p job=j                                   # saves a `Recall` for `recall proof=p`
//! events offer.made                               # kinds of the last entry's events, in order
//! ```

mod access;
mod admin;
mod arrays;
mod assertions;
mod beacon;
mod blocks;
mod catalog;
mod commands;
pub mod disputes;
mod market;
mod pools;
mod records;
mod reruns;
mod reserve;
pub mod steps;
mod storage;
pub mod verification;
mod words;

use super::{EnvelopeOptions, TestGenesis, World, key};
pub use commands::command_of;
use matrixai_protocol::{drilling::Kernel, sha256};
use matrixai_state::{Outcome, Refusal, Task};
use std::collections::BTreeSet;
use words::expand_amount;

/// The interval between the entries of a `wait` line, in ms. The clocks of disputes count no long gaps.
const WAIT_STEP_MS: u64 = 30_000;

/// Runs a scenario, and panics with the line number at the first unexpected result.
pub fn run(name: &str, text: &str) {
    play(name, text, |_| {}).finish();
}

/// Runs a scenario in which everything retires at once, and returns the number of its records.
pub fn run_retiring(name: &str, text: &str) -> usize {
    let world = play(name, text, World::retire_at_once);
    world.finish();
    world.records.all.len()
}

/// Runs a test scenario and returns the resulting test harness, which holds the state.
pub fn world_of(text: &str) -> World {
    play("", text, |_| {})
}

/// Runs further scenario lines in an existing test harness.
pub fn run_lines(world: &mut World, text: &str) {
    text.lines().for_each(|line| step(world, line.trim(), line));
}

/// Runs a scenario's lines after `prepare` has changed the new world.
fn play(name: &str, text: &str, prepare: fn(&mut World)) -> World {
    let mut founding = TestGenesis::default();
    let mut world: Option<World> = None;
    for (number, line) in text.lines().enumerate() {
        let line = line.split(" #").next().unwrap().trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let place = format!("{name}:{}: {line}", number + 1);
        if let Some(rest) = line.strip_prefix("genesis ") {
            assert!(world.is_none(), "{place}: genesis comes first");
            founding = genesis(&Args::new(rest, &place));
            continue;
        }
        let create = || {
            let mut world = World::new(&founding);
            prepare(&mut world);
            world
        };
        step(world.get_or_insert_with(create), line, &place);
    }
    world.expect("a scenario does something")
}

/// The genesis and log entries that a scenario produced.
pub struct Log {
    pub founding: Vec<u8>,
    pub entries: Vec<(u64, Vec<u8>)>,
}

/// Runs a scenario and returns its log.
pub fn log_of(name: &str, text: &str) -> Log {
    let world = play(name, text, |_| {});
    Log { founding: world.genesis, entries: world.log }
}

fn genesis(args: &Args<'_>) -> TestGenesis {
    let default = TestGenesis::default();
    let plain = TestGenesis {
        nodes: args.number("nodes", default.nodes),
        test_network: args.number("test", 1) == 1,
        faucet_daily: args.amount("faucet_daily", default.faucet_daily),
        faucet_total: args.amount("faucet_total", default.faucet_total),
        fee_bp: args.number("fee_bp", default.fee_bp.into()) as u32,
        epoch_beats: args.number("epoch_beats", default.epoch_beats.into()) as u32,
        admins: args.number("admins", default.admins),
        admin_threshold: args.number("threshold", default.admin_threshold.into()) as u32,
        limits: admin::limits(args),
        minimum_balance: args.amount("minimum", default.minimum_balance),
        economy: admin::economy(args),
        power: args.get("power").map(|_| admin::power(args)),
        on_disagreement: args.get("on_disagreement").unwrap_or_default().to_owned(),
        measures: args.get("measures").is_some(),
        stake: args.amount("stake", default.stake),
        backing: None,
    };
    reserve::genesis(plain, args)
}

fn step(world: &mut World, line: &str, place: &str) {
    if let Some(rest) = line.strip_prefix("repeat ") {
        let (count, line) = rest.split_once(' ').unwrap();
        (0..count.parse().unwrap()).for_each(|_| step(world, line, place));
    } else if let Some(machines) = line.strip_prefix("measure ") {
        measure(world, &machines.split_whitespace().collect::<Vec<_>>(), place);
    } else if let Some(machines) = line.strip_prefix("measure_gpus ") {
        drill(
            world,
            Kernel::Igemm,
            "8192,8192,8192,1,0,0,0,0",
            &machines.split_whitespace().collect::<Vec<_>>(),
            place,
        );
    } else if let Some(name) = line.strip_prefix("unit ") {
        let (name, back) = name.split_once(' ').unwrap_or((name, "0"));
        let unit = world.state.newest_units().nth(back.parse().unwrap());
        let id = unit.unwrap_or_else(|| panic!("{place}: no unit")).id;
        world.names.insert(name.to_owned(), id.0);
    } else if let Some(name) = line.strip_prefix("agreement ") {
        let (name, rest) = name.split_once(' ').unwrap_or((name, "0"));
        let (back, begun) =
            rest.strip_suffix(" unstarted").map_or((rest, true), |back| (back, false));
        market::name_agreement(world, name, back.parse().unwrap());
        if begun {
            market::begin(world, name, place);
        }
    } else if let Some(rest) = line.strip_prefix("submission ") {
        let (name, of) = rest.split_once(' ').unwrap();
        let last = world.state.schedule(world.job(of)).and_then(|schedule| schedule.last);
        world.names.insert(
            name.to_owned(),
            last.unwrap_or_else(|| panic!("{place}: none was submitted")).0,
        );
    } else if let Some(machine) = line.strip_prefix("answer ") {
        for (text, outcome) in answer(world, machine) {
            assert_eq!(outcome, Outcome::DONE, "{place}: {text}");
        }
    } else if let Some(machine) = line.strip_prefix("answer_rows ") {
        let unit =
            world.state.assignments(world.machine(machine)).into_iter().find_map(|owed| match owed
                .task
            {
                Task::ShowRows { unit, .. } => Some(unit),
                _ => None,
            });
        world
            .names
            .insert("owed".into(), unit.unwrap_or_else(|| panic!("{place}: no rows are owed")).0);
        run_command_line(world, &format!("{machine}: rows unit=owed => done"), place);
        for node in 1..=world.state.majority() {
            run_command_line(world, &format!("n{node}: finding unit=owed shown=1 => done"), place);
        }
    } else if let Some(time) = line.strip_prefix("at ") {
        world.now_ms = world.now_ms.checked_add_signed(duration_ms(time)).unwrap();
    } else if let Some(time) = line.strip_prefix("wait ") {
        let end_ms = world.now_ms.checked_add_signed(duration_ms(time)).unwrap();
        while world.now_ms < end_ms {
            world.now_ms = end_ms.min(world.now_ms + WAIT_STEP_MS);
            world.tick();
        }
    } else if let Some(rest) = line.strip_prefix("dispute ") {
        disputes::bind(world, rest, place);
    } else if let Some(rest) = line.strip_prefix("game ") {
        disputes::game(world, rest, place);
    } else if line == "tick" {
        world.tick();
    } else if let Some(count) = line.strip_prefix("beats ") {
        (0..count.parse().unwrap()).for_each(|_| world.beat());
    } else if let Some(rest) = line.strip_prefix("proof ") {
        records::save_proof(world, rest, place);
    } else if let Some(rest) = line.strip_prefix("see where ") {
        records::see_places(world, rest, place);
    } else if let Some(rest) = line.strip_prefix("see ") {
        world.with_records(|world| assertions::see(world, rest, place));
    } else if let Some(kinds) = line.strip_prefix("events") {
        let seen: Vec<&str> = world.last.events.iter().map(|event| event.kind).collect();
        assert_eq!(seen, kinds.split_whitespace().collect::<Vec<_>>(), "{place}");
    } else if let Some(rest) = line.strip_prefix("movements") {
        assertions::movements(world, rest, place);
    } else if !reserve::step(world, line, place) {
        run_command_line(world, line, place);
    }
}

/// Publishes benchmark work units as the administrator and has the machines compute them until each
/// has a reliable speed.
pub fn measure(world: &mut World, machines: &[&str], place: &str) {
    drill(world, Kernel::Fgemm, "64,64,64,64,0,0,0,0", machines, place);
}

fn drill(world: &mut World, kernel: Kernel, params: &str, machines: &[&str], place: &str) {
    let text =
        format!("campaign kernel={kernel} params={params} units=5 redundancy={}", machines.len());
    if world.state.is_backed() {
        step(world, &format!("admins: propose do={text} => done"), place);
    } else {
        let campaign = command_of(world, "admin", &text, place);
        assert!(matches!(world.submit_one("admin", campaign), Outcome::Done { .. }), "{place}");
    }
    let measured = |world: &World, name: &&str| {
        let row = world.state.power(world.machine(name));
        row.and_then(|row| row.speeds.get(&kernel)).is_some_and(|speed| !speed.provisional())
    };
    for _ in 0..100 {
        if machines.iter().all(|name| measured(world, name)) {
            return;
        }
        world.beat();
        // In the first pass, the machines commit to their benchmark results. In the second, they
        // reveal them and commit to the next work unit.
        for _ in 0..2 {
            world.now_ms += 100;
            machines.iter().for_each(|name| drop(answer(world, name)));
        }
    }
    panic!("{place}: not measured within 100 beats");
}

/// Completes a machine's assignments as an honest worker would, with placeholder hashes as results.
/// Returns each command with its outcome.
pub fn answer(world: &mut World, name: &str) -> Vec<(String, Outcome)> {
    let mut submitted = Vec::new();
    for assignment in world.state.assignments(world.machine(name)) {
        // A lease that an earlier report has just completed has no chunks left to return to the
        // scheduler, and a conviction ends the prover's other checks.
        let still_owed = || {
            world
                .state
                .assignments(world.machine(name))
                .iter()
                .any(|owed| owed.key == assignment.key)
        };
        let may_have_ended = matches!(
            assignment.task,
            Task::ReturnBlocks { .. }
                | Task::Block(_)
                | Task::CheckAnswer { .. }
                | Task::Rerun { .. }
                | Task::Dispute { .. }
        );
        if may_have_ended && !still_owed() {
            continue;
        }
        let place = assignment.key.as_str();
        let texts = match &assignment.task {
            Task::Drill { unit, attempt, .. } => {
                world.names.insert("owed".into(), unit.0);
                vec![format!("commit unit=owed attempt={attempt}")]
            }
            Task::Reveal { unit } => {
                world.names.insert("owed".into(), unit.0);
                vec!["reveal unit=owed".to_owned()]
            }
            Task::ShowRows { unit, .. } => {
                world.names.insert("owed".into(), unit.0);
                vec!["rows unit=owed".to_owned()]
            }
            Task::Train { context, round, attempt, virtual_workers, .. } => {
                world.names.insert("owed".into(), context.job.0);
                let done =
                    |v: &u32| format!("task_done job=owed round={round} v={v} attempt={attempt}");
                virtual_workers.iter().map(done).collect()
            }
            Task::Reduce { context, round, .. } => {
                world.names.insert("owed".into(), context.job.0);
                vec![format!("reduced job=owed round={round} weights=w{round}")]
            }
            Task::Replay { context, segment, attempt, remake, .. } => {
                world.names.insert("owed".into(), context.job.0);
                let models: Vec<String> = remake.iter().map(|of| of.round.to_string()).collect();
                let models = if models.is_empty() {
                    String::new()
                } else {
                    format!(" models={}", models.join(","))
                };
                vec![format!("replayed job=owed segment={segment} attempt={attempt}{models}")]
            }
            Task::Block(task) => blocks::answer(world, name, task),
            Task::Member(task) => steps::answer(world, task),
            Task::Show { .. } => Vec::new(),
            Task::Dispute { dispute, .. } => {
                world.names.insert("owed".into(), dispute.0);
                vec!["play dispute=owed".to_owned()]
            }
            Task::Rerun { check, task, .. } => {
                let Task::Array { job, .. } = **task else { panic!("a rerun has no array task") };
                world.names.insert("owed".into(), job.0);
                vec![format!("rerun job=owed check={check}")]
            }
            Task::CheckAnswer { job, check, .. } => {
                world.names.insert("owed".into(), job.0);
                vec![format!("verified job=owed check={check}")]
            }
            Task::Open { job, segment, .. } => {
                world.names.insert("owed".into(), job.0);
                vec![format!("opened job=owed segment={segment}")]
            }
            Task::Array { job, attempt, first, end, reported, .. } => {
                world.names.insert("owed".into(), job.0);
                let starts =
                    [*first].into_iter().chain(reported.iter().map(|(at, count)| at + count));
                let ends = reported.iter().map(|(at, _)| *at).chain([*end]);
                let left = starts.zip(ends).filter(|(first, end)| first < end);
                let report = |(first, end): (u32, u32)| {
                    format!("blocks job=owed attempt={attempt} first={first} count={}", end - first)
                };
                left.map(report).collect()
            }
            Task::ReturnBlocks { job, attempt, from, .. } => {
                world.names.insert("owed".into(), job.0);
                vec![format!("returned job=owed attempt={attempt} end={from}")]
            }
            Task::Begin { agreement } => {
                world.names.insert("owed".into(), agreement.0);
                vec!["begin agreement=owed".to_owned()]
            }
        };
        for text in texts {
            let kind = command_of(world, name, &text, place);
            let outcome = world.submit_one(name, kind);
            submitted.push((text, outcome));
        }
    }
    submitted
}

/// Runs a line of the form `signer [options]: command ; command => outcome ; outcome`.
fn run_command_line(world: &mut World, line: &str, place: &str) {
    if let Some(rest) = line.strip_prefix("majority: ") {
        for node in 1..=world.state.majority() {
            run_command_line(world, &format!("n{node}: {rest}"), place);
        }
        return;
    }
    let (request, wanted) = line
        .split_once("=>")
        .unwrap_or_else(|| panic!("{place}: the expected outcome after => is missing"));
    let (who, commands) = request
        .split_once(": ")
        .unwrap_or_else(|| panic!("{place}: the signer before : is missing"));
    let (signer, options) = match who.split_once('[') {
        Some((signer, options)) => (
            signer.trim(),
            envelope_options(world, &Args::new(options.trim_end_matches(']'), place)),
        ),
        None => (who.trim(), EnvelopeOptions::default()),
    };
    let kinds = world.with_records(|world| {
        commands
            .split(" ; ")
            .map(|command| command_of(world, signer, command.trim(), place))
            .map(|command| reserve::with_consent(world, signer, command))
            .collect()
    });
    let result = world.submit_with_options(signer, kinds, &options);
    let wanted: Vec<&str> = wanted.split(" ; ").map(str::trim).collect();
    let names: Vec<&str> = result.outcomes.iter().map(|outcome| outcome.to_parts().1).collect();
    let outcomes: Vec<&str> =
        wanted.iter().map(|want| want.split(" as ").next().unwrap().trim()).collect();
    // No command recalls an offer or an agreement, so one that has retired is unknown.
    let retired = [("offer_closed", "unknown_offer"), ("agreement_closed", "unknown_agreement")];
    let is_expected =
        |pair: (&str, &str)| pair.0 == pair.1 || world.retires_at_once && retired.contains(&pair);
    let are_expected = outcomes.iter().copied().zip(names.iter().copied()).all(is_expected);
    assert!(are_expected && names.len() == outcomes.len(), "{place}: {:?}", result.outcomes);
    for (want, outcome) in wanted.iter().zip(result.outcomes.iter()) {
        match outcome {
            Outcome::Refused(refusal) => {
                assert!(!refusal.to_string().is_empty());
            }
            Outcome::Done { id } => {
                if let Some((_, name)) = want.split_once(" as ") {
                    let id = id
                        .unwrap_or_else(|| panic!("{place}: the command created nothing to name"));
                    world.names.insert(name.trim().to_owned(), id);
                }
            }
        }
    }
}

fn envelope_options(world: &World, args: &Args<'_>) -> EnvelopeOptions {
    EnvelopeOptions {
        id: args.get("id").map(|id| id.parse().unwrap()),
        expires_in_ms: args.get("expires").map(duration_ms),
        cluster: args.get("cluster").map(|name| sha256(&[name.as_bytes()])),
        method: args.get("method").map(str::to_owned),
        no_commands: args.get("empty").is_some() || world.genesis.is_empty(),
        linked: args.get("linked").is_some(),
        behind_beat: args.get("beat").is_some(),
        project: args.get("project").unwrap_or_default().to_owned(),
    }
}

/// Returns the hash that a name stands for in scenarios.
pub fn named_hash(name: &str) -> [u8; 32] {
    sha256(&[b"hash", name.as_bytes()])
}

/// Returns the names of all refusals.
pub fn all_refusals() -> BTreeSet<&'static str> {
    Refusal::ALL.iter().map(|(_, name, _)| *name).collect()
}

fn duration_ms(text: &str) -> i64 {
    let text = text.trim();
    let (number, unit) = text.split_at(text.trim_end_matches(char::is_alphabetic).len());
    let scale = match unit {
        "ms" => 1,
        "s" => 1_000,
        "m" => 60_000,
        "h" => 3_600_000,
        other => panic!("unknown time unit {other:?}"),
    };
    number.parse::<i64>().unwrap() * scale
}

/// The `name=value` arguments of a scenario line.
struct Args<'a> {
    words: Vec<&'a str>,
    location: &'a str,
}

impl<'a> Args<'a> {
    fn new(text: &'a str, place: &'a str) -> Self {
        Self { words: text.split_whitespace().collect(), location: place }
    }

    fn words(&self) -> impl Iterator<Item = &str> {
        self.words.iter().copied().filter(|word| word.starts_with('~'))
    }

    fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.words.iter().filter_map(|word| word.split_once('='))
    }

    fn get(&self, name: &str) -> Option<&'a str> {
        self.words.iter().find_map(|word| {
            word.split_once('=').filter(|(key, _)| *key == name).map(|(_, value)| value)
        })
    }

    fn required(&self, name: &str) -> &'a str {
        self.get(name).unwrap_or_else(|| panic!("{}: {name} is missing", self.location))
    }

    fn number(&self, name: &str, default: u64) -> u64 {
        self.get(name).map_or(default, |text| text.parse().unwrap())
    }

    fn amount(&self, name: &str, default: u128) -> u128 {
        self.get(name).map_or(default, |text| expand_amount(text).parse().unwrap())
    }

    fn money(&self, name: &str, default: &str) -> String {
        expand_amount(self.get(name).unwrap_or(default))
    }
}
