//! Backed networks, whose money is a token on an EVM chain: pay-ins and withdrawals.
//!
//! A transfer on the chain cannot be reversed. The chain, the token, the reserve contract and the
//! fees therefore come from the genesis that hashes to the cluster's id, and pay-in addresses are
//! computed here. No coordinator can redirect a payment by answering falsely.

mod pay_in;
mod withdrawal;

pub use pay_in::PayInTarget;
pub use withdrawal::{AutoWithdrawalSpec, Receiver, WithdrawalAmount, WithdrawalPlan};

use crate::{Client, Error, Result, ask};
use matrixai_chain::{Address, Units};
use matrixai_proto::{bounded, v1};
use matrixai_protocol::ids::cluster_id;
use tonic::Status;

/// The most pages of open withdrawals that one listing fetches, which exceeds what a ledger admits.
const PAGES_MAX: usize = 1_000;

impl Client {
    /// Fetches the genesis, and verifies that it hashes to the cluster's id.
    ///
    /// # Errors
    /// Fails with the name `tampered` if no coordinator returns that genesis, or if the cluster is
    /// unreachable.
    pub async fn genesis(&self) -> Result<v1::Genesis> {
        let is_ours = |genesis: &[u8]| cluster_id(genesis) == self.cluster_id();
        let verified = self.read_once(|channel| async move {
            let mut cluster = v1::cluster_client::ClusterClient::new(channel);
            let reply = cluster.get_genesis(v1::GetGenesisRequest {}).await.ok();
            reply
                .filter(|reply| is_ours(&reply.get_ref().genesis))
                .ok_or_else(|| Status::unavailable(""))
        });
        let reply = match verified.await? {
            Some(reply) => reply,
            // This call waits through an outage, and reports its cause.
            None => {
                ask!(self, cluster_client::ClusterClient.get_genesis, v1::GetGenesisRequest {})?
            }
        };
        let genesis = bounded::decode::<v1::Genesis>(&reply.genesis).ok();
        genesis.filter(|_| is_ours(&reply.genesis)).ok_or_else(|| {
            Error::refused("the coordinator's genesis does not match the cluster's id")
                .with_hint(": try another coordinator with --cluster, and tell the operators")
                .named("tampered")
        })
    }

    /// Returns the token and the reserve contract that back the network's money, if there are any.
    ///
    /// # Errors
    /// Fails like [`Self::genesis`].
    pub async fn backing(&self) -> Result<Option<v1::Backing>> {
        Ok(self.genesis().await?.backing)
    }

    /// Works like [`Self::backing`] for a caller that needs a backed network.
    ///
    /// # Errors
    /// Fails with the name `not_backed` in any other network.
    pub async fn require_backing(&self) -> Result<v1::Backing> {
        let genesis = self.genesis().await?;
        let hint = if genesis.test_network { ": `matrixai faucet` gives test money" } else { "" };
        genesis.backing.ok_or_else(|| {
            Error::refused(
                "no token backs this network's money, so nothing can be paid in or withdrawn",
            )
            .with_hint(hint)
            .named("not_backed")
        })
    }

    /// Fetches the state of the reserve, as one coordinator reports it.
    ///
    /// # Errors
    /// Fails if the network is not backed, or if the cluster is unreachable.
    pub async fn reserve(&self) -> Result<v1::GetReserveReply> {
        ask!(self, reserve_client::ReserveClient.get_reserve, v1::GetReserveRequest {})
    }

    /// Fetches an account's open withdrawals page by page, or those of all accounts if `account` is
    /// empty.
    ///
    /// # Errors
    /// Fails like [`Self::reserve`].
    pub async fn withdrawals(&self, account: &[u8]) -> Result<v1::ListWithdrawalsReply> {
        let mut withdrawals: Vec<v1::Withdrawal> = Vec::new();
        for _ in 0..PAGES_MAX {
            let after_sequence = withdrawals.last().map_or(0, |last| last.sequence);
            let request =
                v1::ListWithdrawalsRequest { account: account.to_vec(), after_sequence, limit: 0 };
            let mut page = ask!(self, reserve_client::ReserveClient.list_withdrawals, request)?;
            withdrawals.append(&mut page.withdrawals);
            if !page.more {
                return Ok(v1::ListWithdrawalsReply { withdrawals, ..page });
            }
        }
        Err(Error::refused("the coordinator's list of withdrawals does not end"))
    }
}

/// The addresses and the units of a backing, which the cluster has validated when it was founded.
struct Terms {
    contract: Address,
    token: Address,
    units: Units,
}

impl Terms {
    fn of(backing: &v1::Backing) -> Result<Self> {
        let parse = || {
            let contract = Address::from_slice(&backing.contract)?;
            let token = Address::from_slice(&backing.token)?;
            let units = Units::of(backing).filter(|_| backing.daily_cap_tokens > 0)?;
            Some(Self { contract, token, units })
        };
        parse().ok_or_else(|| Error::refused("the genesis describes an invalid reserve contract"))
    }

    fn pay_in_address(&self, account: &[u8]) -> Result<Address> {
        let account = <&[u8; 20]>::try_from(account)
            .map_err(|_| Error::usage("an account's id has 40 hexadecimal digits"))?;
        Ok(matrixai_chain::pay_in_address(self.contract, self.token, account))
    }
}
