//! Resolves the machines, owners and pools that a new listing names as its hosts.
//!
//! The ledger compares these names as texts. A shortened id would therefore match no machine, and
//! whoever created a mistyped pool later would become a host and could copy the listing.

use crate::{Client, Error, Result, format::count, ids::IdKind};
use matrixai_proto::v1;
use matrixai_state::market::query::{
    Attribute, Attributes, Condition, Provenance, Query, TextAttribute, Truth, Values,
};
use std::{collections::BTreeSet, fmt, sync::Arc};

/// The attributes that name machines.
const NAMES: &[TextAttribute] =
    &[TextAttribute::Machine, TextAttribute::Owner, TextAttribute::Pool];
/// The attributes that are evaluated here. Conditions on any others are assumed to hold.
const EVALUATED: &[TextAttribute] =
    &[TextAttribute::Machine, TextAttribute::Owner, TextAttribute::Pool, TextAttribute::Programs];

/// The enrolled machines that are hosts of a listing when it is published.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
pub struct HostCount {
    /// The number of matching machines, including those that are offline or rented.
    pub machines: usize,
    /// The number of their owners, where a pool counts as one.
    pub owners: usize,
    /// The number of machines that the query names, but that its other conditions exclude.
    pub excluded: usize,
    /// Whether the counts are exact. Otherwise the query has conditions on the machines' hardware
    /// or record, and fewer machines may match.
    pub is_exact: bool,
}

/// Returns a query for hosts with its ids in full, and the number of machines that match it.
///
/// # Errors
/// Fails if an id or a pool is unknown, an id is ambiguous, or the query names no enrolled machine.
pub(super) async fn resolve(client: &Client, text: &str) -> Result<(String, HostCount)> {
    let parse = |text: &str| {
        Query::parse(text)
            .map_err(|error| Error::refused(format!("--hosts: {error}")).named("bad_query"))
    };
    let mut condition = parse(text)?.condition().clone();
    let mut machines = client.list_machines().await?;
    machines.retain(|machine| machine.status != "revoked");
    for (attribute, name) in names_in(&mut condition) {
        let full = full_name(client, attribute, name, &machines).await;
        *name = full.map_err(|error| error.context("--hosts"))?.into();
    }
    let hosts = HostCount::of(&condition, &machines);
    if hosts.machines + hosts.excluded == 0 {
        return Err(Error::usage(
            "--hosts names no enrolled machine, so no job could use the listing",
        )
        .with_hint(": publish it once its hosts have enrolled or joined their pool")
        .named("not_found"));
    }
    Ok((parse(&condition.to_string())?.to_string(), hosts))
}

impl HostCount {
    fn of(condition: &Condition, machines: &[v1::Machine]) -> Self {
        let matching = |known| {
            let matches = move |of: &&v1::Machine| may_hold(condition, &attributes_of(of), known);
            machines.iter().filter(matches)
        };
        let party = |of: &v1::Machine| {
            if of.affiliation.is_empty() { of.owner.clone() } else { of.affiliation.clone() }
        };
        let count = matching(EVALUATED).count();
        Self {
            machines: count,
            owners: matching(EVALUATED).map(party).collect::<BTreeSet<_>>().len(),
            excluded: matching(NAMES).count() - count,
            is_exact: mentions_only(condition, EVALUATED),
        }
    }
}

impl fmt::Display for HostCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bound = if self.is_exact || self.machines == 0 { "" } else { "at most " };
        let (machines, owners) =
            (count(self.machines as u64, "machine"), count(self.owners as u64, "owner"));
        write!(
            f,
            "Its hosts are now {bound}{machines} of {owners}, where a pool counts as one owner."
        )?;
        if self.excluded > 0 {
            write!(
                f,
                "\nIt excludes {} that --hosts names, because hosts must not run renters' programs \
                 outside containers (see --allow-unsandboxed).",
                count(self.excluded as u64, "machine")
            )?;
        }
        match self.owners {
            0 => f.write_str("\nNo job can use the listing until one of these machines qualifies."),
            1 => f.write_str("\nChecking its results takes hosts of two owners."),
            _ => Ok(()),
        }
    }
}

