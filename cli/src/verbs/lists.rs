//! What there is in a cluster, as lists: verbs show them, and ids are looked for in them.

use crate::{
    client::{Client, ask},
    error::Result,
};
use matrixai_proto::v1;

/// All machines of the cluster.
pub(crate) async fn machines(client: &Client) -> Result<Vec<v1::Machine>> {
    let request = v1::ListMachinesRequest::default();
    Ok(ask!(client, market_client::MarketClient.list_machines, request.clone())?.machines)
}

/// Offers of the cluster; only open ones unless `all`.
pub(crate) async fn offers(client: &Client, all: bool) -> Result<Vec<v1::Offer>> {
    let request = v1::ListOffersRequest { all, owner: Vec::new() };
    Ok(ask!(client, market_client::MarketClient.list_offers, request.clone())?.offers)
}

/// Waiting orders and agreements: an account's, or everybody's.
pub(crate) async fn orders(client: &Client, account: Vec<u8>, all: bool) -> Result<v1::ListOrdersReply> {
    let request = v1::ListOrdersRequest { account, all };
    ask!(client, market_client::MarketClient.list_orders, request.clone())
}

/// Open holds of an account and for it, page by page.
pub(crate) async fn holds(client: &Client, account: Vec<u8>) -> Result<Vec<v1::Hold>> {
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

/// Every account of the cluster, page by page.
pub(crate) async fn accounts(client: &Client) -> Result<v1::ListAccountsReply> {
    const PAGE: u32 = 1_000;
    let mut whole = v1::ListAccountsReply::default();
    loop {
        let after = whole.accounts.last().map(|account| account.id.clone()).unwrap_or_default();
        let request = v1::ListAccountsRequest { after, limit: PAGE };
        let page = ask!(client, accounts_client::AccountsClient.list_accounts, request.clone())?;
        let last = (page.accounts.len() as u32) < PAGE;
        whole.accounts.extend(page.accounts);
        (whole.minted, whole.burned, whole.index, whole.now_ms) = (page.minted, page.burned, page.index, page.now_ms);
        if last {
            return Ok(whole);
        }
    }
}

/// The beacon, the campaigns, and so many units, the newest first.
pub(crate) async fn units(client: &Client, units: u32) -> Result<v1::GetDrillingReply> {
    ask!(client, drilling_client::DrillingClient.get_drilling, v1::GetDrillingRequest { units })
}

/// Where an array runs, what machines could do for it, and why it waits.
pub(crate) async fn outlook(client: &Client, request: &v1::ExplainArrayRequest) -> Result<v1::ExplainArrayReply> {
    ask!(client, jobs_client::JobsClient.explain_array, request.clone())
}
