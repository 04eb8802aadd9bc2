//! What only the ledger knows of a training, signed by the coordinators.
//!
//! A cluster's id is the hash of its genesis, and the genesis names the first coordinators' keys, so a majority of their signatures ties a
//! record to the id. Coordinators that joined later are known to the log alone: once half of the first ones are gone, the reader has to
//! name the keys to trust.

use super::folder::{ModelFolder, RECORD_BYTES_MAX, unproven};
use crate::{
    client::{Client, ask, message_bytes_max},
    error::Result,
};
use futures::{StreamExt as _, stream::FuturesUnordered};
use matrixai_coordinator::founding::cluster_id;
use matrixai_proto::{
    envelope::{self, ATTESTATION},
    v1::{self, jobs_client::JobsClient},
};
use matrixai_protocol::Hash;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout_at};
use tonic::transport::Channel;

const GENESIS: &str = "proof/genesis.pb";
const RECORD: &str = "proof/job.pb";
const SIGNATURES: &str = "proof/signatures.json";
/// Largest genesis, and list of signatures.
const SMALL_BYTES_MAX: u64 = 64 << 10;
/// How long coordinators have to sign; how long the others have once a majority has; and the pause before one is asked again.
const SIGNING_WAIT: Duration = Duration::from_secs(10);
const STRAGGLERS_WAIT: Duration = Duration::from_millis(200);
const PAUSE: Duration = Duration::from_millis(100);

/// What the reader knows of the cluster from elsewhere than the folder.
#[derive(Debug, Default)]
pub(crate) struct TrustAnchor {
    pub(crate) cluster_id: Option<Hash>,
    /// Node keys that count in place of the genesis's, unless there are none.
    pub(crate) coordinators: Vec<Hash>,
}

#[derive(Debug)]
pub(super) struct SignedRecord {
    genesis: Vec<u8>,
    /// The bytes of a `v1::Job`, as they were signed.
    record: Vec<u8>,
    /// By node key; both in hex digits.
    signatures: BTreeMap<String, String>,
}

impl SignedRecord {
    /// Asks every coordinator; those that do not answer in time, or sign other bytes than the first, are left out.
    pub(super) async fn gather(client: &Client, job: &[u8]) -> Result<Self> {
        let request = v1::GetJobRequest { job: job.to_vec() };
        let genesis = ask!(client, cluster_client::ClusterClient.get_genesis, v1::GetGenesisRequest {})?.genesis;
        let first = ask!(client, jobs_client::JobsClient.attest_training, request.clone())?;
        let mut signed = Self { genesis, record: first.payload.clone(), signatures: BTreeMap::new() };
        signed.add(&first);
        let members = client.status().await?.nodes.into_iter().map(|node| node.grpc);
        let addresses: BTreeSet<String> = members.chain(client.addresses().iter().cloned()).collect();
        let channels = addresses.iter().filter_map(|address| client.channel(address).ok());
        let mut answers: FuturesUnordered<_> = channels.map(|channel| attested(channel, &request)).collect();
        let mut deadline = Instant::now() + SIGNING_WAIT;
        while let Ok(Some(envelope)) = timeout_at(deadline, answers.next()).await {
            signed.add(&envelope);
            if signed.check(&TrustAnchor::default()).is_ok() {
                deadline = deadline.min(Instant::now() + STRAGGLERS_WAIT);
            }
        }
        Ok(signed)
    }

    pub(super) fn read(folder: &ModelFolder) -> Result<Self> {
        let (genesis, record) = (folder.read(GENESIS, SMALL_BYTES_MAX)?, folder.read(RECORD, RECORD_BYTES_MAX)?);
        let signatures = serde_json::from_slice(&folder.read(SIGNATURES, SMALL_BYTES_MAX)?);
        let signatures = signatures.map_err(|error| unproven(format!("`{SIGNATURES}` is malformed: {error}")))?;
        Ok(Self { genesis, record, signatures })
    }

    pub(super) fn write(&self, folder: &ModelFolder) -> Result<()> {
        folder.write(GENESIS, &self.genesis)?;
        folder.write(RECORD, &self.record)?;
        folder.write(SIGNATURES, format!("{:#}\n", serde_json::json!(self.signatures)).as_bytes())
    }

    pub(super) fn cluster_id(&self) -> Hash {
        cluster_id(&self.genesis)
    }

    pub(super) fn job(&self) -> Result<v1::Job> {
        matrixai_proto::bounded::decode(&self.record)
            .map_err(|error| unproven(format!("`{RECORD}` is malformed: {error}")))
    }

    /// Every signature must be right, and more than half of the trusted keys must have one. Answers who signed, in words.
    pub(super) fn check(&self, anchor: &TrustAnchor) -> Result<String> {
        if let Some(wanted) = anchor.cluster_id.filter(|wanted| *wanted != self.cluster_id()) {
            let [found, wanted] = [self.cluster_id(), wanted].map(hex::encode);
            return Err(unproven(format!("it is of cluster {found}, not of {wanted}")));
        }
        if let Some((key, _)) = self.signatures.iter().find(|(key, signature)| !self.is_signed(key, signature)) {
            return Err(unproven(format!("the signature of {key:.64} is not over `{RECORD}` and `{GENESIS}`")));
        }
        let (trusted, whose): (BTreeSet<String>, _) = if anchor.coordinators.is_empty() {
            let genesis = matrixai_proto::bounded::decode::<v1::Genesis>(&self.genesis);
            let genesis = genesis.map_err(|error| unproven(format!("`{GENESIS}` is malformed: {error}")))?;
            (genesis.nodes.iter().map(|node| hex::encode(&node.key)).collect(), "of the genesis")
        } else {
            (anchor.coordinators.iter().map(hex::encode).collect(), "that you named")
        };
        let signers = trusted.iter().filter(|key| self.signatures.contains_key(*key)).count();
        let signed = format!("{signers} of the {} coordinators {whose} signed the ledger's record", trusted.len());
        if 2 * signers > trusted.len() {
            return Ok(signed);
        }
        Err(unproven(format!(
            "{signed}, which is no majority; if others took their place, name those with --coordinator"
        )))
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

/// Asks one coordinator until it answers, as it does not during an election; the caller limits the time.
async fn attested(channel: Channel, request: &v1::GetJobRequest) -> v1::Envelope {
    let mut jobs = JobsClient::new(channel).max_decoding_message_size(message_bytes_max());
    loop {
        match jobs.attest_training(request.clone()).await {
            Ok(reply) => return reply.into_inner(),
            Err(_) => sleep(PAUSE).await,
        }
    }
}
