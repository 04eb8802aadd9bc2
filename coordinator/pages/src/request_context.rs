//! The context of one request: its query, the visitor's identity and the cluster's status.

use crate::{
    form::Form,
    problem::{PageError, Result},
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

/// The time limit for a quorum to confirm a balance. After it, the coordinator's local value is
/// shown and marked as not confirmed.
const QUORUM_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The lifetime of an envelope, in milliseconds. The cluster allows at most ten minutes.
const EXPIRY_MS: u64 = 300_000;

/// The data that is loaded at the start of every HTTP request to the web site.
#[derive(Debug)]
pub(crate) struct RequestContext {
    pub(crate) site: Data<Site>,
    pub(crate) request: HttpRequest,
    pub(crate) query: Form,
    pub(crate) status: v1::GetStatusReply,
    pub(crate) genesis: v1::Genesis,
    /// The visitor's public key. A key from a browser is not authenticated, and only selects which
    /// public data is shown.
    pub(crate) key: Option<Vec<u8>>,
    /// The account that the visitor's key signs for.
    pub(crate) account: Option<v1::Account>,
    /// Whether a quorum has confirmed that the account's data is up to date.
    pub(crate) confirmed: bool,
}

impl RequestContext {
    /// Loads the context of a request.
    ///
    /// # Errors
    /// Fails if no coordinator of a bootstrapped cluster responds.
    pub(crate) async fn load(site: Data<Site>, request: HttpRequest) -> Result<Self> {
        let genesis = site.genesis().await?.clone();
        let status = ask!(site, ClusterClient.get_status, v1::GetStatusRequest {})?;
        let query = Form::parse(request.query_string());
        let mut context = Self {
            site,
            request,
            query,
            status,
            genesis,
            key: None,
            account: None,
            confirmed: false,
        };
        context.key = match &context.site.agent {
            Some(agent) => agent.signer().map(|signer| signer.public_key().to_vec()),
            None => context.cookie("key").filter(|key| key.len() == 32),
        };
        if let Some(key) = context.key.clone() {
            context.load_account(v1::GetAccountRequest { account: key }).await?;
        }
        Ok(context)
    }

    /// Loads the account with a linearizable read. This also makes the coordinator's local state,
    /// from which the page is rendered, include the visitor's latest action.
    async fn load_account(&mut self, request: v1::GetAccountRequest) -> Result<()> {
        let linearizable = self
            .site
            .read(async |channel| AccountsClient::new(channel).get_account(request.clone()).await);
        let found = match tokio::time::timeout(QUORUM_TIMEOUT, linearizable).await {
            Ok(found)
                if found.as_ref().err().is_none_or(|status| status.code() == Code::NotFound) =>
            {
                self.confirmed = true;
                found
            }
            _ => ask!(self.site, AccountsClient.get_account, request),
        };
        self.account = optional(found)?;
        Ok(())
    }

    /// Returns the name of one of the site's cookies. The name includes the port, because browsers
    /// share cookies across a host's ports but store keys per port.
    pub(crate) fn cookie_name(&self, name: &str) -> String {
        let host = self
            .request
            .headers()
            .get(header::HOST)
            .and_then(|host| host.to_str().ok())
            .unwrap_or_default();
        let port = host.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
        format!("{name}{}", port.map(|port| port.to_string()).unwrap_or_default())
    }

    /// Returns the hex-decoded value of one of the site's cookies.
    pub(crate) fn cookie(&self, name: &str) -> Option<Vec<u8>> {
        let name = self.cookie_name(name);
        let lines =
            self.request.headers().get_all(header::COOKIE).filter_map(|line| line.to_str().ok());
        let mut cookies = lines
            .flat_map(|line| line.split(';'))
            .filter_map(|cookie| cookie.trim().split_once('='));
        hex::decode(cookies.find(|(of, _)| *of == name)?.1).ok()
    }

    /// Returns a path parameter by its name in the route.
    pub(crate) fn path_param(&self, name: &str) -> &str {
        self.request.match_info().get(name).unwrap_or_default()
    }

    /// Resolves the id in the path, which may be abbreviated to a unique prefix.
    ///
    /// # Errors
    /// Fails if no job, machine or account matches the prefix, or if several do.
    pub(crate) async fn id(&self, kind: &str) -> Result<Vec<u8>> {
        let digits = self.path_param("id").trim_end_matches('…');
        if let Some(id) = hex::decode(digits).ok().filter(|id| id.len() == 20) {
            return Ok(id);
        }
        let request = v1::FindIdRequest {
            kind: kind.to_owned(),
            digits: digits.to_owned(),
            owner: self.own_id(),
        };
        let mut ids = match ask!(self.site, ClusterClient.find_id, request) {
            Err(status) if status.code() == Code::InvalidArgument => Vec::new(),
            found => found?.ids,
        };
        match (ids.pop(), ids.is_empty()) {
            (Some(id), true) => Ok(id),
            (Some(_), false) => Err(PageError::not_found(format!(
                "More than one {kind} has an id with this prefix. Use more digits."
            ))),
            (None, _) => Err(PageError::not_found(format!(
                "There is no {kind} with this id on this network."
            ))),
        }
    }

    /// Whether an account id belongs to the visitor who made the request.
    pub(crate) fn is_own(&self, account: &[u8]) -> bool {
        self.account.as_ref().is_some_and(|own| own.id == account)
    }

    /// Returns the id of the visitor's account, or an empty id if there is none.
    pub(crate) fn own_id(&self) -> Vec<u8> {
        self.account.as_ref().map(|account| account.id.clone()).unwrap_or_default()
    }

    /// Returns the network's fee, in basis points.
    pub(crate) async fn fee_bp(&self) -> Result<u32> {
        Ok(ask!(self.site, ClusterClient.get_policy, v1::GetPolicyRequest {})?.fee_bp)
    }

    /// Signs an envelope with the local agent's key. Returns `None` if there is no such key.
    pub(crate) fn seal(&self, method: &str, payload: Vec<u8>) -> Option<v1::Envelope> {
        let signer = self.site.agent.as_ref()?.signer()?;
        let cluster = self.status.cluster_id.as_slice().try_into().ok()?;
        Some(signer.seal(cluster, method, envelope::random().ok()?, self.expires_ms(), payload))
    }

    /// Returns the ledger time at which an envelope of commands that is signed now expires.
    pub(crate) fn expires_ms(&self) -> u64 {
        self.status.now_ms.saturating_add(EXPIRY_MS)
    }

    /// Returns the visitor's signed claim to read a job's output. A browser signs a claim that
    /// lasts a few minutes, and sends it as a cookie with requests for that job.
    pub(crate) fn claim(&self, job: &[u8]) -> Option<v1::Envelope> {
        let payload = v1::ReadClaim { subject: job.to_vec(), job: Vec::new() }.encode_to_vec();
        self.seal(envelope::READ, payload)
            .or_else(|| v1::Envelope::decode(self.cookie("claim")?.as_slice()).ok())
    }
}

/// Converts a gRPC NOT_FOUND status into `None`.
pub(crate) fn optional<T>(found: std::result::Result<T, tonic::Status>) -> Result<Option<T>> {
    match found {
        Err(status) if status.code() == Code::NotFound => Ok(None),
        found => Ok(Some(found?)),
    }
}
