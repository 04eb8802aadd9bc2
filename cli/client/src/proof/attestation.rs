//! The ledger's record of a training job, signed by the coordinators.
//!
//! A cluster's id is the hash of its genesis, and the genesis lists the initial coordinators' keys,
//! so signatures from a majority of them tie a record to the cluster id. Coordinators that joined
//! later are recorded only in the log. Once half of the initial coordinators have left, the
//! verifying user must name the keys to trust.

use super::directory::{ModelDirectory, RECORD_BYTES_MAX, unproven};
use crate::{Client, Result, ask, rpc::MESSAGE_BYTES_MAX};
use futures::{StreamExt as _, stream::FuturesUnordered};
use matrixai_proto::{
    envelope::{self, ATTESTATION},
    v1::{self, jobs_client::JobsClient},
};
use matrixai_protocol::Hash;
use matrixai_state::ids::cluster_id;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout_at};
use tonic::transport::Channel;

const GENESIS: &str = "proof/genesis.pb";
const RECORD: &str = "proof/job.pb";
const SIGNATURES: &str = "proof/signatures.json";
/// The maximum size of the genesis and of the list of signatures.
const SMALL_BYTES_MAX: u64 = 64 << 10;
/// How long to wait for signatures. `STRAGGLERS_WAIT` is the extra wait once a majority has signed,
/// and `RETRY_DELAY` is the pause before a coordinator is asked again.
const SIGNING_WAIT: Duration = Duration::from_secs(10);
const STRAGGLERS_WAIT: Duration = Duration::from_millis(200);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The facts about a cluster that the verifying user knows independently of the model directory.
#[derive(Debug, Default)]
pub struct TrustAnchor {
    /// The id of the cluster that the proof must come from.
    pub cluster_id: Option<Hash>,
    /// The node keys to trust in place of those in the genesis. If the list is empty, the genesis
    /// keys are trusted.
    pub coordinators: Vec<Hash>,
}

#[derive(Debug)]
pub(super) struct SignedRecord {
    genesis: Vec<u8>,
    /// The ledger's record of the training job as an encoded `v1::Job`, exactly as the coordinators
    /// signed it.
    record: Vec<u8>,
    /// Each coordinator's signature on the record, by its public key. Both are hex-encoded.
    signatures: BTreeMap<String, String>,
}

impl SignedRecord {
    /// Collects signatures from all coordinators. It skips those that do not answer in time or that
    /// sign a different record than the first.
    pub(super) async fn collect(client: &Client, job: &[u8]) -> Result<Self> {
        let request = v1::GetJobRequest { job: job.to_vec() };
        let genesis =
            ask!(client, cluster_client::ClusterClient.get_genesis, v1::GetGenesisRequest {})?
                .genesis;
        let first = ask!(client, jobs_client::JobsClient.attest_training, request.clone())?;
        let mut signed =
            Self { genesis, record: first.payload.clone(), signatures: BTreeMap::new() };
        signed.add(&first);
        let members = client.status().await?.nodes.into_iter().map(|node| node.grpc);
        let addresses: BTreeSet<String> =
            members.chain(client.addresses().iter().cloned()).collect();
        let channels = addresses.iter().filter_map(|address| client.channel(address).ok());
        let mut answers: FuturesUnordered<_> =
            channels.map(|channel| request_attestation(channel, &request)).collect();
        let mut deadline = Instant::now() + SIGNING_WAIT;
        while let Ok(Some(envelope)) = timeout_at(deadline, answers.next()).await {
            signed.add(&envelope);
            if signed.check(&TrustAnchor::default()).is_ok() {
                deadline = deadline.min(Instant::now() + STRAGGLERS_WAIT);
            }
        }
        Ok(signed)
    }

