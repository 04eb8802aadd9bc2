//! Maps a person's groups to teams, and keeps the person's members in the ledger consistent with them.

use super::Claims;
use crate::{
    api::{Granted, RefusedTeam},
    ledger, refusal,
    settings::TeamRule,
    shared::Shared,
};
use matrixai_client::{
    Client, Error, ErrorKind, Result, Signer, keys, rpc,
    v1::{self, command::Kind},
};
use matrixai_protocol::money::units;

/// The group of a rule that admits everybody whom the provider signs on.
const EVERYBODY: &str = "*";
/// The expiry of the keys of a person who has left a team's groups.
pub(super) const LONG_AGO_MS: u64 = 1;

/// A rule of the configuration, with the key that manages its team's members.
pub(crate) struct Team {
    pub(crate) rule: TeamRule,
    pub(crate) account: Vec<u8>,
    pub(crate) signer: Signer,
}

/// The most that the portal's key can grant under a rule at the moment.
struct Grantable {
    terms: v1::MemberTerms,
    expires_ms: u64,
}

impl Team {
    /// Reads a rule's key and finds its account. The key need not be valid any longer.
    pub(crate) async fn load(client: &Client, rule: &TeamRule) -> Result<Self> {
        let signer = keys::read(&rule.key_file)?;
        let account = client.account(&signer.public_key()).await.map_err(|error| {
            let error = match error.name() {
                ledger::NOT_FOUND => refusal("invalid_key", "The key belongs to no account."),
                _ => error,
            };
            error.context(rule.key_file.display())
        })?;
        Ok(Self { rule: rule.clone(), account: account.id, signer })
    }

    /// Returns the rule's terms within the limits of the portal's own key, or refuses with `team_unavailable`.
    async fn grantable(&self, client: &Client) -> Result<Grantable> {
        let unavailable = |reason: &str| {
            refusal(
                "team_unavailable",
                format!(
                    "Nobody can sign on to the team {:?}, because the portal's key for it {reason}. The operator must renew or replace that key.",
                    self.rule.name
                ),
            )
        };
        let (own_key, mut terms) = (self.signer.public_key(), self.rule.terms()?);
        let account = client.account(&own_key).await?;
        let own = match (account.key_status.as_str(), account.member) {
            ("valid", Some(member)) => member,
            ("", _) if account.key == own_key => {
                return Ok(Grantable { terms, expires_ms: u64::MAX });
            }
            ("expired", _) => return Err(unavailable("has expired")),
            _ => return Err(unavailable("was revoked or replaced")),
        };
        let limits = own.terms.unwrap_or_default();
        if limits.role != "admin" {
            return Err(unavailable("does not have the role admin"));
        }
        if units(&limits.daily_budget) < units(&terms.daily_budget) {
            terms.daily_budget = limits.daily_budget;
        }
        // Zero means that there is no limit.
        let stricter = |a: u32, b: u32| if a == 0 || b == 0 { a.max(b) } else { a.min(b) };
        terms.cores_max = stricter(terms.cores_max, limits.cores_max);
        terms.gpus_max = stricter(terms.gpus_max, limits.gpus_max);
        let expires_ms =
            own.keys.iter().find(|of| of.key == own_key).map_or(u64::MAX, ledger::expiry_ms);
        Ok(Grantable { terms, expires_ms })
    }

    /// Loads all rules, and logs a warning for each one that its key cannot grant in full.
    pub(super) async fn load_all(shared: &Shared, rules: &[TeamRule]) -> Result<Vec<Self>> {
        let client = &shared.client;
        let mut teams: Vec<Self> = Vec::new();
        for rule in rules {
            let team = Self::load(client, rule).await?;
            if let Some(other) =
                teams.iter().find(|of| of.account == team.account && of.rule.name != rule.name)
            {
                return Err(Error::usage(format!(
                    "the teams {:?} and {:?} are the same account: give their entries one name",
                    other.rule.name, rule.name
                )));
            }
            let file = rule.key_file.display();
            match team.grantable(client).await {
                Ok(grantable) if grantable.terms == rule.terms()? => {}
                Ok(_) => (shared.log)(&format!(
                    "Warning: The key in {file} has lower limits than the group {:?} of the team {:?}, so that group gets the key's limits. `matrixai access update` raises them.",
                    rule.group, rule.name
                )),
                Err(error) if error.kind() == ErrorKind::Refused => {
                    (shared.log)(&format!("Warning about {file}: {}", error.message()));
                }
                Err(error) => return Err(error),
            }
            teams.push(team);
        }
        Ok(teams)
    }

