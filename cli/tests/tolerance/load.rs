//! Transfers that go on while coordinators lie, restart and recover.

use crate::harness::client::{Client, balance};
use matrixai_proto::v1::{Transfer, command::Kind};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{
    runtime::Runtime,
    task::JoinHandle,
    time::{MissedTickBehavior, interval},
};

const SENDERS: usize = 4;
const PERIOD: Duration = Duration::from_millis(50);
/// The first balance of each sender, in minor units.
const FUNDS: u64 = 1_000_000;

pub(super) struct Load {
    runtime: Runtime,
    address: String,
    recipient: Vec<u8>,
    is_ending: Arc<AtomicBool>,
    /// Each sender yields its account and the number of its transfers that were acknowledged.
    senders: Vec<JoinHandle<(Vec<u8>, u64)>>,
}

impl Load {
    /// Starts to transfer single minor units, each of which is repeated until it is acknowledged.
    pub(super) fn start(cluster_id: [u8; 32], addresses: &[String]) -> Self {
        let (runtime, is_ending) = (Runtime::new().unwrap(), Arc::new(AtomicBool::new(false)));
        let recipient = runtime.block_on(Client::new(cluster_id, addresses).open(0));
        let start_sender = |_| {
            let (client, is_ending) = (Client::new(cluster_id, addresses), Arc::clone(&is_ending));
            let account = runtime.block_on(client.open(FUNDS));
            let transfer =
                Transfer { to: recipient.clone(), amount: "1".to_owned(), ..Default::default() };
            runtime.spawn(async move {
                let (mut pace, mut acknowledged) = (interval(PERIOD), 0);
                pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
                while !is_ending.load(Ordering::Relaxed) {
                    pace.tick().await;
                    client.execute(vec![Kind::Transfer(transfer.clone())]).await;
                    acknowledged += 1;
                }
                (account, acknowledged)
            })
        };
        let senders = (0..SENDERS).map(start_sender).collect();
        Self { runtime, address: addresses[0].clone(), recipient, is_ending, senders }
    }

    /// Ends the transfers, and checks that each acknowledged one has taken effect exactly once.
    pub(super) fn assert_balances(self) {
        self.is_ending.store(true, Ordering::Relaxed);
        let mut total = 0;
        for sender in self.senders {
            let (account, acknowledged) = self.runtime.block_on(sender).unwrap();
            assert_eq!(balance(&self.address, &account), (FUNDS - acknowledged).to_string());
            total += acknowledged;
        }
        println!("{total} transfers were acknowledged meanwhile");
        assert!(total > 0);
        assert_eq!(balance(&self.address, &self.recipient), total.to_string());
    }
}
