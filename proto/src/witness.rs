//! Defines the bytes that a coordinator signs for an entry, and verifies individual statements.

use crate::{
    envelope::Signer,
    v1::{Acknowledgement, Decision, EntryStatement, SignedEntry, Testimony},
};
use matrixai_protocol::{Hash, Sha256, blocks::is_signed, inclusion, sha256};

/// Returns the Merkle leaf of a decision. Every field is length-prefixed.
pub fn leaf(decision: &Decision) -> Hash {
    let mut hasher = Sha256::with_prefix(b"\0MatrixAI/decision/v1");
    let mut field = |bytes: &[u8]| {
        hasher.update(&(bytes.len() as u32).to_le_bytes());
        hasher.update(bytes);
    };
    [&decision.key, &decision.command_id, &decision.envelope]
        .into_iter()
        .for_each(|bytes| field(bytes));
    field(&decision.index.to_le_bytes());
    for command in &decision.commands {
        field(&command.code.to_le_bytes());
        field(&command.id);
    }
    hasher.finish()
}

/// Returns the digest that is signed. The root comes last because it may be empty.
fn digest(cluster_id: &Hash, of: &EntryStatement) -> Hash {
    let numbers = [of.index, of.decisions].map(u64::to_le_bytes);
    sha256(&[
        b"MatrixAI/entry-statement/v1",
        cluster_id,
        numbers.as_flattened(),
        &of.entry,
        &of.root,
    ])
}

/// Signs a statement on an entry, including the Merkle root and the number of its decisions if they
/// are known.
pub fn statement(
    (signer, cluster_id): (&Signer, &Hash),
    index: u64,
    entry: &[u8],
    decided: Option<(Hash, u64)>,
) -> EntryStatement {
    let (root, decisions) = decided.map(|(root, count)| (root.to_vec(), count)).unwrap_or_default();
    let (key, entry) = (signer.public_key().to_vec(), sha256(&[entry]).to_vec());
    let unsigned = EntryStatement { key, index, entry, root, decisions, signature: Vec::new() };
    EntryStatement {
        signature: signer.sign_raw(&digest(cluster_id, &unsigned)).to_vec(),
        ..unsigned
    }
}

/// Verifies an acknowledgement's signature and, if it has a decision, the Merkle proof. Returns its
/// statement.
///
/// # Errors
/// Returns a message that says which check failed.
pub fn check_acknowledgement<'a>(
    cluster_id: &Hash,
    acknowledgement: &'a Acknowledgement,
) -> Result<&'a EntryStatement, String> {
    let statement = acknowledgement.statement.as_ref().ok_or("a statement is missing")?;
    let formed = statement.entry.len() == size_of::<Hash>()
        && [0, size_of::<Hash>()].contains(&statement.root.len());
    let key = statement.key.as_slice().try_into().ok().filter(|_| formed);
    if !key.is_some_and(|key| is_signed(key, &digest(cluster_id, statement), &statement.signature))
    {
        return Err(format!(
            "the statement on entry {} is not signed for this cluster",
            statement.index
        ));
    }
    let Some(decision) = &acknowledgement.decision else { return Ok(statement) };
    let path: Option<Vec<Hash>> =
        acknowledgement.path.iter().map(|hash| hash.as_slice().try_into().ok()).collect();
    let root = path.and_then(|path| {
        inclusion::root(&leaf(decision), acknowledgement.place, statement.decisions, &path)
    });
    if root.is_none_or(|root| statement.root != root) {
        return Err(format!(
            "the statement on entry {} does not cover this outcome",
            statement.index
        ));
    }
    Ok(statement)
}

/// Verifies a testimony like an acknowledgement, and also checks that its entry is the one that was
/// signed.
///
/// # Errors
/// Returns a message that says which check failed.
pub fn check_testimony<'a>(
    cluster_id: &Hash,
    testimony: &'a Testimony,
) -> Result<&'a EntryStatement, String> {
    let statement = check_acknowledgement(
        cluster_id,
        testimony.said.as_ref().ok_or("a statement is missing")?,
    )?;
    if testimony.entry.as_ref().is_some_and(|entry| statement.entry != sha256(&[entry])) {
        return Err(format!(
            "the statement on entry {} was signed for different entry bytes",
            statement.index
        ));
    }
    Ok(statement)
}

/// Converts an exported signed log entry to a testimony: the signed statement together with the
/// entry.
pub fn signed_entry(signed: SignedEntry) -> Testimony {
    let acknowledgement =
        Acknowledgement { statement: signed.statement, ..Acknowledgement::default() };
    Testimony { said: Some(acknowledgement), entry: Some(signed.entry.unwrap_or_default().entry) }
}
