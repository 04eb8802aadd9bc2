//! The ledger's record of a training job or an inference job, signed by the coordinators.
//!
//! A cluster's id is the hash of its genesis, and the genesis lists the initial coordinators' keys,
//! so signatures from a majority of them tie a record to the cluster id. Coordinators that joined
//! later are recorded only in the log. Once half of the initial coordinators have left, the
//! verifying user must name the keys to trust.

use super::directory::{ModelDirectory, RECORD_BYTES_MAX, unproven};
use crate::{Client, Notice, Result, ask, rpc::MESSAGE_BYTES_MAX};
use futures::{StreamExt as _, stream::FuturesUnordered};
use matrixai_encryption::HashMask;
use matrixai_proto::membership::MemberChannel;
use matrixai_proto::{
    bounded::Described,
    envelope::{self, ATTESTATION, INFERENCE_ATTESTATION},
    v1::{self, jobs_client::JobsClient},
};
use matrixai_protocol::Hash;
use matrixai_state::ids::cluster_id;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    time::Duration,
};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tonic::{Request, Response, Status};

const GENESIS: &str = "proof/genesis.pb";
const RECORD: &str = "proof/job.pb";
const SIGNATURES: &str = "proof/signatures.json";
const MASK: &str = "proof/mask.key";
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

/// The kind of job that a record describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordKind {
    /// The record is a [`v1::Job`].
    Training,
    /// The record is a [`v1::InferenceRecord`].
    Inference,
}

/// A job's record with the coordinators' signatures.
#[derive(Debug)]
pub struct SignedRecord {
    kind: RecordKind,
    genesis: Vec<u8>,
    /// The ledger's record of the job, exactly as the coordinators signed it.
    record: Vec<u8>,
    /// Each coordinator's signature on the record, by its public key. Both are hex-encoded.
    signatures: BTreeMap<String, String>,
    /// The mask on the record's hashes, if the job is encrypted. It needs no signature, because no other key turns the
    /// signed values into the hashes of the proof's files.
    pub mask: HashMask,
}

impl SignedRecord {
    /// Collects signatures from all coordinators, and skips those that do not answer in time. For an encrypted job,
    /// `client` must come from [`Client::open_model_job`].
    ///
    /// A record still changes after its job has closed, for example when state roots are attested. The
    /// coordinators are therefore asked again while they sign different records and none has a majority.
    ///
    /// # Errors
    /// Fails if the job is not closed, or the cluster is unreachable.
    pub async fn collect(client: &Client, job: &[u8], kind: RecordKind) -> Result<Self> {
        let request = v1::GetJobRequest { job: job.to_vec(), claim: None };
        let genesis =
            ask!(client, cluster_client::ClusterClient.get_genesis, v1::GetGenesisRequest {})?
                .genesis;
        let first = client
            .read(|channel| attest(channel.into(), client.read_request(request.clone()), kind))
            .await?;
        let members = client.status().await?.nodes.into_iter().map(|node| node.grpc);
        let addresses: BTreeSet<String> =
            members.chain(client.addresses().iter().cloned()).collect();
        let channels: Vec<MemberChannel> = addresses
            .iter()
            .filter_map(|address| Some(client.member_channel(&client.channel(address).ok()?)))
            .collect();
        let ask_all =
            || channels.iter().map(|channel| request_attestation(channel.clone(), &request, kind));
        let mut answers: FuturesUnordered<_> = ask_all().collect();
        let unsigned = |record: &[u8]| Self {
            kind,
            genesis: genesis.clone(),
            record: record.to_vec(),
            signatures: BTreeMap::new(),
            mask: client.mask(),
        };
        let mut records = vec![unsigned(&first.payload)];
        records[0].add(&first);
        let (mut deadline, mut has_majority) = (Instant::now() + SIGNING_WAIT, false);
        let mut again_at = Instant::now() + STRAGGLERS_WAIT;
        while Instant::now() < deadline
            && (!answers.is_empty() || !has_majority && records.len() > 1)
        {
            let Ok(Some(envelope)) = timeout_at(again_at.min(deadline), answers.next()).await
            else {
                sleep_until(again_at.min(deadline)).await;
                again_at = Instant::now() + STRAGGLERS_WAIT;
                if !has_majority && records.len() > 1 && answers.len() < channels.len() {
                    answers.extend(ask_all());
                }
                continue;
            };
            let known = records.iter().position(|of| of.record == envelope.payload);
            let at = known.unwrap_or_else(|| {
                records.push(unsigned(&envelope.payload));
                records.len() - 1
            });
            records[at].add(&envelope);
            if records[at].check(&TrustAnchor::default()).is_ok() {
                (deadline, has_majority) = (deadline.min(Instant::now() + STRAGGLERS_WAIT), true);
            }
        }
        let most_signed = records.into_iter().max_by_key(|of| of.signatures.len());
        Ok(most_signed.unwrap_or_else(|| unsigned(&first.payload)))
    }

