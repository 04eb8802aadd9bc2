//! The operator's commands about the people who have signed on. They work while the service runs.

pub use crate::store::{Membership, MembershipStatus, Person};

use crate::{
    Settings, ledger, refusal,
    sso::{Team, revocation_status},
    store::Store,
};
use matrixai_client::{
    Client, Error, Result,
    v1::{self, command::Kind},
};

/// The result of an erasure.
#[derive(Debug, Default)]
pub struct Erased {
    /// The person's label, unless only subscriptions of an address were found.
    pub label: Option<String>,
    pub subscriptions: usize,
    /// The teams in which the person's member was revoked.
    pub revoked: Vec<String>,
    /// The teams that are no longer configured, so that the portal has no key to revoke the member.
    pub not_revoked: Vec<String>,
}

/// The result of a readmission. Each entry is a person with the name of a team.
#[derive(Debug, Default)]
pub struct Readmission {
    pub readmitted: Vec<(Person, String)>,
    /// The people who stay revoked, because the team has revoked them individually.
    pub skipped: Vec<(Person, String)>,
}

/// Lists the people in order of name.
///
/// # Errors
/// Fails if the database cannot be read.
pub fn list(settings: &Settings) -> Result<Vec<Person>> {
    Store::open_existing(&settings.data)?.people()
}

/// Revokes a person's members, and then deletes all that the portal stores about the person.
/// `person` is a label, a name or an e-mail address.
///
/// # Errors
/// Fails if nobody or several people match. Nothing is deleted if a revocation fails.
pub async fn erase(settings: &Settings, client: Client, person: &str) -> Result<Erased> {
    let (store, client) = open(settings, client).await?;
    let Some(found) = find(&store, person)? else {
        return match store.erase(None, person)?.len() {
            0 => Err(unknown(person)),
            subscriptions => Ok(Erased { subscriptions, ..Erased::default() }),
        };
    };
    let mut erased = Erased::default();
    // The running service also deletes a revoked member's subscriptions, so they are listed before the revocation.
    let mut subscriptions = store.subscriptions_of_member(&found.label)?;
    for Membership { account, team, .. } in found.memberships {
        if ledger::member(&client, &account, &found.label).await?.0.is_none() {
            continue;
        }
        let configured = match settings.teams.iter().find(|rule| rule.name == team) {
            Some(rule) => Some(Team::load(&client, rule).await?),
            None => None,
        };
        let Some(Team { signer, .. }) = configured.filter(|of| of.account == account) else {
            erased.not_revoked.push(team);
            continue;
        };
        let revocation = v1::RevokeAccess { name: found.label.clone(), keeps_members: false };
        client.submit_one(&signer, Kind::RevokeAccess(revocation)).await?;
        erased.revoked.push(team);
    }
    subscriptions.extend(store.erase(Some(&found.label), &found.email)?);
    Ok(Erased { label: Some(found.label), subscriptions: subscriptions.len(), ..erased })
}

/// Lets one person sign on again to the teams that have revoked them. Without a person, it readmits
/// everybody who was revoked together with the portal's key.
///
/// # Errors
/// Fails if nobody or several people match, or if the cluster is unreachable.
pub async fn readmit(
    settings: &Settings,
    client: Client,
    person: Option<&str>,
) -> Result<Readmission> {
    let (store, client) = open(settings, client).await?;
    let people = match person {
        Some(person) => vec![find(&store, person)?.ok_or_else(|| unknown(person))?],
        None => store.people()?,
    };
    let mut result = Readmission::default();
    for of in &people {
        for membership in &of.memberships {
            if ledger::member(&client, &membership.account, &of.label).await?.0.is_some() {
                continue;
            }
            let entry = (of.clone(), membership.team.clone());
            if person.is_none()
                && revocation_status(&client, &of.label, membership).await?
                    == MembershipStatus::Revoked
            {
                result.skipped.push(entry);
            } else {
                store.remove_membership(&of.label, &membership.account)?;
                result.readmitted.push(entry);
            }
        }
    }
    Ok(result)
}

async fn open(settings: &Settings, client: Client) -> Result<(Store, Client)> {
    let store = Store::open_existing(&settings.data)?;
    store.bind_to(&client.cluster_id())?;
    Ok((store, crate::service::with_reader(settings, client).await?))
}

fn find(store: &Store, person: &str) -> Result<Option<Person>> {
    let mut found = store.find_people(person)?;
    if found.len() > 1 {
        let labels: Vec<&str> = found.iter().map(|of| of.label.as_str()).collect();
        return Err(Error::usage(format!(
            "several people match {person:?}: name one of {}",
            labels.join(", ")
        )));
    }
    Ok(found.pop())
}

fn unknown(person: &str) -> Error {
    refusal(
        "unknown_person",
        format!("the portal knows nobody with the label, name or address {person:?}"),
    )
    .with_hint(": `matrixai portal people` lists them")
}
