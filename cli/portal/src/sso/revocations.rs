//! Records the status of each person's members while the portal runs.
//!
//! The ledger forgets a revoked member, and a revocation of the portal's key removes all members that it
//! has added. An individual revocation can therefore be recognised only while that key still exists, or
//! while the coordinator's bounded buffer still has the revocation's event.

use super::teams::{LONG_AGO_MS, Team};
use crate::{
    shared::Shared,
    store::{Membership, MembershipStatus, Person},
};
use matrixai_client::{Client, Result, ask, v1};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// The largest number of events that a coordinator lists.
const EVENTS_MAX: u32 = 1_000;

/// Compares the stored memberships with the ledger at an interval, for as long as the portal runs.
pub(super) async fn watch(shared: Arc<Shared>, teams: Arc<[Team]>, interval: Duration) {
    let mut reported = BTreeSet::new();
    loop {
        let (mut failures, mut accounts) = (BTreeSet::new(), BTreeSet::new());
        for team in teams.iter() {
            if accounts.insert(&team.account)
                && let Err(error) = observe(&shared, team).await
            {
                failures.insert(format!(
                    "The portal cannot check the team {:?} for revocations: {error}.",
                    team.rule.name
                ));
            }
        }
        for failure in failures.difference(&reported) {
            (shared.log)(failure);
        }
        reported = failures;
        tokio::time::sleep(interval).await;
    }
}

async fn observe(shared: &Shared, team: &Team) -> Result<()> {
    let (client, store) = (&shared.client, &shared.store);
    // The people are read first, so that a person who signs on meanwhile does not seem to be revoked.
    let people = store.people()?;
    let members = client.members(&team.account).await?;
    let members: BTreeMap<_, _> = members.into_iter().map(|of| (of.name, of.keys)).collect();
    for Person { label, memberships, .. } in people {
        let Some(old) = memberships.into_iter().find(|of| of.account == team.account) else {
            continue;
        };
        let mut new = old.clone();
        if let Some(keys) = members.get(&label) {
            let has_left = keys.iter().all(|key| key.expires_ms == LONG_AGO_MS);
            new.status = if has_left { MembershipStatus::Left } else { MembershipStatus::Member };
            new.portal_key = team.signer.public_key().to_vec();
        } else {
            new.status = revocation_status(client, &label, &old).await?;
        }
        if new.status != old.status || new.portal_key != old.portal_key {
            store.update_membership(&label, &new)?;
        }
        if new.status != old.status && new.status == MembershipStatus::Revoked {
            (shared.log)(&format!("The team {:?} has revoked {label}.", team.rule.name));
        }
    }
    Ok(())
}

/// Returns the way in which a member that the ledger no longer has was revoked.
pub(crate) async fn revocation_status(
    client: &Client,
    label: &str,
    membership: &Membership,
) -> Result<MembershipStatus> {
    use MembershipStatus::{Left, Member, Revoked, RevokedWithPortalKey};
    Ok(match membership.status {
        Revoked | RevokedWithPortalKey => membership.status,
        // Version 1 of the database did not record the key, and a person stays revoked in case of doubt.
        Member | Left if membership.portal_key.is_empty() => Revoked,
        Member | Left => {
            let account = client.account(&membership.portal_key).await?;
            if account.key_status != "revoked"
                || has_revocation_event(client, label, membership).await?
            {
                Revoked
            } else {
                RevokedWithPortalKey
            }
        }
    })
}

/// Whether a recent event reports the revocation of this member itself. The event of a sponsor's revocation
/// names only the sponsor.
async fn has_revocation_event(
    client: &Client,
    label: &str,
    membership: &Membership,
) -> Result<bool> {
    let request = v1::ListEventsRequest { topics: vec!["access".to_owned()], limit: EVENTS_MAX };
    let events = ask!(client, cluster_client::ClusterClient.list_events, request)?.events;
    let text = format!(" revoked {label:?}");
    Ok(events.iter().any(|event| {
        event.kind == "access.revoked"
            && event.subject == membership.account
            && event.now_ms > membership.granted_ms
            && event.text.contains(&text)
    }))
}
