//! The members of an account and their delegated keys.

pub use crate::label::check_label;
pub use matrixai_encryption::ownership::has_consented;

use crate::{Client, Error, Result, ask};
use matrixai_encryption::ownership::delegations;
use matrixai_proto::{envelope::Signer, v1};
use matrixai_protocol::{access::delegation_consent, ids::account_id};
use matrixai_state::access::CHAIN_MAX;

/// The most members in one reply, and the most names in one request.
const PAGE: usize = 1_000;

/// Returns a key with its signed consent to act for an account. An expiry of 0 ms means none.
pub fn consent(
    cluster_id: &[u8; 32],
    account: &[u8],
    key: &Signer,
    expires_ms: u64,
) -> v1::DelegatedKey {
    v1::DelegatedKey {
        key: key.public_key().into(),
        possession: key.sign_raw(&delegation_consent(cluster_id, account)).into(),
        expires_ms,
    }
}

/// Returns whether a member has the role `submit`, which manages only its own work.
pub fn is_submitter(member: &v1::Member) -> bool {
    member.terms.as_ref().is_some_and(|terms| terms.role == "submit")
}

impl Client {
    /// Fetches all members of an account in order of name, page by page.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable or has no such account.
    pub async fn members(&self, account: &[u8]) -> Result<Vec<v1::Member>> {
        let mut members: Vec<v1::Member> = Vec::new();
        loop {
            let after = members.last().map(|member| member.name.clone()).unwrap_or_default();
            let request = v1::ListMembersRequest {
                account: account.into(),
                after,
                limit: PAGE as u32,
                name: String::new(),
            };
            let page = ask!(self, teams_client::TeamsClient.list_members, request.clone())?.members;
            let is_last = page.len() < PAGE;
            members.extend(page);
            if is_last {
                return Ok(members);
            }
        }
    }

    /// Fetches one member of an account.
    ///
    /// # Errors
    /// Fails with the name `unknown_member` if the account has none of this name.
    pub async fn member(&self, account: &[u8], name: &str) -> Result<v1::Member> {
        check_label("a member's name", name)?;
        let request = v1::ListMembersRequest {
            account: account.into(),
            name: name.to_owned(),
            ..Default::default()
        };
        ask!(self, teams_client::TeamsClient.list_members, request.clone())?
            .members
            .pop()
            .ok_or_else(|| {
                Error::refused(format!("the account has no member {name:?}"))
                    .with_hint(": `matrixai access list` shows its members")
                    .named("unknown_member")
            })
    }

    /// Fetches the open jobs, orders and rentals of members, who may have been revoked.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable or has no such account.
    pub async fn member_work(
        &self,
        account: &[u8],
        names: &[String],
    ) -> Result<v1::ListMemberWorkReply> {
        let mut all = v1::ListMemberWorkReply::default();
        for names in names.chunks(PAGE) {
            let request =
                v1::ListMemberWorkRequest { account: account.into(), names: names.into() };
            let work = ask!(self, teams_client::TeamsClient.list_member_work, request.clone())?;
            all.jobs.extend(work.jobs);
            all.recurring_jobs.extend(work.recurring_jobs);
            all.orders.extend(work.orders);
            all.agreements.extend(work.agreements);
        }
        Ok(all)
    }

    /// Returns a query for each list of sellers that limits whom the reader's key may pay.
    pub(crate) async fn seller_conditions(&self) -> Result<Vec<String>> {
        let Some(reader) = self.reader() else { return Ok(Vec::new()) };
        let ((account, mut next), mut conditions) = (self.own_membership(reader).await, Vec::new());
        for _ in 0..CHAIN_MAX {
            let Some(member) = next.take() else { break };
            let sellers = member.terms.unwrap_or_default().sellers;
            let sellers =
                Vec::from_iter(sellers.iter().map(|id| format!("\"{}\"", hex::encode(id))));
            conditions
                .extend((!sellers.is_empty()).then(|| format!("owner in [{}]", sellers.join(","))));
            if !member.sponsor.is_empty() {
                next = Some(self.member(&account, &member.sponsor).await?);
            }
        }
        conditions.dedup();
        Ok(conditions)
    }

    /// Returns whether signatures prove that an account has delegated a key, now or earlier.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable.
    pub async fn has_delegated(&self, account: &[u8], key: &[u8]) -> Result<bool> {
        let (cluster, Ok(public_key)) = (self.cluster_id(), key.try_into()) else {
            return Ok(false);
        };
        let own = self.account_keys(account, account).await?;
        let grants = self.key_changes(&account_id(&cluster, public_key)).await?;
        Ok(delegations(&cluster, |signer| own.contains(signer), &grants).contains_key(key))
    }

    /// Returns the account for which a key is delegated, or `None` if it is an account's own. The key's own signed
    /// consent proves the answer, so a coordinator cannot substitute another account.
    pub(crate) async fn team_of(&self, signer: &Signer) -> Result<Option<v1::Account>> {
        let account = match self.account(&signer.public_key()).await {
            Err(error) if error.name() == "not_found" => return Ok(None),
            account => account?,
        };
        let Some(member) = &account.member else { return Ok(None) };
        let own = consent(&self.cluster_id(), &account.id, signer, 0);
        if !member.keys.iter().any(|of| of.possession == own.possession) {
            return Err(Error::refused(
                "the coordinators name a team that this key has not agreed to join",
            )
            .named("tampered"));
        }
        Ok(Some(account))
    }
}
