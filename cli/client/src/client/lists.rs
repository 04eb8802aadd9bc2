//! Lists of the cluster's objects. These reads need no key.

use crate::{Client, Result, ask};
use matrixai_proto::v1;
use std::{collections::BTreeSet, mem::take};

impl Client {
    /// Fetches up to `limit` of an account's jobs, newest first, or those of all accounts if
    /// `owner` is empty. A coordinator returns at most 1,000, and [`Self::search_jobs`] finds the rest.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable or refuses the request.
    pub async fn list_jobs(&self, owner: Vec<u8>, limit: u32) -> Result<Vec<v1::Job>> {
        let request = v1::ListJobsRequest { owner, limit, ..Default::default() };
        Ok(ask!(self, jobs_client::JobsClient.list_jobs, request)?.jobs)
    }

    /// Fetches the cluster's policy, with its administrators and open proposals.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable or refuses the request.
    pub async fn policy(&self) -> Result<v1::GetPolicyReply> {
        ask!(self, cluster_client::ClusterClient.get_policy, v1::GetPolicyRequest {})
    }

    /// Fetches all machines of the cluster.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable or refuses the request.
    pub async fn list_machines(&self) -> Result<Vec<v1::Machine>> {
        self.machines_of(Vec::new()).await
    }

    /// Fetches all machines of an account, or of all accounts if `owner` is empty, page by page.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable or refuses the request.
    pub async fn machines_of(&self, owner: Vec<u8>) -> Result<Vec<v1::Machine>> {
        const PAGE: u32 = 2_000;
        let mut request = v1::ListMachinesRequest { owner, limit: PAGE, ..Default::default() };
        let mut machines = Vec::new();
        loop {
            let page = ask!(self, market_client::MarketClient.list_machines, request.clone())?;
            machines.extend(page.machines);
            if page.next_cursor.is_empty() {
                return Ok(machines);
            }
            request.cursor = page.next_cursor;
        }
    }

    /// Fetches the cluster's open offers, or with `all` also the closed ones.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable or refuses the request.
    pub async fn list_offers(&self, all: bool) -> Result<Vec<v1::Offer>> {
        self.offers_of(Vec::new(), all).await
    }

    /// Fetches all computing pools in order of name, page by page.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable or refuses the request.
    pub async fn list_pools(&self) -> Result<Vec<v1::Pool>> {
        let mut pools: Vec<v1::Pool> = Vec::new();
        loop {
            let after = pools.last().map(|pool| pool.name.clone()).unwrap_or_default();
            let request = v1::ListPoolsRequest { after };
            let page = ask!(self, market_client::MarketClient.list_pools, request.clone())?;
            pools.extend(page.pools);
            if !page.more {
                return Ok(pools);
            }
        }
    }

    /// Fetches a computing pool with its members.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable or has no such pool.
    pub async fn pool(&self, name: &str) -> Result<v1::GetPoolReply> {
        let request = v1::GetPoolRequest { name: name.to_owned() };
        ask!(self, market_client::MarketClient.get_pool, request.clone())
    }

    /// Fetches the waiting orders and the agreements of an account, or of all accounts if it is
    /// empty. With `all`, the reply has the newest 10,000 agreements, and a cursor if there are more.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable or refuses the request.
    pub async fn list_orders(&self, account: Vec<u8>, all: bool) -> Result<v1::ListOrdersReply> {
        let request = v1::ListOrdersRequest { account, all, ..Default::default() };
        if all { self.orders_page(request).await } else { self.all_orders(request).await }
    }

