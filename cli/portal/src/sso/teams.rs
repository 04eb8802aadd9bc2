//! Maps a person's groups to teams, and keeps the person's members in the ledger consistent with them.

use super::Claims;
use crate::{api::Granted, ledger, refusal, settings::TeamRule, shared::Shared};
use matrixai_client::{
    Client, Error, Result, Signer, keys, rpc,
    v1::{self, command::Kind},
};
use matrixai_protocol::money::units;

/// The group of a rule that admits everybody whom the provider signs on.
const EVERYBODY: &str = "*";

/// A rule of the configuration, with the key that manages its team's members.
pub(crate) struct Team {
    pub(crate) rule: TeamRule,
    pub(crate) account: Vec<u8>,
    pub(crate) signer: Signer,
}

impl Team {
    /// Reads a rule's key, and checks that it can grant the rule's role and budget.
    pub(crate) async fn load(client: &Client, rule: &TeamRule) -> Result<Self> {
        let signer = keys::read(&rule.key_file)?;
        let file = rule.key_file.display();
        let account = ledger::account_of_key(client, &signer.public_key())
            .await
            .map_err(|error| error.context(&file))?;
        if let Some(own) = account.member.and_then(|member| member.terms) {
            if own.role != "admin" {
                return Err(Error::usage(format!(
                    "{file} has the role {}, but the portal needs a key with the role admin",
                    own.role
                )));
            }
            if units(&own.daily_budget) < units(&rule.terms()?.daily_budget) {
                return Err(Error::usage(format!(
                    "{file} has a smaller daily budget than the group {:?} is to get",
                    rule.group
                ))
                .with_hint(": raise it with `matrixai access update`"));
            }
        }
        Ok(Self { rule: rule.clone(), account: account.id, signer })
    }

    pub(super) async fn load_all(client: &Client, rules: &[TeamRule]) -> Result<Vec<Self>> {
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
        let own =
            ledger::account_of_key(client, &own_key).await.map_err(|error| match error.name() {
                "invalid_key" => {
                    Error::usage(format!("{} is no longer valid", self.rule.key_file.display()))
                }
                _ => error,
            })?;
        let own_expiry_ms = own
            .member
            .iter()
            .flat_map(|of| &of.keys)
            .find(|of| of.key == own_key)
            .map_or(u64::MAX, ledger::expiry_ms);
        let expires_ms = own_expiry_ms.min(client.ledger_ms().await? + lifetime_ms);
        let (label, terms) = (store.save_person(claims)?, self.rule.terms()?);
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
        store.add_membership(&label, &self.account, &self.rule.name)?;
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

/// Applies a person's current groups to all teams that the person has joined before, and returns the
/// positions of the rules under which the person may get a key.
pub(super) async fn reconcile(
    shared: &Shared,
    teams: &[Team],
    claims: &Claims,
) -> Result<Vec<usize>> {
    let mut admitted: Vec<usize> = Vec::new();
    for (position, Team { rule, account, .. }) in teams.iter().enumerate() {
        let is_first = admitted.iter().all(|earlier| teams[*earlier].account != *account);
        if is_first && (rule.group == EVERYBODY || claims.groups.contains(&rule.group)) {
            admitted.push(position);
        }
    }
    let has_team = !admitted.is_empty();
    if let Some(person) = shared.store.person_of(claims)? {
        for account in person.memberships.iter().map(|of| &of.account) {
            let Some(member) = ledger::member(&shared.client, account, &person.label).await?.0
            else {
                admitted.retain(|position| teams[*position].account != *account);
                continue;
            };
            let is_team = |team: &&Team| team.account == *account;
            if let Some(team) = admitted.iter().map(|position| &teams[*position]).find(is_team) {
                apply_terms(shared, team, &member).await?;
            } else if let Some(team) = teams.iter().find(is_team) {
                end_access(shared, team, member).await?;
            }
        }
    }
    match (admitted.is_empty(), has_team) {
        (false, _) => Ok(admitted),
        (true, true) => Err(revoked()),
        (true, false) => Err(refusal(
            "no_team",
            "None of your groups belongs to a team. Ask the operator to add you to one.",
        )),
    }
}

async fn apply_terms(shared: &Shared, team: &Team, member: &v1::Member) -> Result<()> {
    let terms = team.rule.terms()?;
    if member.terms.as_ref() != Some(&terms) {
        shared.client.submit_one(&team.signer, update(&member.name, terms, Vec::new())).await?;
    }
    Ok(())
}

/// Ends the keys and subscriptions of a person who has left a team's groups. The keys expire and are not
/// revoked, so that a mistake at the provider does not make the person's encrypted jobs unreadable.
async fn end_access(shared: &Shared, team: &Team, member: v1::Member) -> Result<()> {
    const LONG_AGO_MS: u64 = 1;
    let keys = member.keys.into_iter().filter(|key| key.expires_ms != LONG_AGO_MS);
    let keys: Vec<_> =
        keys.map(|key| v1::DelegatedKey { expires_ms: LONG_AGO_MS, ..key }).collect();
    if !keys.is_empty() {
        shared
            .client
            .submit_one(&team.signer, update(&member.name, member.terms.unwrap_or_default(), keys))
            .await?;
        (shared.log)(&format!(
            "{} has left the groups of the team {:?}, so its keys have expired.",
            member.name, team.rule.name
        ));
    }
    let subscriptions = shared.store.subscriptions_of(&team.account)?;
    subscriptions
        .iter()
        .filter(|of| of.member == member.name)
        .try_for_each(|of| shared.store.unsubscribe(&of.id))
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