    /// Works like [`Self::collect`], and tells the client's observer if too few coordinators have
    /// signed. That is not an error, because those of the genesis may have been replaced.
    ///
    /// # Errors
    /// Fails like [`Self::collect`].
    pub async fn collect_for_proof(client: &Client, job: &[u8], kind: RecordKind) -> Result<Self> {
        let signed = Self::collect(client, job, kind).await?;
        if let Err(error) = signed.check(&TrustAnchor::default()) {
            client.observer().notice(Notice::TooFewSignatures(error));
        }
        Ok(signed)
    }

    /// Reads the record from the subdirectory `proof` of a directory.
    ///
    /// # Errors
    /// Fails with the name `unproven` if a file is missing or malformed.
    pub fn read(directory: &Path, kind: RecordKind) -> Result<Self> {
        let directory = ModelDirectory(directory.to_owned());
        let (genesis, record) =
            (directory.read(GENESIS, SMALL_BYTES_MAX)?, directory.read(RECORD, RECORD_BYTES_MAX)?);
        let signatures = serde_json::from_slice(&directory.read(SIGNATURES, SMALL_BYTES_MAX)?);
        let signatures = signatures
            .map_err(|error| unproven(format!("`{SIGNATURES}` is malformed: {error}")))?;
        let disclosure =
            if directory.has(MASK) { directory.read(MASK, SMALL_BYTES_MAX)? } else { Vec::new() };
        let mask = HashMask::from_disclosure(&disclosure)
            .map_err(|_| unproven(format!("`{MASK}` is malformed")))?;
        Ok(Self { kind, genesis, record, signatures, mask })
    }

    /// Writes the record into the subdirectory `proof` of a directory.
    ///
    /// # Errors
    /// Fails if a file cannot be written.
    pub fn write(&self, directory: &Path) -> Result<()> {
        let directory = ModelDirectory(directory.to_owned());
        directory.write(GENESIS, &self.genesis)?;
        directory.write(RECORD, &self.record)?;
        if self.mask.has_key() {
            directory.write(MASK, self.mask.disclosure())?;
        } else {
            // The directory may have held the proof of an encrypted job before.
            std::fs::remove_file(directory.0.join(MASK)).ok();
        }
        let signatures = matrixai_views::sorted(serde_json::json!(self.signatures));
        directory.write(SIGNATURES, format!("{signatures:#}\n").as_bytes())
    }

    /// Returns the id of the cluster whose genesis comes with the record.
    pub fn cluster_id(&self) -> Hash {
        cluster_id(&self.genesis)
    }

    /// Decodes the record, whose type its [`RecordKind`] gives.
    ///
    /// # Errors
    /// Fails with the name `unproven` if the record is malformed.
    pub fn job<M: Described>(&self) -> Result<M> {
        matrixai_proto::bounded::decode(&self.record)
            .map_err(|error| unproven(format!("`{RECORD}` is malformed: {error}")))
    }

    /// Checks that every signature is valid and that a majority of the trusted keys have signed.
    /// Returns a description of the signers.
    ///
    /// # Errors
    /// Fails with the name `unproven` otherwise.
    pub fn check(&self, anchor: &TrustAnchor) -> Result<String> {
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
            method: match self.kind {
                RecordKind::Training => ATTESTATION,
                RecordKind::Inference => INFERENCE_ATTESTATION,
            }
            .to_owned(),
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
async fn request_attestation(
    channel: MemberChannel,
    request: &v1::GetJobRequest,
    kind: RecordKind,
) -> v1::Envelope {
    loop {
        match attest(channel.clone(), Request::new(request.clone()), kind).await {
            Ok(reply) => return reply.into_inner(),
            Err(_) => sleep(RETRY_DELAY).await,
        }
    }
}

async fn attest(
    channel: MemberChannel,
    request: Request<v1::GetJobRequest>,
    kind: RecordKind,
) -> Result<Response<v1::Envelope>, Status> {
    let mut jobs = JobsClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
    match kind {
        RecordKind::Training => jobs.attest_training(request).await,
        RecordKind::Inference => jobs.attest_inference(request).await,
    }
}
