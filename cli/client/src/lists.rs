//! Lists of the cluster's objects.
//!
//! These reads need no key. Each fails only if the cluster is unreachable or refuses the request.

use crate::{Client, Result, ask};
use matrixai_proto::v1;

/// Fetches up to `limit` of an account's jobs, newest first, or those of all accounts if `owner` is
/// empty.
pub async fn jobs(client: &Client, owner: Vec<u8>, limit: u32) -> Result<Vec<v1::Job>> {
    let request = v1::ListJobsRequest { owner, limit, ..Default::default() };
    Ok(ask!(client, jobs_client::JobsClient.list_jobs, request)?.jobs)
}

/// Fetches the cluster's policy, with its administrators and open proposals.
pub async fn policy(client: &Client) -> Result<v1::GetPolicyReply> {
    ask!(client, cluster_client::ClusterClient.get_policy, v1::GetPolicyRequest {})
}

/// Fetches all machines of the cluster.
pub async fn machines(client: &Client) -> Result<Vec<v1::Machine>> {
    let request = v1::ListMachinesRequest::default();
    Ok(ask!(client, market_client::MarketClient.list_machines, request.clone())?.machines)
}

/// Fetches the cluster's open offers, or with `all` also the closed ones.
pub async fn offers(client: &Client, all: bool) -> Result<Vec<v1::Offer>> {
    let request = v1::ListOffersRequest { all, owner: Vec::new() };
    Ok(ask!(client, market_client::MarketClient.list_offers, request.clone())?.offers)
}

/// Fetches the waiting orders and the agreements of an account, or of all accounts if it is empty.
pub async fn orders(client: &Client, account: Vec<u8>, all: bool) -> Result<v1::ListOrdersReply> {
    let request = v1::ListOrdersRequest { account, all };
    ask!(client, market_client::MarketClient.list_orders, request.clone())
}

/// Fetches all open holds placed by or for an account, page by page.
pub async fn holds(client: &Client, account: Vec<u8>) -> Result<Vec<v1::Hold>> {
    const PAGE: u32 = 1_000;
    let mut holds: Vec<v1::Hold> = Vec::new();
    loop {
        let after = holds.last().map(|hold| hold.id.clone()).unwrap_or_default();
        let request = v1::ListHoldsRequest { account: account.clone(), after, limit: PAGE };
        let page = ask!(client, accounts_client::AccountsClient.list_holds, request.clone())?.holds;
        let last = (page.len() as u32) < PAGE;
        holds.extend(page);
        if last {
            return Ok(holds);
        }
    }
}

/// Fetches all accounts of the cluster, page by page.
pub async fn accounts(client: &Client) -> Result<v1::ListAccountsReply> {
    const PAGE: u32 = 1_000;
    let mut merged = v1::ListAccountsReply::default();
    loop {
        let after = merged.accounts.last().map(|account| account.id.clone()).unwrap_or_default();
        let request = v1::ListAccountsRequest { after, limit: PAGE };
        let page = ask!(client, accounts_client::AccountsClient.list_accounts, request.clone())?;
        let last = (page.accounts.len() as u32) < PAGE;
        merged.accounts.extend(page.accounts);
        (merged.minted, merged.burned, merged.index, merged.now_ms) =
            (page.minted, page.burned, page.index, page.now_ms);
        if last {
            return Ok(merged);
        }
    }
}

/// Fetches the beacon, the campaigns, and the newest `units` work units.
pub async fn units(client: &Client, units: u32) -> Result<v1::GetDrillingReply> {
    ask!(client, drilling_client::DrillingClient.get_drilling, v1::GetDrillingRequest { units })
}

/// Fetches where an array job runs, which machines could run it, and why it is waiting.
pub async fn explain_array(
    client: &Client,
    request: &v1::ExplainArrayRequest,
) -> Result<v1::ExplainArrayReply> {
    ask!(client, jobs_client::JobsClient.explain_array, request.clone())
}
