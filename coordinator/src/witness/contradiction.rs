//! Whether two statements prove a lie, and which.
//!
//! Coordinators sign only what is committed, and all apply it alike. So two statements on one entry never differ, and no envelope is done
//! twice: the ledger remembers it until it has expired, and its expiry is part of its bytes. The same envelope in two entries proves
//! nothing by itself, since clients send again what they have no answer to.

use super::statement::check_testimony;
use matrixai_proto::v1::{Contradiction, Decision, EntryStatement, Envelope, LogEntry, Testimony};
use matrixai_protocol::{Hash, sha256};
use matrixai_state::{blocks::light::coordinators, ids::cluster_id};
use prost::Message as _;
use std::collections::BTreeSet;

/// What two statements show.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lie {
    /// "changed", "dropped" or "doubled".
    pub kind: &'static str,
    /// The later of the entries.
    pub index: u64,
    /// The keys that have signed. One of them at least has lied, and they may be the same.
    pub signers: [Vec<u8>; 2],
    /// For people, who know the statements as the first and the second.
    pub sentence: String,
}

/// A lie of keys that are shown to be coordinators'.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProvenLie {
    /// Whoever checks must know that this is the cluster he means.
    pub cluster_id: Hash,
    pub lie: Lie,
}

/// Checks a proof with nothing but its own bytes.
///
/// # Errors
/// One sentence about the first thing that does not hold.
pub fn verify(proof: &Contradiction) -> Result<ProvenLie, String> {
    let (cluster_id, keys) = (cluster_id(&proof.genesis), coordinators(&proof.genesis, &proof.handovers)?.concat());
    let (first, second) = proof.first.as_ref().zip(proof.second.as_ref()).ok_or("a statement is missing")?;
    let lie = contradiction(&cluster_id, first, second)?.ok_or("the statements do not contradict each other")?;
    match lie.signers.iter().find(|signer| keys.iter().all(|key| key != signer.as_slice())) {
        Some(key) => Err(format!("neither the genesis nor a handover names key {}", hex::encode(key))),
        None => Ok(ProvenLie { cluster_id, lie }),
    }
}

/// What two statements show together, whoever's keys have signed them; none if both may be true.
///
/// # Errors
/// When one does not hold by itself.
pub fn contradiction(cluster_id: &Hash, first: &Testimony, second: &Testimony) -> Result<Option<Lie>, String> {
    let (one, other) = (check_testimony(cluster_id, first)?, check_testimony(cluster_id, second)?);
    let found = match one.index == other.index {
        true => of_one_entry((one, first), (other, second)),
        false => done_twice((one, first), (other, second)),
    };
    let (index, signers) = (one.index.max(other.index), [one.key.clone(), other.key.clone()]);
    Ok(found.map(|(kind, sentence)| Lie { kind, index, signers, sentence }))
}

type Side<'a> = (&'a EntryStatement, &'a Testimony);

fn decision(testimony: &Testimony) -> Option<&Decision> {
    testimony.said.as_ref()?.decision.as_ref()
}

fn done_twice<'a>(first: Side<'a>, second: Side<'a>) -> Option<(&'static str, String)> {
    let done = |(statement, testimony): Side<'a>| {
        decision(testimony).filter(|of| of.index == statement.index && of.commands.iter().any(|of| of.code == 0))
    };
    let id =
        hex::encode(&done(first).filter(|one| done(second).is_some_and(|of| of.envelope == one.envelope))?.command_id);
    Some((
        "doubled",
        format!("Envelope {id} was done by entry {}, and by entry {} too.", first.0.index, second.0.index),
    ))
}

fn of_one_entry(first: Side<'_>, second: Side<'_>) -> Option<(&'static str, String)> {
    let (one, other, index) = (first.0, second.0, first.0.index);
    if one.entry == other.entry {
        let bytes = first.1.entry.as_deref().or(second.1.entry.as_deref());
        let hashes = bytes.map(|bytes| {
            LogEntry::decode(bytes).unwrap_or_default().envelopes.iter().map(|of| sha256(&[of])).collect::<Vec<_>>()
        });
        let is_invented =
            |of: &&Decision| hashes.as_ref().is_some_and(|hashes| hashes.iter().all(|hash| of.envelope != hash));
        if let Some(invented) = [first.1, second.1].into_iter().filter_map(decision).find(is_invented) {
            let id = hex::encode(&invented.command_id);
            return Some((
                "dropped",
                format!("Envelope {id} was acknowledged as part of entry {index}, which lacks it."),
            ));
        }
        let differ = (&one.root, one.decisions) != (&other.root, other.decisions);
        let both_know = !one.root.is_empty() && !other.root.is_empty();
        return (both_know && differ).then(|| ("changed", format!("Entry {index} was signed with two outcomes.")));
    }
    let ways = [("first", first.1, "second", second.1), ("second", second.1, "first", first.1)];
    let doubled = ways.iter().find_map(|(name, testimony, ..)| {
        let Decision { command_id, index: before, .. } = decision(testimony).filter(|of| of.index < index)?;
        let id = hex::encode(command_id);
        let again = format!("by the {name} statement envelope {id} of entry {before} is in it again");
        Some(("doubled", format!("Entry {index} was signed in two forms: {again}.")))
    });
    let dropped = || {
        ways.iter().find_map(|(has, testimony, lacks, other)| {
            let there = envelopes(other.entry.as_ref()?);
            let named = decision(testimony).map(|of| (of.key.clone(), of.command_id.clone()));
            let mut here = named.into_iter().chain(testimony.entry.iter().flat_map(|entry| envelopes(entry)));
            let id = hex::encode(here.find(|envelope| !there.contains(envelope))?.1);
            Some((
                "dropped",
                format!("Entry {index} has envelope {id} by the {has} statement, and lacks it by the {lacks}."),
            ))
        })
    };
    doubled.or_else(dropped).or_else(|| Some(("changed", format!("Entry {index} was signed in two forms."))))
}

/// Signer and command id of each.
fn envelopes(entry: &[u8]) -> BTreeSet<(Vec<u8>, Vec<u8>)> {
    let all = LogEntry::decode(entry).unwrap_or_default().envelopes;
    all.iter().filter_map(|bytes| Envelope::decode(bytes.as_slice()).ok()).map(|of| (of.key, of.command_id)).collect()
}