    /// Adds or renews a person's key, which expires no later than the portal's own key.
    pub(super) async fn grant(
        &self,
        shared: &Shared,
        claims: &Claims,
        key: v1::DelegatedKey,
        lifetime_ms: u64,
    ) -> Result<Granted> {
        let (Shared { client, store, .. }, own_key) = (shared, self.signer.public_key());
        let Grantable { terms, expires_ms } = self.grantable(client).await?;
        let now_ms = client.ledger_ms().await?;
        let expires_ms = expires_ms.min(now_ms + lifetime_ms);
        let label = store.save_person(claims)?;
        let mut commands =
            vec![update(&label, terms.clone(), vec![v1::DelegatedKey { expires_ms, ..key }])];
        if store.verified_email(&self.account, &label)?.is_some() {
            // An update without keys fails for a revoked member, so this batch cannot undo a revocation
            // that has happened since the sign-on.
            commands.insert(0, update(&label, terms, Vec::new()));
        }
        let outcomes = client.submit_linked(&self.signer, commands).await?;
        if let Some(refused) =
            outcomes.iter().filter(|of| of.code != 0).min_by_key(|of| of.name == "linked_refused")
        {
            return Err(if refused.name == "unknown_member" {
                revoked()
            } else {
                rpc::refusal(refused)
            });
        }
        store.add_membership(&label, &self.account, &self.rule.name, &own_key, now_ms)?;
        (shared.log)(&format!(
            "{label} has signed on to the team {:?} with the role {}.",
            self.rule.name, self.rule.role
        ));
        Ok(Granted {
            team: self.rule.name.clone(),
            account: hex::encode(&self.account),
            member: label,
            role: self.rule.role.clone(),
            expires_ms,
        })
    }
}

/// Applies a person's current groups to all teams that the person has joined before. Returns the positions
/// of the rules under which the person may get a key, and the teams that refuse the person despite a
/// matching group. One team's refusal does not affect the others.
pub(super) async fn reconcile(
    shared: &Shared,
    teams: &[Team],
    claims: &Claims,
) -> Result<(Vec<usize>, Vec<RefusedTeam>)> {
    let mut matching: Vec<usize> = Vec::new();
    for (position, Team { rule, account, .. }) in teams.iter().enumerate() {
        let is_first = matching.iter().all(|earlier| teams[*earlier].account != *account);
        if is_first && (rule.group == EVERYBODY || claims.groups.contains(&rule.group)) {
            matching.push(position);
        }
    }
    let person = shared.store.person_of(claims)?;
    let (label, memberships) = match &person {
        Some(person) => (person.label.as_str(), person.memberships.as_slice()),
        None => ("a new person", [].as_slice()),
    };
    for membership in memberships {
        let is_team = |team: &&Team| team.account == membership.account;
        if !matching.iter().any(|position| is_team(&&teams[*position]))
            && let Some(team) = teams.iter().find(is_team)
        {
            match end_access(shared, team, label).await {
                Err(error) if error.kind() == ErrorKind::Refused => (shared.log)(&format!(
                    "The portal cannot end the keys of {label} in the team {:?}: {error}.",
                    team.rule.name
                )),
                ended => ended?,
            }
        }
    }
    let log_refusal = |error: &Error| {
        (shared.log)(&format!(
            "The portal has refused a sign-on of {label} with the groups {} ({}): {}",
            claims.groups_text(),
            error.name(),
            error.message()
        ));
    };
    let (mut admitted, mut refused) = (Vec::new(), Vec::new());
    for position in matching {
        let team = &teams[position];
        let has_joined = memberships.iter().any(|of| of.account == team.account);
        match apply_terms(shared, team, has_joined.then_some(label)).await {
            Ok(()) => admitted.push(position),
            Err(error) if error.kind() == ErrorKind::Refused => {
                log_refusal(&error);
                refused.push(RefusedTeam {
                    team: team.rule.name.clone(),
                    error: error.name().into(),
                    message: error.message().into(),
                });
            }
            Err(error) => return Err(error),
        }
    }
    if !admitted.is_empty() {
        return Ok((admitted, refused));
    }
    if let Some(first) = refused.first() {
        return Err(first.to_error());
    }
    let error = refusal(
        "no_team",
        "None of your groups belongs to a team. Ask the operator to add you to one.",
    );
    log_refusal(&error);
    Err(error)
}