    pub(super) fn read(directory: &ModelDirectory) -> Result<Self> {
        let (genesis, record) =
            (directory.read(GENESIS, SMALL_BYTES_MAX)?, directory.read(RECORD, RECORD_BYTES_MAX)?);
        let signatures = serde_json::from_slice(&directory.read(SIGNATURES, SMALL_BYTES_MAX)?);
        let signatures = signatures
            .map_err(|error| unproven(format!("`{SIGNATURES}` is malformed: {error}")))?;
        Ok(Self { genesis, record, signatures })
    }

    pub(super) fn write(&self, directory: &ModelDirectory) -> Result<()> {
        directory.write(GENESIS, &self.genesis)?;
        directory.write(RECORD, &self.record)?;
        let signatures = matrixai_views::sorted(serde_json::json!(self.signatures));
        directory.write(SIGNATURES, format!("{signatures:#}\n").as_bytes())
    }

    pub(super) fn cluster_id(&self) -> Hash {
        cluster_id(&self.genesis)
    }

    pub(super) fn job(&self) -> Result<v1::Job> {
        matrixai_proto::bounded::decode(&self.record)
            .map_err(|error| unproven(format!("`{RECORD}` is malformed: {error}")))
    }

    /// Checks that every signature is valid and that a majority of the trusted keys have signed.
    /// Returns a description of the signers.
    pub(super) fn check(&self, anchor: &TrustAnchor) -> Result<String> {
        if let Some(expected) = anchor.cluster_id.filter(|expected| *expected != self.cluster_id())
        {
            let [found, expected] = [self.cluster_id(), expected].map(hex::encode);
            return Err(unproven(format!("it comes from cluster {found}, not from {expected}")));
        }
        if let Some((key, _)) =
            self.signatures.iter().find(|(key, signature)| !self.is_signed(key, signature))
        {
            return Err(unproven(format!(
                "the signature of {key:.64} does not match `{RECORD}` and `{GENESIS}`"
            )));
        }
        let (trusted, key_origin): (BTreeSet<String>, _) = if anchor.coordinators.is_empty() {
            let genesis = matrixai_proto::bounded::decode::<v1::Genesis>(&self.genesis);
            let genesis =
                genesis.map_err(|error| unproven(format!("`{GENESIS}` is malformed: {error}")))?;
            (genesis.nodes.iter().map(|node| hex::encode(&node.key)).collect(), "of the genesis")
        } else {
            (anchor.coordinators.iter().map(hex::encode).collect(), "that you named")
        };
        let signers = trusted.iter().filter(|key| self.signatures.contains_key(*key)).count();
        let signed = format!(
            "{signers} of the {} coordinators {key_origin} signed the ledger's record",
            trusted.len()
        );
        if 2 * signers > trusted.len() {
            return Ok(signed);
        }
        Err(unproven(format!("{signed}, which is not a majority"))
            .with_hint("; if other coordinators have replaced them, name those with --coordinator"))
    }

    fn add(&mut self, envelope: &v1::Envelope) {
        let (key, signature) = (hex::encode(&envelope.key), hex::encode(&envelope.signature));
        if self.is_signed(&key, &signature) {
            self.signatures.insert(key, signature);
        }
    }

    fn is_signed(&self, key: &str, signature: &str) -> bool {
        let envelope = v1::Envelope {
            cluster_id: self.cluster_id().to_vec(),
            key: hex::decode(key).unwrap_or_default(),
            method: ATTESTATION.to_owned(),
            command_id: vec![0; 16],
            expires_ms: 0,
            payload: self.record.clone(),
            signature: hex::decode(signature).unwrap_or_default(),
        };
        envelope::verify(&envelope).is_ok()
    }
}

/// Requests an attestation from one coordinator, retrying because it does not answer during an
/// election. The caller enforces the timeout.
async fn request_attestation(channel: Channel, request: &v1::GetJobRequest) -> v1::Envelope {
    let mut jobs = JobsClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
    loop {
        match jobs.attest_training(request.clone()).await {
            Ok(reply) => return reply.into_inner(),
            Err(_) => sleep(RETRY_DELAY).await,
        }
    }
}
