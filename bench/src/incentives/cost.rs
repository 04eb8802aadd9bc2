//! Measures a block writer's cost of checking a block, using the real checker on one thread and a
//! log of signed transfers.

use super::{
    Strategy,
    network::{EPOCH_BEATS, Network, signed, signer},
};
use crate::Result;
use matrixai_coordinator::blocks::BlockLoader;
use matrixai_proto::v1::{self, command::Kind};
use matrixai_state::{blocks::BlockStage, ids::AccountId, snapshot::Chunks};
use rustix::time::{ClockId, clock_gettime};

/// The number of log entries per second, followed by the number of accounts that one entry opens.
const ENTRIES_PER_SECOND: u64 = 20;
const ACCOUNTS_PER_ENTRY: usize = 2_000;

/// Returns the CPU time needed to check a block of `epochs` epochs, as a fraction of the block's
/// duration. Each command is a transfer between two accounts in its own envelope.
///
/// # Errors
/// Fails if the checker's result differs from the coordinators'.
pub fn checking_cpu_share(accounts: u64, commands_per_s: u64, epochs: u32) -> Result<f64> {
    let mut network = Network::new(1, epochs);
    let users: Vec<_> = (0..accounts.max(2)).map(|number| signer("user", number)).collect();
    for some in users.chunks(ACCOUNTS_PER_ENTRY) {
        let draw = v1::FaucetDraw { amount: "1000000".to_owned() };
        for command in [Kind::CreateAccount(v1::CreateAccount::default()), Kind::FaucetDraw(draw)] {
            let envelopes = some
                .iter()
                .map(|user| network.unsigned(user.public_key(), command.clone()))
                .collect();
            network.apply(envelopes);
        }
    }
    // Write a first block, because the measured block starts where the last written one ended.
    network.commit(0);
    while network.weight(0) == 0 {
        network.check_units(|| true);
        network.commit(0);
    }
    network.run_while_in(&[BlockStage::Seeding, BlockStage::Tickets]);
    network.run_until_block_cut();
    let (start, cluster_id) = (network.state.clone(), *network.state.cluster_id());
    network.log = Some(Vec::new());
    network.run_while_in(&[BlockStage::Seeding]);
    Strategy::Honest.run_election(&mut network, 0);
    Strategy::Honest.write(&mut network, 0);
    // Compensate for the seconds that were spent writing the previous block.
    let (seconds, mut turn) = (u64::from(epochs * EPOCH_BEATS), 0_u64);
    let left =
        (start.beacon().0 + seconds).checked_sub(network.state.beacon().0).filter(|left| *left > 0);
    let left = left.ok_or("the block is too short")?;
    for _ in 0..left {
        for _ in 0..(ENTRIES_PER_SECOND * seconds).div_ceil(left) {
            let transfer = |_| {
                turn = turn
                    .wrapping_mul(6_364_136_223_846_793_005)
                    .wrapping_add(1_442_695_040_888_963_407);
                let from = (turn >> 33) as usize % users.len();
                let to = AccountId::of_key(
                    &cluster_id,
                    &users[(from + users.len() / 2) % users.len()].public_key(),
                );
                let transfer = v1::Transfer {
                    to: to.0.to_vec(),
                    amount: "1".to_owned(),
                    ..Default::default()
                };
                let envelope = network.unsigned(users[from].public_key(), Kind::Transfer(transfer));
                signed(&users[from], envelope)
            };
            let envelopes = (0..commands_per_s / ENTRIES_PER_SECOND).map(transfer).collect();
            network.apply(envelopes);
        }
        network.beat(true);
    }

    let mut loader = BlockLoader::default();
    Chunks::new(start.clone(), Vec::new()).try_for_each(|chunk| loader.push(&chunk))?;
    let mut checker = loader.finish(&cluster_id)?;
    let started = thread_seconds();
    for (index, entry) in (start.index() + 1..).zip(network.log.iter().flatten()) {
        checker.apply(index, entry)?;
    }
    let row = network.state.open_block().ok_or("no block was cut")?;
    let found = checker.finish(&row.header)?;
    let took = thread_seconds() - started;
    if found != (row.header_with(&network.findings.0), network.findings.0.secret) {
        return Err("the checker's block differs from the coordinators' block".to_owned());
    }
    let sent = left * (ENTRIES_PER_SECOND * seconds).div_ceil(left);
    Ok(took * ENTRIES_PER_SECOND as f64 / sent as f64)
}

fn thread_seconds() -> f64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}