/// Checks that a team can admit a person, and updates the person's member if the person has joined before.
async fn apply_terms(shared: &Shared, team: &Team, label: Option<&str>) -> Result<()> {
    let terms = team.grantable(&shared.client).await?.terms;
    let Some(label) = label else { return Ok(()) };
    let member =
        ledger::member(&shared.client, &team.account, label).await?.0.ok_or_else(revoked)?;
    if member.terms.as_ref() != Some(&terms) {
        shared.client.submit_one(&team.signer, update(label, terms, Vec::new())).await?;
    }
    if team.rule.role != "admin" {
        revoke_added_members(shared, team, label).await?;
    }
    Ok(())
}

/// Ends the keys of a person who has left a team's groups. The keys expire and are not revoked, and the
/// subscriptions stay, so that a mistake at the provider loses neither encrypted jobs nor subscriptions.
async fn end_access(shared: &Shared, team: &Team, label: &str) -> Result<()> {
    let Some(member) = ledger::member(&shared.client, &team.account, label).await?.0 else {
        return Ok(());
    };
    let keys = member.keys.into_iter().filter(|key| key.expires_ms != LONG_AGO_MS);
    let keys: Vec<_> =
        keys.map(|key| v1::DelegatedKey { expires_ms: LONG_AGO_MS, ..key }).collect();
    if !keys.is_empty() {
        // The member's former terms may exceed the present limits of the portal's key.
        let role = member.terms.unwrap_or_default().role;
        let terms = v1::MemberTerms { role, ..team.grantable(&shared.client).await?.terms };
        shared.client.submit_one(&team.signer, update(label, terms, keys)).await?;
        (shared.log)(&format!(
            "{label} has left the groups of the team {:?}, so its keys have expired.",
            team.rule.name
        ));
    }
    revoke_added_members(shared, team, label).await
}

/// Revokes the members that a former admin has added, with all that they have added. The portal cannot
/// make their keys expire instead, because only a member's sponsor may change it.
async fn revoke_added_members(shared: &Shared, team: &Team, label: &str) -> Result<()> {
    let members = shared.client.members(&team.account).await?;
    for member in members {
        if member.sponsor != label {
            continue;
        }
        let revocation = v1::RevokeAccess { name: member.name, keeps_members: false };
        match shared.client.submit_one(&team.signer, Kind::RevokeAccess(revocation)).await {
            Ok(_) => (shared.log)(&format!(
                "The portal has revoked a member that {label} had added as an admin of the team {:?}.",
                team.rule.name
            )),
            Err(error) if error.name() == "unknown_member" => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn update(label: &str, terms: v1::MemberTerms, keys: Vec<v1::DelegatedKey>) -> Kind {
    Kind::GrantAccess(v1::GrantAccess {
        name: label.to_owned(),
        terms: Some(terms),
        keys,
        updates: true,
    })
}

fn revoked() -> Error {
    refusal(
        "access_revoked",
        "Your team has revoked your access. The operator can restore it with `matrixai portal readmit`.",
    )
}
