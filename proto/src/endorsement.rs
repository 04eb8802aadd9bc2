//! Signs and counts endorsements, which are coordinators' answers to queries about the certified state.

use crate::{
    envelope::Signer,
    v1::{EndorseRequest, Endorsement, Query, StreamAnswer, SubmitReply, query::Kind},
    voters::Voters,
};
use matrixai_protocol::{Hash, Sha256, blocks::is_signed, sha256};
use prost::Message as _;

/// The maximum number of queries in one request.
pub const QUERIES_MAX: usize = 256;
/// The maximum size of a request's nonce in bytes.
pub const NONCE_BYTES_MAX: usize = 32;
/// The maximum size of a reply in bytes.
pub const REPLY_BYTES_MAX: usize = 16 << 20;

impl EndorseRequest {
    /// Creates a request with this nonce.
    pub fn new(nonce: &[u8], queries: impl IntoIterator<Item = Kind>) -> Self {
        Self {
            nonce: nonce.to_vec(),
            queries: queries.into_iter().map(|kind| Query { kind: Some(kind) }).collect(),
        }
    }

    /// Returns the number of voters that must agree. A receipt outlives its voters, and needs a majority.
    pub fn needed(&self, voters: &Voters) -> usize {
        let is_receipt =
            self.queries.iter().any(|query| matches!(query.kind, Some(Kind::Receipt(_))));
        if is_receipt { voters.majority() } else { voters.one_honest() }
    }

    fn digest(&self, cluster_id: &Hash, answers: &[Vec<u8>]) -> Hash {
        let mut hasher = Sha256::with_prefix(b"MatrixAI/endorsement/v1");
        hasher.update(cluster_id);
        hasher.update(&sha256(&[&self.encode_to_vec()]));
        answers.iter().for_each(|answer| hasher.update(&sha256(&[answer])));
        hasher.finish()
    }

    /// Signs a coordinator's answers to this request.
    pub fn endorse(
        &self,
        signer: &Signer,
        cluster_id: &Hash,
        answers: Vec<Vec<u8>>,
    ) -> Endorsement {
        let signature = signer.sign_raw(&self.digest(cluster_id, &answers)).to_vec();
        Endorsement { key: signer.public_key().to_vec(), answers, signature }
    }
}

/// The valid endorsements of one request, at most one of each voter.
#[derive(Debug)]
pub struct Endorsements<'a> {
    cluster_id: &'a Hash,
    voters: &'a Voters,
    request: &'a EndorseRequest,
    valid: Vec<Endorsement>,
}

impl<'a> Endorsements<'a> {
    pub const fn new(
        cluster_id: &'a Hash,
        voters: &'a Voters,
        request: &'a EndorseRequest,
    ) -> Self {
        Self { cluster_id, voters, request, valid: Vec::new() }
    }

    /// Adds the endorsements that voters have signed, and ignores the others. At most one signature of each
    /// voter is verified.
    pub fn extend(&mut self, mut endorsements: Vec<Endorsement>) {
        for key in &self.voters.keys {
            let Some(at) = endorsements.iter().position(|of| of.key == key) else { continue };
            let endorsement = endorsements.swap_remove(at);
            if endorsement.answers.len() == self.request.queries.len()
                && self.valid.iter().all(|known| known.key != key)
                && is_signed(
                    key,
                    &self.request.digest(self.cluster_id, &endorsement.answers),
                    &endorsement.signature,
                )
            {
                self.valid.push(endorsement);
            }
        }
    }

    /// Returns the answer to one query on which enough voters agree.
    pub fn answer(&self, query: usize) -> Option<&[u8]> {
        let answers = || self.valid.iter().filter_map(|of| of.answers.get(query));
        let needed = self.request.needed(self.voters);
        answers()
            .find(|answer| answers().filter(|other| other == answer).count() >= needed)
            .map(Vec::as_slice)
    }

    /// Returns whether every query has an answer.
    pub fn is_complete(&self) -> bool {
        (0..self.request.queries.len()).all(|query| self.answer(query).is_some())
    }

    pub fn into_vec(self) -> Vec<Endorsement> {
        self.valid
    }
}

impl StreamAnswer {
    /// Returns the hash with which a machine binds its endpoint to that of the caller.
    pub fn digest(&self, cluster_id: &Hash, caller: &[u8]) -> Hash {
        sha256(&[b"MatrixAI/stream-answer/v1", cluster_id, &sha256(&[caller]), &self.endpoint])
    }

    /// Returns whether the machine with this key has signed the answer for a caller's endpoint.
    pub fn is_from(&self, machine_key: &[u8], cluster_id: &Hash, caller: &[u8]) -> bool {
        machine_key
            .try_into()
            .is_ok_and(|key| is_signed(key, &self.digest(cluster_id, caller), &self.signature))
    }
}

impl SubmitReply {
    /// Returns this endorsed reply with the explanations of one coordinator's reply, if that has the same
    /// outcomes. The state records the code of a refusal, but not its details.
    #[must_use]
    pub fn explained_by(mut self, claimed: &Self) -> Self {
        for (own, claimed) in self
            .outcomes
            .iter_mut()
            .zip(&claimed.outcomes)
            .filter(|(own, claimed)| own.code != 0 && own.code == claimed.code)
        {
            own.detail.clone_from(&claimed.detail);
        }
        self
    }
}