/// Returns each text with which a condition compares a machine's id, owner or pool.
fn names_in(condition: &mut Condition) -> Vec<(TextAttribute, &mut Arc<str>)> {
    match condition {
        Condition::In { values: Values::Texts(attribute, texts), .. }
            if NAMES.contains(attribute) =>
        {
            let attribute = *attribute;
            texts.iter_mut().map(|text| (attribute, text)).collect()
        }
        Condition::Not(inner) => names_in(inner),
        Condition::And(all) | Condition::Or(all) => all.iter_mut().flat_map(names_in).collect(),
        _ => Vec::new(),
    }
}

/// Returns the ledger's spelling of an existing machine, account or pool.
async fn full_name(
    client: &Client,
    attribute: TextAttribute,
    name: &str,
    machines: &[v1::Machine],
) -> Result<String> {
    let unknown = |kind: &str, command: &str| {
        Error::usage(format!("there is no {kind} {name:?}"))
            .with_hint(format!(": `matrixai {command}` shows the existing ones"))
            .named("not_found")
    };
    match attribute {
        TextAttribute::Machine => {
            let id = client.resolve_id(IdKind::Machine, name, None).await?;
            let exists = machines.iter().any(|machine| machine.id == id);
            exists.then(|| hex::encode(id)).ok_or_else(|| unknown("machine", "market list"))
        }
        TextAttribute::Owner => {
            let id = client.resolve_id(IdKind::Account, name, None).await?;
            let exists = machines.iter().any(|machine| machine.owner == id)
                || client.list_accounts().await?.accounts.iter().any(|account| account.id == id);
            exists.then(|| hex::encode(id)).ok_or_else(|| unknown("account", "account list"))
        }
        _ => {
            let exists = client.list_pools().await?.iter().any(|pool| pool.name == name);
            exists.then(|| name.to_owned()).ok_or_else(|| unknown("pool", "pool list"))
        }
    }
}

fn attributes_of(machine: &v1::Machine) -> Attributes {
    let mut attributes = Attributes::default();
    for (attribute, value) in [
        (TextAttribute::Machine, hex::encode(&machine.id)),
        (TextAttribute::Owner, hex::encode(&machine.owner)),
        (TextAttribute::Pool, machine.pool.clone()),
        (TextAttribute::Programs, machine.programs.clone()),
    ] {
        if !value.is_empty() {
            attributes.set_text(attribute, value.into(), Provenance::Ledger);
        }
    }
    attributes
}

/// Whether a condition holds, assuming that its clauses on attributes other than `known` do.
fn may_hold(condition: &Condition, attributes: &Attributes, known: &[TextAttribute]) -> bool {
    match condition {
        Condition::And(all) => all.iter().all(|of| may_hold(of, attributes, known)),
        Condition::Or(any) => any.iter().any(|of| may_hold(of, attributes, known)),
        _ => !mentions_only(condition, known) || condition.truth(attributes) == Truth::True,
    }
}

fn mentions_only(condition: &Condition, known: &[TextAttribute]) -> bool {
    match condition {
        Condition::Const(_) => true,
        Condition::In { values: Values::Texts(of, _), .. }
        | Condition::Defined(Attribute::Text(of)) => known.contains(of),
        Condition::Not(inner) => mentions_only(inner, known),
        Condition::And(all) | Condition::Or(all) => all.iter().all(|of| mentions_only(of, known)),
        _ => false,
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_counts_as_one_owner_and_other_conditions_give_an_upper_bound() {
        let machine = |id: u8, pool: &str, programs: &str| v1::Machine {
            id: vec![id],
            owner: vec![id + 0x10],
            affiliation: if pool.is_empty() { Vec::new() } else { vec![0xff] },
            pool: pool.to_owned(),
            programs: programs.to_owned(),
            ..Default::default()
        };
        let machines =
            [machine(1, "lab", "none"), machine(2, "lab", "none"), machine(3, "", "renters")];
        for (query, expected) in [
            (r#"pool == "lab""#, (2, 1, 0, true)),
            (r#"pool == "lab" || owner == "13""#, (3, 2, 0, true)),
            (r#"machine in ["01", "03"] && programs != "renters""#, (1, 1, 1, true)),
            (r#"pool == "lab" && machine != "02" && !(cores < 8)"#, (1, 1, 0, false)),
            (r#"owner == "13" && pool != "lab""#, (0, 0, 0, true)),
        ] {
            let found = HostCount::of(Query::parse(query).unwrap().condition(), &machines);
            assert_eq!(
                (found.machines, found.owners, found.excluded, found.is_exact),
                expected,
                "{query}"
            );
        }
    }
}
