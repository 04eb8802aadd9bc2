//! The state of a fleet that must outlive its process: its spending, its rentals and its checks.

use crate::market::MarketTerms;
use crate::{budget::Budget, market::PinnedBundle, pipeline::Sample};
use matrixai_client::encryption::{Cipher, HashMask};
use matrixai_client::{Error, Result, inference::InferenceSource, transfer};
use matrixai_proto::{bounded, v1};
use matrixai_protocol::{Hash, sha256};
use matrixai_server::{RecordDirectory, Survives};
use prost::Message as _;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    ops::Range,
    sync::Arc,
};

const RECORD: &str = "fleet.json";
const SECRET: &str = "secret";
const SAMPLES: &str = "samples";

/// The directory in which a gateway keeps the state of one model's fleet.
#[derive(Debug, Clone)]
pub struct FleetStore {
    directory: RecordDirectory,
    /// The model's files, which the cluster forgets while no job uses them.
    pub(crate) source: Arc<InferenceSource>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct FleetRecord {
    /// The key of the model that the rentals have loaded.
    #[serde(with = "hex")]
    pub(crate) model: Hash,
    pub(crate) budget: Budget,
    pub(crate) rentals: Vec<Rental>,
    pub(crate) checks: CheckRecord,
}

/// A job of a fleet, and its machine.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Rental {
    #[serde(with = "hex")]
    pub(crate) job: [u8; 20],
    #[serde(with = "hex")]
    pub(crate) machine: Vec<u8>,
    #[serde(with = "hex")]
    pub(crate) key: Vec<u8>,
    #[serde(with = "hex")]
    pub(crate) owner: Vec<u8>,
    pub(crate) ram_bytes: u64,
    /// The price in minor units per hour.
    pub(crate) price: u128,
    /// Whether the machine was rented for checks and may not match the query for serving.
    pub(crate) only_verifies: bool,
    /// The layers that the machine was asked to load, unless it only does checks.
    pub(crate) layers: Option<Range<u32>>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct CheckRecord {
    /// The checks of each job that may get more of them, by its id in hexadecimal.
    pub(crate) jobs: BTreeMap<String, JobChecks>,
    /// The checks of all earlier jobs.
    pub(crate) earlier: CheckCounts,
    /// The machines whose answers were rejected or disputed, in hexadecimal. They are never rented again.
    pub(crate) distrusted: BTreeSet<String>,
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct JobChecks {
    /// The memory that a verifier needs.
    pub(crate) memory_bytes: u64,
    pub(crate) counts: CheckCounts,
}

/// The numbers of sampled answers by the result of their check.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckCounts {
    pub pending: u64,
    pub confirmed: u64,
    pub contradicted: u64,
    /// The answers for which no verifier was available.
    pub unchecked: u64,
}

/// The state of a fleet, as its users see it. Amounts are in minor units, including fees and reservations.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FleetStatus {
    /// The budget in force, or 0 if the fleet is not running.
    #[serde(default)]
    pub budget: u128,
    pub committed_today: u128,
    pub committed_ever: u128,
    /// Whether the budget pays for no further machine.
    pub is_spent: bool,
    /// The ids of the rented machines in hexadecimal, including the verifiers.
    pub machines: Vec<String>,
    /// The sum of their prices per hour.
    pub price_per_hour: u128,
    pub checks: CheckCounts,
}

impl std::ops::Add for CheckCounts {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            pending: self.pending + other.pending,
            confirmed: self.confirmed + other.confirmed,
            contradicted: self.contradicted + other.contradicted,
            unchecked: self.unchecked + other.unchecked,
        }
    }
}

impl FleetRecord {
    /// Summarises the record, given the number of samples that have not been submitted yet.
    pub(crate) fn status(&self, held: usize) -> FleetStatus {
        let unsubmitted = CheckCounts { pending: held as u64, ..CheckCounts::default() };
        FleetStatus {
            budget: self.budget.total,
            committed_today: self.budget.committed(),
            committed_ever: self.budget.committed_ever(),
            is_spent: self.budget.is_spent(),
            machines: self.rentals.iter().map(|rental| hex::encode(&rental.machine)).collect(),
            price_per_hour: self.rentals.iter().map(|rental| rental.price).sum(),
            checks: self
                .checks
                .jobs
                .values()
                .fold(self.checks.earlier + unsubmitted, |sum, of| sum + of.counts),
        }
    }
}

