//! Scenario syntax for blocks and their observable fields. Machines named `rig…` have real keys,
//! with which they create tickets and sign.

use super::{super::seed, Args, World, key, named_hash};
use matrixai_proto::{
    envelope::Signer,
    v1::{self, command::Kind},
};
use matrixai_protocol::{
    blocks::{self, BlockHeader},
    vrf,
};
use matrixai_state::{Task, assignments::BlockTask, blocks::BlockFindings};
use std::collections::BTreeMap;

/// Builds a command about the newest block, or the one that `block=` names. The command is honest
/// unless it has `forged=1`, `root=other` or `lazy=1`.
pub(super) fn command(world: &World, signer: &str, name: &str, args: &Args<'_>) -> Option<Kind> {
    let newest = world.state.blocks().next_back().map_or(0, |row| row.header.number);
    let (block, by) = (args.number("block", newest), args.get("by").unwrap_or(signer));
    let found = world.findings.get(&block).copied();
    let found = found.unwrap_or(BlockFindings { log: [0; 32], root: [0; 32], secret: [0; 32] });
    let root = args.get("root").map_or(found.root, named_hash);
    let drawn = world
        .state
        .block(block)
        .map_or(BlockHeader { number: block, ..Default::default() }, |row| row.header);
    let header = BlockHeader { log: found.log, root, ..drawn };
    let seed = seed(if args.get("forged").is_some() { "forger" } else { by });
    let sign = |hash: [u8; 32]| Signer::from_seed(seed).unwrap().sign_raw(&hash).to_vec();
    let (cluster, ticket) =
        (world.state.cluster_id(), || vrf::prove(&seed, &header.alpha).to_vec());
    Some(match name {
        "own" => {
            let owed =
                world.state.assignments(world.machine(signer)).into_iter().find_map(|owed| {
                    match owed.task {
                        Task::Block(BlockTask::OwnUnit { number, size }) => Some((number, size)),
                        _ => None,
                    }
                });
            let (number, size) = owed.unwrap_or_default();
            let (number, size) =
                (args.number("number", number), args.number("size", size.into()) as u32);
            Kind::CommitOwnUnit(v1::CommitOwnUnit {
                number,
                size,
                digest: named_hash("own").to_vec(),
            })
        }
        "ticket" => Kind::EnterTicket(v1::EnterTicket {
            block,
            machine: world.machine(by).0.to_vec(),
            proof: ticket(),
        }),
        "draw" => {
            let writers =
                if args.get("forged").is_some() { [key("forger"); 4] } else { header.writers };
            Kind::SignDraw(v1::SignDraw { block, writers: writers.map(Vec::from).to_vec() })
        }
        "write" => {
            let secret = if args.get("lazy").is_some() { found.root } else { found.secret };
            let checked = blocks::proof_of_checking(&key(by), &secret);
            let signature = sign(blocks::statement(&header.hash(cluster), &ticket(), &checked));
            let (header, key, checked) =
                (Some((&header).into()), key(by).to_vec(), checked.to_vec());
            Kind::WriteBlock(Box::new(v1::WriteBlock {
                header,
                key,
                ticket: ticket(),
                checked,
                signature,
            }))
        }
        "vouch" => {
            let [log, root, secret] = [found.log, root, found.secret].map(Vec::from);
            Kind::AttestBlock(v1::AttestBlock {
                block,
                log,
                root,
                secret,
                signature: sign(header.hash(cluster)),
            })
        }
        "hand_over" => {
            let hash = world.state.handover_to_sign(&key(signer)).unwrap_or_default();
            Kind::SignHandover(v1::SignHandover { signature: sign(hash) })
        }
        _ => return None,
    })
}

/// Returns an honest worker's commands for a block assignment, which are none if its ticket cannot
/// win.
pub(super) fn answer(world: &World, name: &str, task: &BlockTask) -> Vec<String> {
    match task {
        BlockTask::OwnUnit { .. } => vec!["own".to_owned()],
        BlockTask::Ticket { block, alpha, .. } => {
            let good =
                world.state.ticket(*block, world.machine(name), &vrf::prove(&seed(name), alpha));
            good.iter().map(|_| "ticket".to_owned()).collect()
        }
        BlockTask::Write(_) => vec!["write".to_owned()],
    }
}

/// Returns the fields for `see block 1 stage=written` and `see weight rig1 seats=4`.
pub(super) fn fields(
    world: &World,
    what: &str,
    name: &str,
    place: &str,
) -> BTreeMap<&'static str, String> {
    if what == "block" {
        let row =
            world.state.block(name.parse().unwrap()).unwrap_or_else(|| panic!("{place}: no block"));
        let before = world.state.blocks().find(|before| before.header.through == row.header.behind);
        let parent = world
            .state
            .blocks()
            .find(|of| of.header.hash(world.state.cluster_id()) == row.header.parent);
        let [behind, parent] =
            [before, parent].map(|row| row.map_or(0, |row| row.header.number).to_string());
        return BTreeMap::from([
            ("stage", row.stage.as_str().to_owned()),
            ("reward", row.reward.to_string()),
            ("weight", row.total_weight.to_string()),
            ("behind", behind),
            ("parent", parent),
        ]);
    }
    let row = world.state.weight(world.machine(name)).copied().unwrap_or_default();
    let owed = world.state.assignments(world.machine(name));
    BTreeMap::from([
        ("weight", row.weight.to_string()),
        ("seats", row.seats.to_string()),
        ("earned", row.earned.to_string()),
        ("deposit", row.deposit.to_string()),
        ("unsettled", world.state.unsettled(&row).to_string()),
        (
            "owed",
            owed.iter()
                .filter(|of| matches!(of.task, Task::Block(_)))
                .map(|of| &*of.key)
                .collect::<Vec<_>>()
                .join(","),
        ),
    ])
}
