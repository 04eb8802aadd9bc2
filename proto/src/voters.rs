//! Derives a cluster's voters from its id, by following the signed handovers since its genesis
//! (protocol.md §6.5).

use crate::v1::{self, CoordinatorSignature, Handover, Lineage};
use matrixai_protocol::{Hash, blocks, ids::cluster_id, quorum};

/// The maximum number of voters in one set, which is the limit of a cluster.
const VOTERS_MAX: usize = 15;

/// The coordinators whose signatures count at one time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Voters {
    /// The public keys in ascending order.
    pub keys: Vec<[u8; 32]>,
    /// The number of dishonest voters that the cluster tolerates.
    pub tolerates: u32,
}

impl Voters {
    /// Creates a set from keys in any order.
    pub fn new(keys: impl Iterator<Item = [u8; 32]>, tolerates: u32) -> Self {
        let mut keys: Vec<_> = keys.collect();
        keys.sort_unstable();
        keys.dedup();
        Self { keys, tolerates }
    }

    /// Returns the smallest number of these voters that includes an honest one.
    pub const fn one_honest(&self) -> usize {
        quorum::one_honest(self.tolerates)
    }

    pub fn majority(&self) -> usize {
        quorum::certifying(self.keys.len(), 0)
    }

    /// Returns the voters after a handover, without checking its signatures.
    pub fn after(&self, handover: &Handover) -> Option<Self> {
        let stayed = (0..).zip(&self.keys).filter(|(place, _)| !handover.left.contains(place));
        let came: Vec<[u8; 32]> = handover
            .came
            .iter()
            .map(|key| key.as_slice().try_into().ok())
            .collect::<Option<_>>()?;
        let after = Self::new(stayed.map(|(_, key)| *key).chain(came), handover.tolerates);
        Some(after).filter(|after| after.keys.len() <= VOTERS_MAX)
    }

    /// Returns the hash that the previous voters sign to hand over to these.
    pub fn handover_hash(&self, cluster_id: &Hash, number: u64) -> Hash {
        blocks::handover(cluster_id, number, &self.keys, self.tolerates)
    }

    /// Returns whether the signatures are all valid, are in key order, and come from a majority.
    pub fn have_signed(&self, hash: &Hash, signatures: &[CoordinatorSignature]) -> bool {
        let is_valid = |of: &CoordinatorSignature| {
            self.keys
                .get(of.place as usize)
                .is_some_and(|key| blocks::is_signed(key, hash, &of.signature))
        };
        signatures.len() >= self.majority()
            && signatures.is_sorted_by(|one, next| one.place < next.place)
            && signatures.iter().all(is_valid)
    }
}

/// Returns the voters of the genesis, and those after each handover.
///
/// # Errors
/// Returns a sentence that describes the first failed check.
pub fn history(genesis: &[u8], handovers: &[Handover]) -> Result<Vec<Voters>, String> {
    let (cluster_id, malformed) = (cluster_id(genesis), || "the genesis is malformed".to_owned());
    let genesis: v1::Genesis = crate::bounded::decode(genesis).map_err(|_| malformed())?;
    let keys: Option<Vec<[u8; 32]>> =
        genesis.nodes.iter().map(|node| node.key.as_slice().try_into().ok()).collect();
    let mut voters = Voters::new(keys.ok_or_else(malformed)?.into_iter(), genesis.tolerates);
    let mut all = Vec::new();
    for (number, handover) in (1..).zip(handovers) {
        let after =
            voters.after(handover).ok_or_else(|| format!("handover {number} is malformed"))?;
        if !voters.have_signed(&after.handover_hash(&cluster_id, number), &handover.signatures) {
            return Err(format!(
                "handover {number} is not signed by a majority of the coordinators before it"
            ));
        }
        all.push(std::mem::replace(&mut voters, after));
    }
    all.push(voters);
    Ok(all)
}

/// A verified lineage, which a client or a worker keeps between its runs.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Trust {
    lineage: Lineage,
    /// The voters since the genesis. It is empty as long as nothing is known.
    history: Vec<Voters>,
}

impl Trust {
    /// Adopts a coordinator's lineage if it continues the known one, and returns whether that changed anything.
    /// A shorter one is ignored, so a coordinator cannot take back a handover.
    ///
    /// # Errors
    /// Fails if the lineage is invalid, is not that of the cluster, or contradicts the known one.
    pub fn follow(&mut self, cluster: &Hash, lineage: Lineage) -> Result<bool, String> {
        if cluster_id(&lineage.genesis) != *cluster {
            return Err("the genesis is not that of the cluster".to_owned());
        }
        if lineage == self.lineage {
            return Ok(false);
        }
        let history = history(&lineage.genesis, &lineage.handovers)?;
        if history.iter().zip(&self.history).any(|(new, known)| new != known) {
            return Err("its handovers contradict those that were seen before".to_owned());
        }
        let is_longer = history.len() > self.history.len();
        if is_longer {
            *self = Self { lineage, history };
        }
        Ok(is_longer)
    }

    pub const fn lineage(&self) -> &Lineage {
        &self.lineage
    }

    /// Returns the current voters, if any are known.
    pub fn voters(&self) -> Option<&Voters> {
        self.history.last()
    }

    /// Returns the current voters if the word of one of them does not suffice.
    pub fn distrusted(&self) -> Option<&Voters> {
        self.voters().filter(|voters| voters.tolerates > 0)
    }

    /// Returns whether the cluster has ever tolerated a dishonest voter, so that the lineage must be kept.
    pub fn is_worth_keeping(&self) -> bool {
        self.history.iter().any(|voters| voters.tolerates > 0)
    }
}
