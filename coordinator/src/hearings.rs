//! Works out this coordinator's findings in disputes (protocol.md §2.7).
//!
//! The coordinator itself only fetches artifacts. A [`process`] with limits on memory and time does
//! the computation, so that no evidence can crash or delay the ledger.

pub mod process;

use crate::{
    findings::{Question, Unavailable},
    grpc::wire_dispute,
    shared::Shared,
};
use matrixai_proto::{
    referee::Provenance,
    v1::{self, DisputeFinding, command::Kind, dispute_case::Claim},
};
use matrixai_protocol::encryption::named_bytes;
use matrixai_protocol::{ARTIFACT_BYTES_MAX, Hash};
use matrixai_state::{
    State,
    custody::AccessScope,
    disputes::DisputeRow,
    ids::{DisputeId, NodeId},
};
use process::{EXCEEDED_LIMITS, RefereeProcess, Request};
use std::path::PathBuf;

/// A dispute that waits for the coordinators' findings.
#[derive(Debug)]
pub(crate) struct Hearing(DisputeRow);

impl Question for Hearing {
    type Key = (DisputeId, u32);
    /// Two referees fit a small host's memory, and one long hearing does not hold up the others.
    const CONCURRENT_MAX: usize = 2;

    fn due(state: &State, node: NodeId) -> impl Iterator<Item = Self> {
        // A referee may have been killed for reasons of its host, so that finding is reconsidered.
        let is_open = move |row: &&DisputeRow| {
            row.findings.iter().all(|(judge, of)| *judge != node || of.text == EXCEEDED_LIMITS)
        };
        state.hearings().filter(is_open).cloned().map(Self)
    }

    fn key(&self) -> Self::Key {
        (self.0.id, self.0.hearing)
    }

    async fn answer(&self, shared: &Shared, state: &State) -> Result<Kind, Unavailable> {
        let Self(row) = self;
        let finding = match row.case().claim {
            _ if !row.required.is_empty() => self.inspect(shared, state, &row.required, 0).await?,
            Some(Claim::Storage(v1::StorageClaim { artifacts, bytes })) => {
                let hashes = artifacts.iter().map(|hash| Hash::try_from(&hash[..]));
                self.inspect(shared, state, &hashes.collect::<Result<Vec<_>, _>>()?, bytes).await?
            }
            _ => self.judge(shared, state).await?,
        };
        let (dispute, hearing) = (row.id.0.into(), row.hearing);
        Ok(Kind::JudgeDispute(v1::JudgeDispute { dispute, hearing, finding: Some(finding) }))
    }
}

impl Hearing {
    /// Finds whether the job's machines can read all these artifacts, each of `bytes` unless that is 0.
    async fn inspect(
        &self,
        shared: &Shared,
        state: &State,
        hashes: &[Hash],
        bytes: u64,
    ) -> Result<DisputeFinding, Unavailable> {
        let bytes = if bytes != 0 && state.masked_vault(self.0.job).is_some() {
            named_bytes(bytes)
        } else {
            bytes
        };
        for hash in hashes {
            let file = self
                .open(shared, state, Provenance::Job, state.artifact_address(self.0.job, *hash))
                .await?;
            if file.is_none_or(|(_, size)| bytes != 0 && size != bytes) {
                return Ok(DisputeFinding::decided(
                    [true, false],
                    "An input of the work is not stored.",
                ));
            }
        }
        Ok(DisputeFinding::decided([false, false], "The inputs of the work are stored."))
    }

    async fn judge(&self, shared: &Shared, state: &State) -> Result<DisputeFinding, Unavailable> {
        let mut absent = [false; 2];
        for (side, hash) in self.0.rounds.last().iter().flat_map(|round| round.moves).enumerate() {
            let Some(hash) = hash else { continue };
            let file = self.open(shared, state, Provenance::Party, hash).await?;
            absent[side] = file.is_none_or(|(_, size)| size > ARTIFACT_BYTES_MAX);
        }
        if absent.contains(&true) {
            return Ok(DisputeFinding::missing(absent));
        }
        let (mut referee, mut supplied) =
            (RefereeProcess::start(&wire_dispute(state, &self.0))?, Vec::new());
        let mut reply = None;
        loop {
            match referee.next(reply.take()).await {
                Ok(Request::Finished(finding)) => return Ok(finding),
                Ok(Request::Needs(provenance, hash)) => {
                    reply = self.open(shared, state, provenance, hash).await?.map(|(path, _)| path);
                    supplied.push(hash);
                }
                Err(error) => {
                    for hash in supplied {
                        shared.artifacts().scrub(hash).await;
                    }
                    return Err(error.into());
                }
            }
        }
    }

    /// Returns an artifact's file and size if a machine of the job could have read it. A buyer could
    /// otherwise have the coordinators compute on other people's data.
    async fn open(
        &self,
        shared: &Shared,
        state: &State,
        provenance: Provenance,
        hash: Hash,
    ) -> Result<Option<(PathBuf, u64)>, Unavailable> {
        let Some(file) = shared.artifacts().local_file(hash).await? else { return Ok(None) };
        let job = self.0.job;
        let is_permitted = |scope: &AccessScope| match provenance {
            Provenance::Party => true,
            Provenance::Job => state.is_scope_of(job, scope),
            Provenance::Listing => state
                .listings_of(job)
                .any(|of| (of.owner, of.terms.vault) == (scope.owner, scope.vault)),
        };
        Ok(shared.artifacts().is_readable(hash, is_permitted).await?.then_some(file))
    }
}
