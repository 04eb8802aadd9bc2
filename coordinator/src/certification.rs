//! Connects the [gate](matrixai_consensus::gate) to the ledger: the node key signs for it, the state names its
//! voters, and an entry is valid if its time and the signatures of its envelopes are.

use matrixai_consensus::{
    Members,
    gate::{Committee, EntryVerdict, Evidence, GateConfig, Keyring, Target},
};
use matrixai_proto::{
    decode_strict,
    envelope::{COMMANDS, KnownKeys, PAYLOAD_BYTES_MAX, Signer, verify_all},
    v1::{Envelope, Equivocation, LogEntry},
    voters,
};
use matrixai_protocol::{Hash, blocks::is_signed, ids::cluster_id, sha256};
use matrixai_state::{State, nodes::NodeMembership, rules};

/// The number of signatures that are verified together. One forged signature makes the whole batch be
/// verified singly.
const BATCH_SIZE: usize = 256;

/// Signs with a node key, and verifies Ed25519 signatures.
#[derive(Debug)]
pub struct NodeKeyring(pub Signer);

impl Keyring for NodeKeyring {
    fn sign(&self, digest: &Hash) -> Vec<u8> {
        self.0.sign_raw(digest).to_vec()
    }

    fn verify(&self, key: &[u8], digest: &Hash, signature: &[u8]) -> bool {
        key.try_into().is_ok_and(|key| is_signed(key, digest, signature))
    }
}

/// Returns the scope of all statements in one era of a cluster.
pub fn scope(cluster_id: &Hash, era: &[u8]) -> Hash {
    sha256(&[b"MatrixAI/scope/v1", cluster_id, era])
}

/// Returns the gate's settings for a node that starts from this state and these Raft members.
pub fn gate_config(state: &State, members: &Members, era: &[u8], signer: Signer) -> GateConfig {
    let voters = state.nodes().filter(|row| members.is_voter(row.id.0));
    let voters = voters.map(|row| (row.id.0, row.key.to_vec())).collect();
    GateConfig {
        scope: scope(state.cluster_id(), era),
        keyring: Box::new(NodeKeyring(signer)),
        founders: Some(Committee { voters, tolerates: state.tolerates() })
            .filter(Committee::is_tolerant),
        introducers: None,
        skipped: None,
    }
}

/// Returns the membership that a state asks for.
pub(crate) fn target(state: &State) -> Target {
    let voters = state.voters().map(|row| (row.id.0, row.key.to_vec())).collect();
    let members = state.nodes().filter(|row| row.status != NodeMembership::Removed);
    Target {
        index: state.index(),
        committee: Committee { voters, tolerates: state.tolerates() },
        members: members.map(|row| row.id.0).collect(),
    }
}

/// Returns the oldest rules version that a sealed entry after this state may name.
///
/// A coordinator on standby must accept the entries of the earlier rules. So must one that starts from the
/// genesis, whose state names this release's rules until an entry reveals those of the log. That has
/// certainly happened once a beacon round has been applied.
pub(crate) fn oldest_rules(state: &State) -> u32 {
    match state.beacon() {
        (0, _) => rules::CERTIFIED_LOG,
        _ => state.rules_version().clamp(rules::CERTIFIED_LOG, rules::FIRST),
    }
}

/// The context in which a follower validates an entry.
#[derive(Debug, Clone, Copy)]
pub(crate) struct EntryRules<'a> {
    pub(crate) cluster_id: &'a Hash,
    /// The latest acceptable timestamp in ms, or `None` while the ledger clock has not started.
    pub(crate) latest_ms: Option<u64>,
    /// The oldest version of the rules that an entry may name, from [`oldest_rules`].
    pub(crate) oldest_rules: u32,
    /// The newest version of the rules that this coordinator can apply.
    pub(crate) rules: u32,
    pub(crate) known_keys: &'a KnownKeys,
}

impl EntryRules<'_> {
    /// Judges an encoded `LogEntry`. Only the clock and the release can differ between honest coordinators,
    /// so everything else is the leader's fault.
    pub(crate) fn judge(self, data: &[u8]) -> EntryVerdict {
        let Ok(entry) = decode_strict::<LogEntry>(data) else {
            return EntryVerdict::Invalid("an entry is malformed");
        };
        if entry.rules_version < self.oldest_rules {
            return EntryVerdict::Invalid("an entry names rules that have ended");
        }
        if entry.rules_version > self.rules
            || self.latest_ms.is_none_or(|latest_ms| entry.now_ms > latest_ms)
        {
            return EntryVerdict::Early;
        }
        match entry.envelopes.chunks(BATCH_SIZE).all(|batch| self.signed(batch).is_some()) {
            true => EntryVerdict::Valid,
            false => EntryVerdict::Invalid("an entry has an envelope that its key has not signed"),
        }
    }

    /// Decodes envelopes, if all of them are commands for this cluster with valid signatures.
    pub(crate) fn signed(self, encoded: &[Vec<u8>]) -> Option<Vec<Envelope>> {
        let is_formed = |of: &Envelope| {
            of.cluster_id == self.cluster_id
                && of.method == COMMANDS
                && of.payload.len() <= PAYLOAD_BYTES_MAX
        };
        let decode = |bytes: &Vec<u8>| decode_strict(bytes).ok().filter(is_formed);
        let envelopes: Vec<Envelope> = encoded.iter().map(decode).collect::<Option<_>>()?;
        let results = verify_all(&envelopes.iter().collect::<Vec<_>>(), self.known_keys);
        results.iter().all(Result::is_ok).then_some(envelopes)
    }
}

/// Returns a proof of equivocation that anyone can verify without the cluster.
pub(crate) fn equivocation(state: &State, era: &[u8], evidence: &Evidence) -> Option<Equivocation> {
    let key = state.nodes().find(|row| row.id.0 == evidence.accused())?.key.to_vec();
    Some(Equivocation {
        lineage: Some(state.lineage()),
        era: era.to_vec(),
        key,
        evidence: evidence.to_bytes(),
    })
}

/// Verifies a proof of equivocation, and returns its cluster's id and its evidence.
///
/// # Errors
/// Returns a message about the first check that fails.
pub fn verify_equivocation(proof: &Equivocation) -> Result<(Hash, Evidence), String> {
    let lineage = proof.lineage.as_ref().ok_or("the genesis is missing")?;
    let mut keys =
        voters::history(&lineage.genesis, &lineage.handovers)?.into_iter().flat_map(|of| of.keys);
    if !keys.any(|key| key == proof.key.as_slice()) {
        return Err("neither the genesis nor a handover names the accused key".to_owned());
    }
    // Only the signature scheme is needed, so any key serves.
    let keyring = NodeKeyring(Signer::from_seed([0; 32]).map_err(|error| error.to_string())?);
    let cluster_id = cluster_id(&lineage.genesis);
    let convicts = |evidence: &Evidence| {
        evidence.convicts(&proof.key, &scope(&cluster_id, &proof.era), &keyring)
    };
    let evidence = Evidence::from_bytes(&proof.evidence).filter(convicts);
    Ok((
        cluster_id,
        evidence.ok_or("the key has not signed two different entries for one position")?,
    ))
}
