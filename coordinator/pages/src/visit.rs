//! One request: what it asks, who asks, and how the cluster stands.

use crate::{
    form::Form,
    problem::{Problem, Result},
    site::{Site, ask},
};
use actix_web::{HttpRequest, http::header, web::Data};
use matrixai_proto::{
    envelope,
    v1::{self, accounts_client::AccountsClient, cluster_client::ClusterClient},
};
use prost::Message as _;
use std::time::Duration;
use tonic::Code;

/// How long a quorum has to confirm a balance before the coordinator's own view is shown, and called that.
const QUORUM_WAIT: Duration = Duration::from_millis(1_500);
/// Life of an envelope, ms; the cluster allows ten minutes.
const EXPIRY_MS: u64 = 300_000;

/// What every page begins with.
#[derive(Debug)]
pub(crate) struct Visit {
    pub(crate) site: Data<Site>,
    pub(crate) request: HttpRequest,
    pub(crate) query: Form,
    pub(crate) status: v1::GetStatusReply,
    pub(crate) genesis: v1::Genesis,
    /// The visitor's public key. From a browser it only chooses what is shown: all of that is public.
    pub(crate) key: Option<Vec<u8>>,
    /// The account that the key signs for.
    pub(crate) account: Option<v1::Account>,
    /// Whether a quorum has confirmed that the account's figures are the newest.
    pub(crate) confirmed: bool,
}

impl Visit {
    /// # Errors
    /// Where no coordinator of a cluster answers.
    pub(crate) async fn begin(site: Data<Site>, request: HttpRequest) -> Result<Self> {
        let genesis = site.genesis().await?.clone();
        let status = ask!(site, ClusterClient.get_status, v1::GetStatusRequest {})?;
        let query = Form::parse(request.query_string());
        let mut visit = Self { site, request, query, status, genesis, key: None, account: None, confirmed: false };
        visit.key = match &visit.site.keeper {
            Some(keeper) => keeper.signer().map(|signer| signer.public_key().to_vec()),
            None => visit.cookie("key").filter(|key| key.len() == 32),
        };
        if let Some(key) = visit.key.clone() {
            visit.look_up(v1::GetAccountRequest { account: key }).await?;
        }
        Ok(visit)
    }

    /// Reads the account through the quorum. That also brings the coordinator's own view, which the page is made of, up to what the
    /// visitor has just done.
    async fn look_up(&mut self, request: v1::GetAccountRequest) -> Result<()> {
        let linearizable = self.site.read(async |wire| AccountsClient::new(wire).get_account(request.clone()).await);
        let found = match tokio::time::timeout(QUORUM_WAIT, linearizable).await {
            Ok(found) if found.as_ref().err().is_none_or(|status| status.code() == Code::NotFound) => {
                self.confirmed = true;
                found
            }
            _ => ask!(self.site, AccountsClient.get_account, request),
        };
        self.account = optional(found)?;
        Ok(())
    }

    /// The name of one of our cookies. It has the port: browsers send a host's cookies to all its ports, and keep keys by port.
    pub(crate) fn cookie_name(&self, name: &str) -> String {
        let host = self.request.headers().get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
        let port = host.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
        format!("{name}{}", port.map(|port| port.to_string()).unwrap_or_default())
    }

    /// The bytes that one of our cookies has in hex digits.
    pub(crate) fn cookie(&self, name: &str) -> Option<Vec<u8>> {
        let name = self.cookie_name(name);
        let lines = self.request.headers().get_all(header::COOKIE).filter_map(|line| line.to_str().ok());
        let mut cookies = lines.flat_map(|line| line.split(';')).filter_map(|cookie| cookie.trim().split_once('='));
        hex::decode(cookies.find(|(of, _)| *of == name)?.1).ok()
    }

    /// A part of the path, by its name in the route.
    pub(crate) fn part(&self, name: &str) -> &str {
        self.request.match_info().get(name).unwrap_or_default()
    }

    /// The id in the path, of which the first digits suffice.
    ///
    /// # Errors
    /// Where no such job, machine or account has them, or several do.
    pub(crate) async fn id(&self, kind: &str) -> Result<Vec<u8>> {
        let digits = self.part("id").trim_end_matches('…');
        if let Some(id) = hex::decode(digits).ok().filter(|id| id.len() == 20) {
            return Ok(id);
        }
        let request = v1::FindIdRequest { kind: kind.to_owned(), digits: digits.to_owned() };
        let mut ids = match ask!(self.site, ClusterClient.find_id, request) {
            Err(status) if status.code() == Code::InvalidArgument => Vec::new(),
            found => found?.ids,
        };
        match (ids.pop(), ids.is_empty()) {
            (Some(id), true) => Ok(id),
            (Some(_), false) => Err(Problem::absent(format!("More than one {kind} begins with these digits."))),
            (None, _) => Err(Problem::absent(format!("There is no {kind} of this id on this network."))),
        }
    }

    /// Whether an id is that of the visitor's account.
    pub(crate) fn is_own(&self, account: &[u8]) -> bool {
        self.account.as_ref().is_some_and(|own| own.id == account)
    }

    /// The id of the visitor's account; empty without one.
    pub(crate) fn own_id(&self) -> Vec<u8> {
        self.account.as_ref().map(|account| account.id.clone()).unwrap_or_default()
    }

    /// The network's fee, basis points.
    pub(crate) async fn fee_bp(&self) -> Result<u32> {
        Ok(ask!(self.site, ClusterClient.get_policy, v1::GetPolicyRequest {})?.fee_bp)
    }

    /// An envelope that the keeper has signed; none without his key.
    pub(crate) fn seal(&self, method: &str, payload: Vec<u8>) -> Option<v1::Envelope> {
        let signer = self.site.keeper.as_ref()?.signer()?;
        let cluster = self.status.cluster_id.as_slice().try_into().ok()?;
        Some(signer.seal(cluster, method, envelope::random().ok()?, self.expires_ms(), payload))
    }

    /// Ledger time at which what is signed now expires.
    pub(crate) fn expires_ms(&self) -> u64 {
        self.status.now_ms.saturating_add(EXPIRY_MS)
    }

    /// The visitor's claim to read what a job has made. A browser signs one for a few minutes, and sends it with that job's addresses.
    pub(crate) fn claim(&self, job: &[u8]) -> Option<v1::Envelope> {
        let payload = v1::ReadClaim { subject: job.to_vec(), job: Vec::new() }.encode_to_vec();
        self.seal(envelope::READ, payload).or_else(|| v1::Envelope::decode(self.cookie("claim")?.as_slice()).ok())
    }
}

/// None for what does not exist.
pub(crate) fn optional<T>(found: std::result::Result<T, tonic::Status>) -> Result<Option<T>> {
    match found {
        Err(status) if status.code() == Code::NotFound => Ok(None),
        found => Ok(Some(found?)),
    }
}
