//! Decides whether two signed statements prove that a coordinator equivocated, and how.
//!
//! Coordinators sign only committed entries and all apply them identically, so two honest
//! statements on one entry never differ. No envelope is executed twice either, because the ledger
//! remembers it until the expiry that is part of its signed bytes. The same envelope appearing in
//! two entries proves nothing by itself, since clients resend unanswered envelopes.

use matrixai_proto::{
    v1::{Contradiction, Decision, EntryStatement, Envelope, LogEntry, Testimony},
    witness::check_testimony,
};
use matrixai_protocol::{Hash, sha256};
use matrixai_state::{blocks::light::coordinators, ids::cluster_id};
use prost::Message as _;
use std::collections::BTreeSet;

/// The misbehaviour of a coordinator that two of its signed statements prove by contradicting each
/// other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Equivocation {
    /// The kind of misbehaviour: the coordinator "changed", "dropped" or "doubled" part of the log.
    pub kind: &'static str,
    /// The index of the later of the two log entries about which the contradicting statements were
    /// signed.
    pub index: u64,
    /// The keys that signed the statements, which may be the same. At least one of them has lied.
    pub signers: [Vec<u8>; 2],
    /// A human-readable explanation, which calls the statements the first and the second.
    pub explanation: String,
}

/// A pair of contradicting statements about the log (an equivocation), signed by keys that are
/// proven to belong to coordinators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProvenEquivocation {
    /// The id of the cluster. The verifier must check that this is the intended cluster.
    pub cluster_id: Hash,
    pub equivocation: Equivocation,
}

/// Verifies a self-contained proof of equivocation.
///
/// # Errors
/// Returns a message about the first check that fails.
pub fn verify(proof: &Contradiction) -> Result<ProvenEquivocation, String> {
    let (cluster_id, keys) =
        (cluster_id(&proof.genesis), coordinators(&proof.genesis, &proof.handovers)?.concat());
    let (first, second) =
        proof.first.as_ref().zip(proof.second.as_ref()).ok_or("a statement is missing")?;
    let lie = contradiction(&cluster_id, first, second)?
        .ok_or("the statements do not contradict each other")?;
    match lie.signers.iter().find(|signer| keys.iter().all(|key| key != signer.as_slice())) {
        Some(key) => {
            Err(format!("neither the genesis nor a handover names key {}", hex::encode(key)))
        }
        None => Ok(ProvenEquivocation { cluster_id, equivocation: lie }),
    }
}

/// Returns the misbehaviour that two statements prove, whoever signed them, or `None` if both can
/// be true.
///
/// # Errors
/// Fails if either statement is invalid by itself.
pub fn contradiction(
    cluster_id: &Hash,
    first: &Testimony,
    second: &Testimony,
) -> Result<Option<Equivocation>, String> {
    let (one, other) = (check_testimony(cluster_id, first)?, check_testimony(cluster_id, second)?);
    let found = match one.index == other.index {
        true => conflict_on_entry((one, first), (other, second)),
        false => executed_twice((one, first), (other, second)),
    };
    let (index, signers) = (one.index.max(other.index), [one.key.clone(), other.key.clone()]);
    Ok(found.map(|(kind, explanation)| Equivocation { kind, index, signers, explanation }))
}

type Side<'a> = (&'a EntryStatement, &'a Testimony);

fn decision(testimony: &Testimony) -> Option<&Decision> {
    testimony.said.as_ref()?.decision.as_ref()
}

fn executed_twice<'a>(first: Side<'a>, second: Side<'a>) -> Option<(&'static str, String)> {
    let done = |(statement, testimony): Side<'a>| {
        decision(testimony)
            .filter(|of| of.index == statement.index && of.commands.iter().any(|of| of.code == 0))
    };
    let id = hex::encode(
        &done(first)
            .filter(|one| done(second).is_some_and(|of| of.envelope == one.envelope))?
            .command_id,
    );
    Some((
        "doubled",
        format!(
            "Envelope {id} was executed by entry {}, and by entry {} too.",
            first.0.index, second.0.index
        ),
    ))
}

fn conflict_on_entry(first: Side<'_>, second: Side<'_>) -> Option<(&'static str, String)> {
    let (one, other, index) = (first.0, second.0, first.0.index);
    if one.entry == other.entry {
        let bytes = first.1.entry.as_deref().or(second.1.entry.as_deref());
        let hashes = bytes.map(|bytes| {
            LogEntry::decode(bytes)
                .unwrap_or_default()
                .envelopes
                .iter()
                .map(|of| sha256(&[of]))
                .collect::<Vec<_>>()
        });
        let is_invented = |of: &&Decision| {
            hashes.as_ref().is_some_and(|hashes| hashes.iter().all(|hash| of.envelope != hash))
        };
        if let Some(invented) =
            [first.1, second.1].into_iter().filter_map(decision).find(is_invented)
        {
            let id = hex::encode(&invented.command_id);
            return Some((
                "dropped",
                format!(
                    "Envelope {id} was acknowledged as part of entry {index}, which does not \
                     contain it."
                ),
            ));
        }
        let differ = (&one.root, one.decisions) != (&other.root, other.decisions);
        let both_know = !one.root.is_empty() && !other.root.is_empty();
        return (both_know && differ).then(|| {
            ("changed", format!("Entry {index} was signed with two different outcomes."))
        });
    }
    let ways = [("first", first.1, "second", second.1), ("second", second.1, "first", first.1)];
    let doubled = ways.iter().find_map(|(name, testimony, ..)| {
        let Decision { command_id, index: before, .. } =
            decision(testimony).filter(|of| of.index < index)?;
        let id = hex::encode(command_id);
        let again = format!(
            "according to the {name} statement, it repeats envelope {id} of entry {before}"
        );
        Some(("doubled", format!("Entry {index} was signed in two forms: {again}.")))
    });
    let dropped = || {
        ways.iter().find_map(|(has, testimony, lacks, other)| {
            let there = envelopes(other.entry.as_ref()?);
            let named = decision(testimony).map(|of| (of.key.clone(), of.command_id.clone()));
            let mut here =
                named.into_iter().chain(testimony.entry.iter().flat_map(|entry| envelopes(entry)));
            let id = hex::encode(here.find(|envelope| !there.contains(envelope))?.1);
            Some((
                "dropped",
                format!(
                    "Entry {index} contains envelope {id} according to the {has} statement, but \
                     not according to the {lacks}."
                ),
            ))
        })
    };
    doubled
        .or_else(dropped)
        .or_else(|| Some(("changed", format!("Entry {index} was signed in two forms."))))
}

/// Returns the signer and command id of each envelope in an entry.
fn envelopes(entry: &[u8]) -> BTreeSet<(Vec<u8>, Vec<u8>)> {
    let all = LogEntry::decode(entry).unwrap_or_default().envelopes;
    all.iter()
        .filter_map(|bytes| Envelope::decode(bytes.as_slice()).ok())
        .map(|of| (of.key, of.command_id))
        .collect()
}
