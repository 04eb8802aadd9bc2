//! Finds the address at which an account receives tokens, and the tokens that are on their way.

use super::Terms;
use crate::{Client, Error, Result, Signer, ask};
use matrixai_chain::Address;
use matrixai_proto::v1::{self, command::Kind, reserve_client::ReserveClient};
use matrixai_protocol::ids::account_id;
use std::time::Duration;

/// The time for which [`Client::announce_pay_in`] waits for each coordinator.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(2);
/// The refusals of a new account that a first payment overcomes.
const NEEDS_PAYMENT: [&str; 2] = ["account_unfunded", "unfunded_budget"];

/// The destination of an account's pay-ins.
#[derive(Debug, Clone, PartialEq)]
pub struct PayInTarget {
    pub backing: v1::Backing,
    pub account: Vec<u8>,
    /// The pay-in address, which never changes.
    pub address: Address,
    /// Whether the account is open. If not, its key can open it after the first pay-in.
    pub is_open: bool,
    /// Whether the call that returned this target has opened the account.
    pub is_new: bool,
}

impl Client {
    /// Returns the pay-in address of the account that a key signs for, and opens that account if
    /// the ledger allows it. A delegated key gets the address of its team's account.
    ///
    /// # Errors
    /// Fails if the network is not backed, or if the key could never use the account: for example,
    /// because the key has been replaced or the network is closed to it.
    pub async fn own_pay_in_target(&self, signer: &Signer) -> Result<PayInTarget> {
        let backing = self.require_backing().await?;
        // `own_account` is unsuitable, because it derives an id after any failure. For a delegated
        // or a rotated key, nobody could ever open the account with that id.
        let (account, is_open, is_new) = match self.confirmed_account(&signer.public_key()).await {
            Ok(account) => (account.id, true, false),
            Err(error) if error.name() == "not_found" => {
                let id = account_id(&self.cluster_id(), &signer.public_key()).to_vec();
                let open = Kind::CreateAccount(v1::CreateAccount::default());
                match self.submit_one(signer, open).await {
                    Ok(_) => (id, true, true),
                    Err(error) if NEEDS_PAYMENT.contains(&error.name()) => (id, false, false),
                    // Another command, such as a waiting `account pay-in`, may have opened it meanwhile.
                    Err(error) => match self.confirmed_account(&signer.public_key()).await {
                        Ok(account) => (account.id, true, false),
                        Err(_) => return Err(error.context("cannot open an account for the key")),
                    },
                }
            }
            Err(error) => return Err(error),
        };
        let address = Terms::of(&backing)?.pay_in_address(&account)?;
        Ok(PayInTarget { backing, account, address, is_open, is_new })
    }

    /// Returns the pay-in address of an existing account.
    ///
    /// # Errors
    /// Fails if the network is not backed or the account does not exist, because tokens for a
    /// mistyped id would be lost.
    pub async fn pay_in_target(&self, account: &[u8]) -> Result<PayInTarget> {
        let backing = self.require_backing().await?;
        let address = Terms::of(&backing)?.pay_in_address(account)?;
        let found = self.confirmed_account(account).await?;
        if !matches!(found.role.as_str(), "user" | "admin") {
            return Err(Error::usage(format!(
                "the system account {} takes no pay-ins",
                found.role
            )));
        }
        let is_open = !found.key.is_empty();
        Ok(PayInTarget { backing, account: account.to_vec(), address, is_open, is_new: false })
    }

    /// Fetches the tokens that are on their way to an account, as one coordinator reports them.
    ///
    /// # Errors
    /// Fails like [`Self::reserve`].
    pub async fn pending_pay_in(&self, account: &[u8]) -> Result<v1::GetPayInReply> {
        let request = v1::GetPayInRequest { account: account.to_vec() };
        ask!(self, reserve_client::ReserveClient.get_pay_in, request)
    }

    /// Tells every coordinator that answers of an account that the ledger lacks, so that the
    /// transaction senders watch its pay-in address. An address does not reveal its account.
    pub async fn announce_pay_in(&self, account: &[u8]) {
        let calls = self.coordinators().map(|(_, channel)| {
            let request = self.read_request(v1::GetPayInRequest { account: account.to_vec() });
            let mut reserve = ReserveClient::new(channel.clone());
            tokio::time::timeout(ANNOUNCE_TIMEOUT, async move { reserve.get_pay_in(request).await })
        });
        futures::future::join_all(calls).await;
    }

    /// Fetches an account with the voters' endorsements, even if the client allows stale reads.
    pub(super) async fn confirmed_account(&self, account: &[u8]) -> Result<v1::Account> {
        self.clone().with_consistency("linearizable")?.account(account).await
    }
}