    /// Fetches the waiting orders that these jobs of an account have placed, and all their agreements. An
    /// older coordinator also returns the account's other orders and agreements.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable or refuses the request.
    pub async fn orders_of_jobs(
        &self,
        account: &[u8],
        jobs: &[Vec<u8>],
    ) -> Result<v1::ListOrdersReply> {
        const JOBS_PER_REQUEST: usize = 1_000;
        let (mut merged, mut seen) = (v1::ListOrdersReply::default(), BTreeSet::new());
        for jobs in jobs.chunks(JOBS_PER_REQUEST) {
            let (account, jobs) = (account.to_vec(), jobs.to_vec());
            let request = v1::ListOrdersRequest { account, all: true, jobs, ..Default::default() };
            let mut reply = self.all_orders(request).await?;
            reply.orders.retain(|row| !seen.contains(&row.id));
            reply.agreements.retain(|row| !seen.contains(&row.id));
            seen.extend(reply.orders.iter().map(|row| row.id.clone()));
            seen.extend(reply.agreements.iter().map(|row| row.id.clone()));
            merged.orders.extend(reply.orders);
            merged.agreements.extend(reply.agreements);
        }
        Ok(merged)
    }

    /// Fetches one page of agreements. The first page comes with all waiting orders, and a later one with
    /// none.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable or refuses the request.
    pub async fn orders_page(
        &self,
        mut request: v1::ListOrdersRequest,
    ) -> Result<v1::ListOrdersReply> {
        let mut reply = ask!(self, market_client::MarketClient.list_orders, request.clone())?;
        if !request.cursor.is_empty() {
            (reply.orders, reply.next_orders_cursor) = (Vec::new(), Vec::new());
        }
        while !reply.next_orders_cursor.is_empty() {
            (request.all, request.orders_cursor) = (false, take(&mut reply.next_orders_cursor));
            let page = ask!(self, market_client::MarketClient.list_orders, request.clone())?;
            reply.orders.extend(page.orders);
            reply.next_orders_cursor = page.next_orders_cursor;
        }
        Ok(reply)
    }

    /// Fetches the orders and the agreements on all pages of a request.
    async fn all_orders(&self, mut request: v1::ListOrdersRequest) -> Result<v1::ListOrdersReply> {
        let mut reply = self.orders_page(request.clone()).await?;
        while !reply.next_cursor.is_empty() {
            request.cursor = take(&mut reply.next_cursor);
            let page = self.orders_page(request.clone()).await?;
            reply.agreements.extend(page.agreements);
            reply.next_cursor = page.next_cursor;
        }
        Ok(reply)
    }

    /// Fetches all open holds placed by or for an account, page by page.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable or refuses the request.
    pub async fn list_holds(&self, account: Vec<u8>) -> Result<Vec<v1::Hold>> {
        const PAGE: u32 = 1_000;
        let mut holds: Vec<v1::Hold> = Vec::new();
        loop {
            let after = holds.last().map(|hold| hold.id.clone()).unwrap_or_default();
            let request = v1::ListHoldsRequest { account: account.clone(), after, limit: PAGE };
            let page =
                ask!(self, accounts_client::AccountsClient.list_holds, request.clone())?.holds;
            let last = (page.len() as u32) < PAGE;
            holds.extend(page);
            if last {
                return Ok(holds);
            }
        }
    }

    /// Fetches all accounts of the cluster, page by page.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable or refuses the request.
    pub async fn list_accounts(&self) -> Result<v1::ListAccountsReply> {
        const PAGE: u32 = 1_000;
        let mut merged = v1::ListAccountsReply::default();
        loop {
            let after =
                merged.accounts.last().map(|account| account.id.clone()).unwrap_or_default();
            let request = v1::ListAccountsRequest { after, limit: PAGE };
            let page = ask!(self, accounts_client::AccountsClient.list_accounts, request.clone())?;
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
    ///
    /// # Errors
    /// Fails if the cluster is unreachable or refuses the request.
    pub async fn drilling(&self, units: u32) -> Result<v1::GetDrillingReply> {
        ask!(self, drilling_client::DrillingClient.get_drilling, v1::GetDrillingRequest { units })
    }

    /// Fetches where an array job runs, which machines could run it, and why it is waiting.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable or refuses the request.
    pub async fn explain_array(
        &self,
        request: &v1::ExplainArrayRequest,
    ) -> Result<v1::ExplainArrayReply> {
        ask!(self, jobs_client::JobsClient.explain_array, request.clone())
    }
}
