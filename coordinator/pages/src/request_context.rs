//! The context of one request: its query, the visitor's identity and the cluster's status.

use crate::{
    cookies::{cookie, cookie_name},
    form::Form,
    html::Html,
    membership::{self, Exclusion},
    problem::{PageError, Result},
    roles::{self, Role},
    site::{Site, ask},
};
use actix_web::{HttpRequest, web::Data};
use matrixai_proto::{
    envelope,
    v1::{self, accounts_client::AccountsClient, cluster_client::ClusterClient},
};
use matrixai_protocol::access::is_portal_url;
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
    /// The site, which forwards the visitor's membership claim with every call.
    pub(crate) site: Data<Site>,
    pub(crate) request: HttpRequest,
    pub(crate) query: Form,
    pub(crate) status: v1::GetStatusReply,
    pub(crate) genesis: v1::Genesis,
    /// The visitor's public key. A key from a browser is not authenticated, and only selects which
    /// public data is shown.
    pub(crate) key: Option<Vec<u8>>,
    /// The account that the visitor's key signs for. For a delegated key, this is the team's account.
    pub(crate) account: Option<v1::Account>,
    /// The reason why the visitor is not signed in, if the network is closed or a delegated key has lapsed.
    pub(crate) exclusion: Option<Exclusion>,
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
        let (site, claim) = match site.agent {
            _ if !status.requires_membership => (site, None),
            Some(_) => (Data::new(site.as_host(&status)), None),
            None => {
                let claim = membership::membership_claim(&request);
                (Data::new(site.with_membership(claim.as_deref())), claim)
            }
        };
        let exclusion = match status.requires_membership {
            true => membership::exclusion(&site).await?,
            false => None,
        };
        let query = Form::parse(request.query_string());
        let mut context = Self {
            site,
            request,
            query,
            status,
            genesis,
            key: None,
            account: None,
            exclusion,
            confirmed: false,
        };
        context.key = match &context.site.agent {
            Some(agent) => agent.signer().map(|signer| signer.public_key().to_vec()),
            None => {
                let claim = claim.and_then(|claim| v1::Envelope::decode(claim.as_slice()).ok());
                let key = claim.map(|claim| claim.key).or_else(|| context.cookie("key"));
                key.filter(|key| key.len() == 32)
            }
        };
        if let Some(key) = context.key.clone().filter(|_| context.exclusion.is_none()) {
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
        let account = optional(found)?;
        self.exclusion = account.as_ref().and_then(Exclusion::of_account);
        self.account = account.filter(|_| self.exclusion.is_none());
        Ok(())
    }

    /// Returns the full name of one of the site's cookies.
    pub(crate) fn cookie_name(&self, name: &str) -> String {
        cookie_name(&self.request, name)
    }

    /// Returns the hex-decoded value of one of the site's cookies.
    pub(crate) fn cookie(&self, name: &str) -> Option<Vec<u8>> {
        cookie(&self.request, name)
    }

    /// Whether a closed network refuses to show its data to the visitor.
    pub(crate) const fn is_excluded(&self) -> bool {
        self.status.requires_membership && self.exclusion.is_some()
    }

    /// Returns the origin of the portal through which the browser's wallet can sign on, if there is one.
    pub(crate) fn portal(&self) -> Option<&str> {
        Some(self.status.portal.as_str())
            .filter(|url| self.site.agent.is_none() && is_portal_url(url))
    }

    /// Whether a visitor without an account is asked to sign in, instead of to open an account.
    pub(crate) const fn expects_sign_in(&self) -> bool {
        self.exclusion.is_some() || !self.status.portal.is_empty()
    }

    /// Returns the member as which the visitor is signed in, unless the key is the account's own.
    pub(crate) fn member(&self) -> Option<&v1::Member> {
        self.account.as_ref()?.member.as_ref()
    }

    /// Whether the visitor's key has at least this role. A visitor who is not a member is not restricted.
    pub(crate) fn permits(&self, role: Role) -> bool {
        Role::of(self.member()) >= role
    }

    /// Returns `controls` if the visitor has this role, and otherwise a note that `purpose` needs it.
    pub(crate) fn restricted(&self, role: Role, purpose: &str, controls: Html) -> Html {
        if self.permits(role) { controls } else { role.needed_to(purpose) }
    }

    /// Whether the visitor may stop a job.
    pub(crate) fn manages(&self, job: &v1::Job) -> bool {
        self.is_own(&job.owner) && roles::manages(self.member(), job)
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

    /// Returns the visitor's signed claim to read a job's output or an account's storage. A browser signs
    /// a claim that lasts a few minutes, and sends it as a cookie with requests for that page.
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
