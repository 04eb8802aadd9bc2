//! A test client that signs commands and retries them across coordinators until they are committed.
#![allow(clippy::unwrap_used)]

use super::DEADLINE;
use matrixai_proto::{
    envelope::{COMMANDS, Signer, random},
    v1::{
        Batch, Command, CreateAccount, Envelope, FaucetDraw, GetAccountRequest, SubmitReply,
        SubmitRequest, accounts_client::AccountsClient, command::Kind, ledger_client::LedgerClient,
    },
};
use prost::Message as _;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::{interval, timeout};
use tonic::Status;

/// The timeout after which a submission is retried on another coordinator.
const ATTEMPT_WAIT: Duration = Duration::from_secs(5);
/// The minimum interval between submission attempts.
const ATTEMPT_EVERY: Duration = Duration::from_millis(20);

/// A client with its own key and account.
pub struct Client {
    signer: Signer,
    cluster_id: [u8; 32],
    addresses: Vec<String>,
}

impl Client {
    pub fn new(cluster_id: [u8; 32], addresses: &[String]) -> Self {
        Self { signer: Signer::generate().unwrap(), cluster_id, addresses: addresses.to_vec() }
    }

    pub fn seal(&self, kinds: Vec<Kind>) -> Envelope {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis();
        let commands = kinds.into_iter().map(|kind| Command { kind: Some(kind) }).collect();
        let expires_ms = u64::try_from(now).unwrap() + 300_000;
        let payload = Batch { commands, linked: false, project: String::new() }.encode_to_vec();
        self.signer.seal(self.cluster_id, COMMANDS, random().unwrap(), expires_ms, payload)
    }

    /// Submits the commands in one envelope, trying each coordinator in turn, and asserts that all
    /// of them succeed.
    pub async fn execute(&self, kinds: Vec<Kind>) -> SubmitReply {
        let reply = submit_to_any(&self.addresses, self.seal(kinds)).await;
        assert!(reply.outcomes.iter().all(|outcome| outcome.code == 0), "{:?}", reply.outcomes);
        reply
    }

    /// Opens the client's account with the given balance and returns the account ID.
    pub async fn open(&self, amount: u64) -> Vec<u8> {
        let draw =
            (amount > 0).then(|| Kind::FaucetDraw(FaucetDraw { amount: amount.to_string() }));
        let open = Kind::CreateAccount(CreateAccount::default());
        self.execute(std::iter::once(open).chain(draw).collect()).await.outcomes[0].id.clone()
    }
}

/// Submits an envelope to each coordinator in turn, until the leader answers.
pub async fn submit_to_any(addresses: &[String], envelope: Envelope) -> SubmitReply {
    let submitting = async {
        let mut attempts = interval(ATTEMPT_EVERY);
        for address in addresses.iter().cycle() {
            attempts.tick().await;
            if let Ok(Ok(reply)) = timeout(ATTEMPT_WAIT, submit(address, envelope.clone())).await {
                return reply;
            }
        }
        unreachable!("the addresses go round for ever")
    };
    timeout(DEADLINE, submitting)
        .await
        .expect("no coordinator accepted the command before the deadline")
}

async fn submit(address: &str, envelope: Envelope) -> Result<SubmitReply, Status> {
    let client = LedgerClient::connect(format!("http://{address}")).await;
    let mut client = client.map_err(|error| Status::unavailable(error.to_string()))?;
    Ok(client.submit(SubmitRequest { envelope: Some(envelope) }).await?.into_inner())
}

/// Returns an account's balance in minor units of money, using a linearizable read from one
/// coordinator.
pub fn balance(address: &str, account: &[u8]) -> String {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let mut client = AccountsClient::connect(format!("http://{address}")).await.unwrap();
        let account =
            client.get_account(GetAccountRequest { account: account.to_vec() }).await.unwrap();
        account.into_inner().balance
    })
}