impl FleetStatus {
    /// Reads the state that a fleet has last saved in a directory, as of this time in ms since 1970.
    #[must_use]
    pub fn saved_in(directory: &RecordDirectory, now_ms: u64) -> Option<Self> {
        let mut record: FleetRecord = directory.read_json(RECORD).ok()??;
        record.budget.renew_daily(now_ms);
        Some(
            record.status(
                std::fs::read_dir(directory.child(SAMPLES).path()).map_or(0, Iterator::count),
            ),
        )
    }
}

impl FleetStore {
    #[must_use]
    pub const fn new(directory: RecordDirectory, source: Arc<InferenceSource>) -> Self {
        Self { directory, source }
    }

    /// Pins the model with the salt and the vault of this store, so that a restart finds its jobs again.
    ///
    /// # Errors
    /// Fails if the store cannot be read or written, or the model exceeds a limit.
    pub fn pin(
        &self,
        model: v1::InferenceModel,
        account: &[u8],
        terms: &MarketTerms,
    ) -> Result<PinnedBundle> {
        let secret = match self.directory.read(SECRET).map_err(failed)? {
            Some(secret) => secret,
            None => {
                let secret = [transfer::random()?, transfer::random()?].concat();
                self.directory
                    .put(SECRET, &secret, Survives::PowerLoss)
                    .map(|()| secret)
                    .map_err(failed)?
            }
        };
        let derived = sha256(&[&secret, account]);
        // Other owners get another key, so that a former one cannot read the new jobs.
        let key = sha256(&[
            b"MatrixAI/gateway-key/v1",
            &secret,
            account,
            terms.trust.trust.join(",").as_bytes(),
        ]);
        let mut encryption = terms.encryption.clone();
        encryption.iter_mut().for_each(|of| of.cipher = Cipher::new(key));
        let (salt, vault) =
            (derived[..16].into(), std::array::from_fn(|index| derived[16 + index]));
        PinnedBundle::of(v1::InferenceBundle { salt, model: Some(model), parts: Vec::new() }, vault)
            .map(|pinned| pinned.encrypted(encryption))
    }

    /// Reads the record and the samples that await their submission. A record that cannot be read is an
    /// error, because starting without it would grant the budget again.
    pub(crate) fn load(&self, mask: &HashMask) -> Result<(FleetRecord, Vec<Sample>)> {
        let (record, directory) =
            (self.directory.read_json(RECORD).map_err(failed)?, self.directory.child(SAMPLES));
        let mut samples = Vec::new();
        for name in directory.recover().map_err(failed)? {
            match directory
                .read(&name)
                .map_err(failed)?
                .as_deref()
                .and_then(|bytes| decode(bytes, mask))
            {
                Some(sample) => samples.push(sample),
                None => directory.remove(&name).map_err(failed)?,
            }
        }
        Ok((record.unwrap_or_default(), samples))
    }

    pub(crate) fn save(&self, record: &[u8]) -> Result<()> {
        // The directory reports the path to the operator, whereas this error may reach a client.
        let written = self.directory.put(RECORD, record, Survives::PowerLoss);
        written.map_err(|error| Error::local("save the spending", error.kind()))
    }

    /// Keeps a sample until it is submitted. The directory reports a failure, and the check goes ahead.
    pub(crate) fn keep_sample(&self, sample: &Sample) {
        let bytes =
            [&sample.command.encode_length_delimited_to_vec(), &sample.evidence[..]].concat();
        self.directory.child(SAMPLES).put(&name_of(sample), &bytes, Survives::Kill).ok();
    }

    pub(crate) fn forget_sample(&self, sample: &Sample) {
        self.directory.child(SAMPLES).remove(&name_of(sample)).ok();
    }
}

fn name_of(sample: &Sample) -> String {
    hex::encode(sha256(&[&sample.command.signature]))
}

/// Reads a sample, unless a power loss has damaged it. False evidence would count against the buyer.
fn decode(mut bytes: &[u8], mask: &HashMask) -> Option<Sample> {
    let length = prost::decode_length_delimiter(&mut bytes).ok()?;
    let (command, evidence) = bytes.split_at_checked(length)?;
    let command: v1::SampleAnswer = bounded::decode(command).ok()?;
    (command.commitment.as_ref()?.evidence == mask.apply(sha256(&[evidence])))
        .then(|| Sample { command, evidence: evidence.into() })
}

fn failed(error: io::Error) -> Error {
    Error::new(matrixai_client::ErrorKind::Local, error.to_string())
}
