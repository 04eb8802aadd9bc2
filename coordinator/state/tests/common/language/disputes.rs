//! Scenario syntax for disputes. Evidence is a placeholder hash, and a scenario states each finding.
//!
//! ```text
//! m1: capacity containers=none disputes=yes        # declares that the machine plays
//! bob: dispute job=j task=3 bond=1MAI              # or segment=, checkpoint=, vindicated=, or by= as in `sample`
//! dispute d 0                                      # names the newest dispute (1: the one before it)
//! m1: play dispute=d                               # `round` defaults to the current round
//! n1: judge dispute=d finding=narrowed last=yes    # `hearing` defaults to the current hearing
//! majority: judge dispute=d wrong=defender         # the default finding is "decided"
//! n1: evidence_space full=yes                      # the coordinator cannot store evidence
//! n1: evidence_space full=no checkpoints=refused   # it can store evidence, but no checkpoints
//! game d wrong=challenger                          # the parties move, and a majority judges
//! see dispute d stage=closed verdict=challenger_lost defender=m1 challenger=m2
//! ```

use super::{Args, World, named_hash, run_command_line, verification};
use matrixai_proto::v1::{self, command::Kind, open_dispute::Claim};
use matrixai_state::{
    disputes::{DisputeRow, Player, Side},
    ids::DisputeId,
};
use std::collections::BTreeMap;

fn row<'a>(world: &'a World, name: &str) -> Option<&'a DisputeRow> {
    world.state.dispute(DisputeId(world.named(name)))
}

/// Builds a command about disputes, or returns `None` if `verb` is not one.
pub(super) fn command(world: &World, signer: &str, verb: &str, args: &Args<'_>) -> Option<Kind> {
    let current = || row(world, args.required("dispute"));
    Some(match verb {
        "dispute" => {
            let number = |name| args.get(name).map(|_| args.number(name, 0));
            let claim = (number("segment").map(Claim::Segment))
                .or(number("checkpoint").map(|round| Claim::Checkpoint(round as u32)))
                .or(number("task").map(|task| Claim::Task(task as u32)))
                .or(args.get("vindicated").map(|name| Claim::Vindicated(world.named(name).into())))
                .or(args.get("by").map(|_| Claim::Streamed(verification::sample(world, args))));
            Kind::OpenDispute(
                v1::OpenDispute {
                    job: world.named(args.required("job")).into(),
                    claim,
                    bond_limit: args.money("bond", "10MAI"),
                }
                .into(),
            )
        }
        "evidence_space" => Kind::ReportEvidenceSpace(v1::ReportEvidenceSpace {
            is_full: args.required("full") == "yes",
            refuses_checkpoints: args.get("checkpoints").is_some(),
        }),
        "play" => {
            let round = current().map_or(0, |row| row.rounds.len().saturating_sub(1));
            Kind::PlayDispute(v1::PlayDispute {
                dispute: world.named(args.required("dispute")).into(),
                round: args.number("round", round as u64) as u32,
                evidence: named_hash(args.get("evidence").unwrap_or(signer)).into(),
            })
        }
        "judge" => {
            let is_wrong = |side| args.get("wrong").is_some_and(|of| of == side || of == "both");
            let finding = v1::DisputeFinding {
                kind: args.get("finding").unwrap_or("decided").to_owned(),
                index: args.number("index", 0) as u32,
                is_last: args.get("last") == Some("yes"),
                defender: is_wrong("defender"),
                challenger: is_wrong("challenger"),
                text: "t".repeat(args.number("text_bytes", 1) as usize),
            };
            Kind::JudgeDispute(v1::JudgeDispute {
                dispute: world.named(args.required("dispute")).into(),
                hearing: args.number("hearing", current().map_or(0, |row| row.hearing).into())
                    as u32,
                finding: Some(finding),
            })
        }
        _ => return None,
    })
}

/// Runs a line of the form `dispute NAME [BACK]`, without its first word.
pub(super) fn bind(world: &mut World, line: &str, place: &str) {
    let (name, back) = line.split_once(' ').unwrap_or((line, "0"));
    let row = world.state.disputes().nth_back(back.parse().unwrap());
    let id = row.unwrap_or_else(|| panic!("{place}: there is no such dispute")).id;
    world.names.insert(name.to_owned(), id.0);
}

/// Runs a line of the form `game NAME ARGUMENTS`, without its first word.
pub(super) fn game(world: &mut World, line: &str, place: &str) {
    let (name, finding) = line.split_once(' ').unwrap_or((line, ""));
    for side in Side::BOTH.into_iter().chain([Side::Defender]) {
        let row = row(world, name).unwrap_or_else(|| panic!("{place}: there is no such dispute"));
        if row.is_turn(side) {
            let signer = player(world, row, side);
            run_command_line(world, &format!("{signer}: play dispute={name} => done"), place);
        }
    }
    run_command_line(world, &format!("majority: judge dispute={name} {finding} => done"), place);
}

/// Returns the scenario's name for a party, or `none`. A buyer that plays must be called `bob` or
/// `buyer`.
pub fn player(world: &World, row: &DisputeRow, side: Side) -> String {
    let Some(party) = row.party(side) else { return "none".to_owned() };
    let others = ["rig1", "rig2", "rig3", "rig4", "bob", "buyer"].map(str::to_owned);
    let is_party = |name: &String| match party.player {
        Player::Machine(machine) => world.machine(name) == machine,
        Player::Buyer(account) => world.account(name) == account,
    };
    (0..100).map(|number| format!("m{number}")).chain(others).find(is_party).unwrap()
}

/// Returns the fields of a dispute that `see` can check.
pub(super) fn fields(world: &World, name: &str, place: &str) -> BTreeMap<&'static str, String> {
    let row = row(world, name).unwrap_or_else(|| panic!("{place}: there is no such dispute"));
    let sides = |selected: &dyn Fn(Side) -> bool| {
        let sides = Side::BOTH.into_iter().filter(|side| selected(*side));
        let names: Vec<String> = sides.map(|side| player(world, row, side)).collect();
        if names.is_empty() { "none".to_owned() } else { names.join(",") }
    };
    let tokens = match row.case().claim {
        Some(v1::dispute_case::Claim::Answer(claim)) => claim.tokens,
        _ => None,
    };
    BTreeMap::from([
        ("tokens", tokens.map_or("none".to_owned(), |tokens| tokens.to_string())),
        ("stage", row.stage.as_str().to_owned()),
        ("verdict", row.verdict.map_or("none", |verdict| verdict.as_str()).to_owned()),
        ("defender", player(world, row, Side::Defender)),
        ("challenger", player(world, row, Side::Challenger)),
        ("turn", sides(&|side| row.is_turn(side))),
        ("silent", sides(&|side| row.party(side).is_some_and(|party| party.is_silent))),
        ("rounds", row.rounds.len().to_string()),
        ("cost", row.cost.to_string()),
        ("paid", row.paid.to_string()),
        (
            "escrow",
            world.state.escrow(row.id).map_or("none".to_owned(), |of| of.total().to_string()),
        ),
        ("refund", row.refund.to_string()),
    ])
}
