//! Decodes the commands about members, and the administrators' actions in an organisation's network.

use super::values::optional_money;
use crate::{
    command::access::{GrantAccess, RevokeAccess},
    ids::{AccountId, JobId, VolumeId},
    outcome::{Detail, Refusal},
    rows::{
        access::{DelegatedKey, MemberRole, MemberTerms},
        admin::Action,
    },
};
use matrixai_proto::{convert, v1};
use matrixai_protocol::access::{
    ADMITTED_MAX, CANCELLED_MAX, DELETED_MAX, KEYS_PER_MEMBER_MAX, SELLERS_MAX, WEIGHT_MAX,
    is_label, is_portal_url,
};
use std::collections::BTreeSet;

fn bad<T>(reason: &str) -> Result<T, Refusal> {
    Err(Refusal::BadMember(Detail::new(reason)))
}

pub(super) fn grant(c: v1::GrantAccess) -> Result<GrantAccess, Refusal> {
    if !is_label(&c.name) {
        return bad("a name has 1 to 64 bytes and no control characters");
    }
    if c.keys.len() > KEYS_PER_MEMBER_MAX {
        return bad("a member has at most 16 keys");
    }
    let keys: Vec<DelegatedKey> = c.keys.into_iter().map(key).collect::<Result<_, _>>()?;
    if keys.iter().map(|of| of.key).collect::<BTreeSet<_>>().len() < keys.len() {
        return bad("a key is listed twice");
    }
    let terms = terms(&c.terms.unwrap_or_default())?;
    Ok(GrantAccess { name: c.name, terms, keys, updates: c.updates })
}

fn key(wire: v1::DelegatedKey) -> Result<DelegatedKey, Refusal> {
    Ok(DelegatedKey {
        key: convert::bytes("key", &wire.key)?,
        possession: convert::bytes::<64>("possession", &wire.possession)?.into(),
        expires_ms: if wire.expires_ms == 0 { u64::MAX } else { wire.expires_ms },
    })
}

fn terms(wire: &v1::MemberTerms) -> Result<MemberTerms, Refusal> {
    let Some(role) = MemberRole::ALL.into_iter().find(|role| role.as_str() == wire.role) else {
        return bad("the role must be read, submit or admin");
    };
    if wire.sellers.len() > SELLERS_MAX {
        return bad("a member can be limited to at most 16 sellers");
    }
    if wire.weight > WEIGHT_MAX {
        return bad("a weight is at most 1,000");
    }
    Ok(MemberTerms {
        role,
        daily_budget: optional_money("daily_budget", &wire.daily_budget)?.unwrap_or_default(),
        sellers: ids("seller", &wire.sellers, SELLERS_MAX, AccountId)?,
        cores_max: wire.cores_max,
        gpus_max: wire.gpus_max,
        weight: wire.weight.max(1),
    })
}

pub(super) fn revoke(c: v1::RevokeAccess) -> RevokeAccess {
    RevokeAccess { name: c.name, keeps_members: c.keeps_members }
}

/// Decodes a list of ids, and returns the distinct ones in order.
fn ids<T: Ord>(
    name: &'static str,
    wire: &[Vec<u8>],
    limit: usize,
    typed: fn([u8; 20]) -> T,
) -> Result<Vec<T>, Refusal> {
    if wire.len() > limit {
        return Err(Refusal::Malformed(Detail::new(format_args!(
            "a list has at most {limit} ids of a {name}"
        ))));
    }
    let ids = wire.iter().map(|id| convert::bytes(name, id).map(typed));
    Ok(ids.collect::<Result<BTreeSet<T>, _>>()?.into_iter().collect())
}

pub(super) fn admit(c: &v1::AdmitAccounts) -> Result<Action, Refusal> {
    ids("account", &c.accounts, ADMITTED_MAX, AccountId).map(Action::AdmitAccounts)
}

pub(super) fn cancel(c: &v1::CancelJobs) -> Result<Action, Refusal> {
    ids("job", &c.jobs, CANCELLED_MAX, JobId).map(Action::CancelJobs)
}

pub(super) fn delete(c: &v1::DeleteData) -> Result<Action, Refusal> {
    Ok(Action::DeleteData {
        jobs: ids("job", &c.jobs, DELETED_MAX, JobId)?,
        volumes: ids("volume", &c.volumes, DELETED_MAX, VolumeId)?,
    })
}

pub(super) fn portal(c: v1::SetPortal) -> Result<Action, Refusal> {
    if c.url.is_empty() || is_portal_url(&c.url) {
        return Ok(Action::SetPortal(c.url));
    }
    Err(Refusal::Malformed(Detail::new(
        "the portal's URL has the form https://HOST[:PORT], or http:// for a loopback address",
    )))
}
