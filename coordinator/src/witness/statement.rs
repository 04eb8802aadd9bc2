//! The bytes that are signed of an entry, and whether a statement holds by itself.

use matrixai_proto::{
    envelope::Signer,
    v1::{Acknowledgement, Decision, EntryStatement, SignedEntry, Testimony},
};
use matrixai_protocol::{Hash, Sha256, blocks::is_signed, inclusion, sha256};

/// A decision's leaf. Every field goes in with its length.
pub(super) fn leaf(decision: &Decision) -> Hash {
    let mut hasher = Sha256::with_prefix(b"\0MatrixAI/decision/v1");
    let mut field = |bytes: &[u8]| {
        hasher.update(&(bytes.len() as u32).to_le_bytes());
        hasher.update(bytes);
    };
    [&decision.key, &decision.command_id, &decision.envelope].into_iter().for_each(|bytes| field(bytes));
    field(&decision.index.to_le_bytes());
    for command in &decision.commands {
        field(&command.code.to_le_bytes());
        field(&command.id);
    }
    hasher.finish()
}

/// What is signed; the root comes last, since it may be empty.
fn digest(cluster_id: &Hash, of: &EntryStatement) -> Hash {
    let numbers = [of.index, of.decisions].map(u64::to_le_bytes);
    sha256(&[b"MatrixAI/entry-statement/v1", cluster_id, numbers.as_flattened(), &of.entry, &of.root])
}

/// A coordinator's statement on an entry, with the root and the number of its decisions if it knows them.
pub(crate) fn statement(
    (signer, cluster_id): (&Signer, &Hash),
    index: u64,
    entry: &[u8],
    decided: Option<(Hash, u64)>,
) -> EntryStatement {
    let (root, decisions) = decided.map(|(root, count)| (root.to_vec(), count)).unwrap_or_default();
    let (key, entry) = (signer.public_key().to_vec(), sha256(&[entry]).to_vec());
    let unsigned = EntryStatement { key, index, entry, root, decisions, signature: Vec::new() };
    EntryStatement { signature: signer.sign_raw(&digest(cluster_id, &unsigned)).to_vec(), ..unsigned }
}

/// Answers the statement of an acknowledgement whose signature holds, and whose decision, if it has one, is in the signed tree.
///
/// # Errors
/// Says which of the two is not so.
pub fn check_acknowledgement<'a>(cluster_id: &Hash, said: &'a Acknowledgement) -> Result<&'a EntryStatement, String> {
    let statement = said.statement.as_ref().ok_or("a statement is missing")?;
    let formed = statement.entry.len() == size_of::<Hash>() && [0, size_of::<Hash>()].contains(&statement.root.len());
    let key = statement.key.as_slice().try_into().ok().filter(|_| formed);
    if !key.is_some_and(|key| is_signed(key, &digest(cluster_id, statement), &statement.signature)) {
        return Err(format!("the statement on entry {} is not signed for this cluster", statement.index));
    }
    let Some(decision) = &said.decision else { return Ok(statement) };
    let path: Option<Vec<Hash>> = said.path.iter().map(|hash| hash.as_slice().try_into().ok()).collect();
    let root = path.and_then(|path| inclusion::root(&leaf(decision), said.place, statement.decisions, &path));
    if root.is_none_or(|root| statement.root != root) {
        return Err(format!("the statement on entry {} covers no such outcome", statement.index));
    }
    Ok(statement)
}

/// The same, and that the entry is the one that was signed.
pub(crate) fn check_testimony<'a>(cluster_id: &Hash, testimony: &'a Testimony) -> Result<&'a EntryStatement, String> {
    let statement = check_acknowledgement(cluster_id, testimony.said.as_ref().ok_or("a statement is missing")?)?;
    if testimony.entry.as_ref().is_some_and(|entry| statement.entry != sha256(&[entry])) {
        return Err(format!("the statement on entry {} is of other bytes", statement.index));
    }
    Ok(statement)
}

/// What an exported entry testifies.
pub fn signed_entry(signed: SignedEntry) -> Testimony {
    let said = Acknowledgement { statement: signed.statement, ..Acknowledgement::default() };
    Testimony { said: Some(said), entry: Some(signed.entry.unwrap_or_default().entry) }
}
