//! The reads of accounts and members that both halves of the portal need.

use crate::refusal;
use matrixai_client::{Client, ErrorKind, Result, ask, v1};

/// The name of the error for an account or a job that does not exist.
pub(crate) const NOT_FOUND: &str = "not_found";

/// Returns the account for which a key can act now. It has a `member` if the key is delegated.
pub(crate) async fn account_of_key(client: &Client, key: &[u8]) -> Result<v1::Account> {
    let invalid = |reason: &str| refusal("invalid_key", format!("The key {reason}."));
    let account = client.account(key).await.map_err(|error| match error.kind() {
        ErrorKind::Refused if error.name() == NOT_FOUND => invalid("belongs to no account"),
        _ => error,
    })?;
    match account.key_status.as_str() {
        "valid" if account.member.is_some() => Ok(account),
        "" if account.key == key => Ok(account),
        "expired" => Err(invalid(
            "has expired. Renew it with `matrixai login --sso`, or ask your team's admin to run `matrixai access update NAME --expires TIME`",
        )),
        _ => Err(invalid("was revoked or replaced")),
    }
}

/// Returns a member of an account unless it was revoked, and the ledger time of that read.
pub(crate) async fn member(
    client: &Client,
    account: &[u8],
    name: &str,
) -> Result<(Option<v1::Member>, u64)> {
    let request = v1::ListMembersRequest {
        account: account.to_vec(),
        name: name.to_owned(),
        limit: 1,
        ..Default::default()
    };
    let reply = ask!(client, teams_client::TeamsClient.list_members, request)?;
    Ok((reply.members.into_iter().find(|member| member.name == name), reply.now_ms))
}

pub(crate) fn role(member: &v1::Member) -> &str {
    member.terms.as_ref().map_or("", |terms| &terms.role)
}

/// Returns the ledger time at which a key expires, or `u64::MAX` if it never does.
pub(crate) const fn expiry_ms(key: &v1::DelegatedKey) -> u64 {
    if key.expires_ms == 0 { u64::MAX } else { key.expires_ms }
}
