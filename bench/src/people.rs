//! Accounts and signed envelopes that are prepared before timing starts, so that a run measures the
//! cluster and not the signing.

use crate::{Result, with_context};
use matrixai_proto::{
    envelope::{self, COMMANDS, Signer},
    v1::{
        Batch, Command, CreateAccount, Envelope, FaucetDraw, SubmitRequest, Transfer, command::Kind,
    },
};
use matrixai_state::ids::AccountId;
use prost::{Message as _, bytes::Bytes};
use std::thread;

/// The size in bytes of an envelope with one transfer, which is padded with the memo.
pub const ENVELOPE_BYTES: usize = 256;
/// The amount that each account draws from the faucet, in minor units. It exceeds what the account
/// can spend in a run.
pub const DRAW: u128 = 1 << 40;

/// A pre-encoded gRPC request.
#[derive(Debug, Clone)]
pub struct EncodedRequest {
    /// The request's message in protobuf encoding.
    pub request: Bytes,
    /// The number of commands in the request.
    pub commands: u32,
}

/// A set of accounts with their signing keys.
#[derive(Debug)]
pub struct AccountPool {
    cluster_id: [u8; 32],
    signers: Vec<Signer>,
    ids: Vec<AccountId>,
}

/// The sender and recipient of a transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pair {
    /// The index of the sending account.
    pub from: usize,
    /// The index of the receiving account.
    pub to: usize,
}

impl AccountPool {
    /// Generates `count` accounts with fresh keys.
    ///
    /// # Errors
    /// Fails if the system provides no random bytes.
    pub fn new(cluster_id: [u8; 32], count: usize) -> Result<Self> {
        let base: [u8; 24] = envelope::random().map_err(with_context("generate a seed"))?;
        let make = |number: usize| {
            let mut seed = [0; 32];
            seed[..24].copy_from_slice(&base);
            seed[24..].copy_from_slice(&(number as u64).to_le_bytes());
            Signer::from_seed(seed).map_err(with_context("make a key"))
        };
        let signers = in_parallel(count, &make)?;
        let ids = signers
            .iter()
            .map(|signer| AccountId::of_key(&cluster_id, &signer.public_key()))
            .collect();
        Ok(Self { cluster_id, signers, ids })
    }

    /// Returns the number of accounts.
    #[must_use]
    pub fn len(&self) -> usize {
        self.ids.len()
    }

    /// Returns whether there are no accounts.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    /// Returns the ID of the account at an index.
    #[must_use]
    pub fn account(&self, index: usize) -> AccountId {
        self.ids[index]
    }

    /// Returns one envelope per account that opens the account and funds it from the faucet. An
    /// account can be opened only with its own signature, so these envelopes cannot be batched.
    ///
    /// # Errors
    /// Fails if a signing thread panics.
    pub fn openings(&self, expires_ms: u64) -> Result<Vec<EncodedRequest>> {
        in_parallel(self.len(), &|index| {
            let kinds = [
                Kind::CreateAccount(CreateAccount::default()),
                Kind::FaucetDraw(FaucetDraw { amount: DRAW.to_string() }),
            ];
            Ok(ready(self.seal(index, &kinds, command_id(0, index), expires_ms)))
        })
    }

    /// Returns envelopes of `batch` transfers each, from one random sender per envelope to random
    /// recipients. `run` keeps the envelope IDs distinct from those of other calls.
    ///
    /// # Errors
    /// Fails if there are fewer than two accounts.
    pub fn transfers(
        &self,
        run: u64,
        count: usize,
        batch: u32,
        expires_ms: u64,
    ) -> Result<Vec<EncodedRequest>> {
        self.transfers_among(0, run, count, batch, expires_ms)
    }

    /// Works like [`AccountPool::transfers`], but excludes the first `spared` accounts as both
    /// senders and recipients.
    ///
    /// # Errors
    /// Fails if fewer than two accounts remain.
    pub fn transfers_among(
        &self,
        spared: usize,
        run: u64,
        count: usize,
        batch: u32,
        expires_ms: u64,
    ) -> Result<Vec<EncodedRequest>> {
        let among = self.len().saturating_sub(spared);
        if among < 2 {
            return Err("sign transfers: at least two accounts are needed".to_owned());
        }
        let memo = self.memo(expires_ms);
        in_parallel(count, &|number| {
            let mut random = Random::new(run, number as u64);
            let from = random.below(among);
            let mut to = || spared + random.other(among, from);
            let kinds: Vec<Kind> = (0..batch).map(|_| self.transfer(to(), memo.clone())).collect();
            Ok(ready(self.seal(spared + from, &kinds, command_id(run, number), expires_ms)))
        })
    }

    /// Returns a signed envelope that transfers one minor unit (the smallest amount of money)
    /// between two accounts.
    #[must_use]
    pub fn one_transfer(&self, pair: Pair, id: [u8; 16], expires_ms: u64) -> Envelope {
        self.seal(pair.from, &[self.transfer(pair.to, "chaos".to_owned())], id, expires_ms)
    }

    fn transfer(&self, to: usize, memo: String) -> Kind {
        Kind::Transfer(Transfer {
            to: self.ids[to].0.to_vec(),
            amount: "1".to_owned(),
            memo,
            open: false,
        })
    }

    /// Returns the memo that pads a single-transfer envelope to the target size.
    fn memo(&self, expires_ms: u64) -> String {
        let length = |memo: String| {
            self.seal(0, &[self.transfer(1, memo)], [1; 16], expires_ms).encoded_len()
        };
        // The memo's protobuf tag and length take two bytes.
        "m".repeat(ENVELOPE_BYTES.saturating_sub(length(String::new()) + 2))
    }

    /// Returns the public key of the account at an index.
    pub(crate) fn key(&self, index: usize) -> [u8; 32] {
        self.signers[index].public_key()
    }

    /// Signs commands with the key of the account at an index.
    pub(crate) fn seal(
        &self,
        index: usize,
        kinds: &[Kind],
        id: [u8; 16],
        expires_ms: u64,
    ) -> Envelope {
        let commands = kinds.iter().map(|kind| Command { kind: Some(kind.clone()) }).collect();
        let payload = Batch { commands, linked: false, project: String::new() }.encode_to_vec();
        self.signers[index].seal(self.cluster_id, COMMANDS, id, expires_ms, payload)
    }
}

/// Encodes an envelope as a request for `Ledger.Submit` or `Ledger.SubmitStream`.
#[must_use]
pub fn ready(envelope: Envelope) -> EncodedRequest {
    let commands =
        Batch::decode(envelope.payload.as_slice()).map_or(0, |batch| batch.commands.len());
    let request = SubmitRequest { envelope: Some(envelope) }.encode_to_vec().into();
    EncodedRequest { request, commands: u32::try_from(commands).unwrap_or(u32::MAX) }
}

/// Builds an envelope ID from the run number and the envelope's number within the run.
#[must_use]
pub fn command_id(run: u64, number: usize) -> [u8; 16] {
    let mut id = [0; 16];
    id[..8].copy_from_slice(&(number as u64).to_le_bytes());
    id[8..].copy_from_slice(&run.to_le_bytes());
    id
}

/// Extracts from an envelope's ID its sequence number within the benchmark run.
#[must_use]
pub fn number(id: &[u8]) -> Option<usize> {
    usize::try_from(u64::from_le_bytes(id.get(..8)?.try_into().ok()?)).ok()
}

/// Calls `make` for every number below `count`, in parallel on all cores.
pub(crate) fn in_parallel<T: Send>(
    count: usize,
    make: &(impl Fn(usize) -> Result<T> + Sync),
) -> Result<Vec<T>> {
    let threads = thread::available_parallelism().map_or(1, usize::from);
    let share = count.div_ceil(threads).max(1);
    thread::scope(|scope| {
        let starts = (0..count).step_by(share);
        let part = |start: usize| {
            scope.spawn(move || (start..count.min(start + share)).map(make).collect())
        };
        let parts: Vec<_> = starts.map(part).collect();
        let mut all = Vec::with_capacity(count);
        for part in parts {
            let made: Result<Vec<T>> =
                part.join().map_err(|_| "a signing thread panicked".to_owned())?;
            all.extend(made?);
        }
        Ok(all)
    })
}

/// The SplitMix64 generator (Steele, Lea and Flood, 2014). Choosing accounts needs uniformity but
/// not unpredictability.
#[derive(Debug, Clone)]
pub struct Random(u64);

impl Random {
    /// Creates an independent stream of random numbers for each pair of `run` and `number`.
    #[must_use]
    pub fn new(run: u64, number: u64) -> Self {
        Self(run.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ number.wrapping_mul(0xd1b5_4a32_d192_ed03))
    }

    /// Returns the next random 64-bit word.
    pub fn word(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a random number below `end`, which must be positive.
    pub fn below(&mut self, end: usize) -> usize {
        (self.word() % end as u64) as usize
    }

    /// Returns a random number below `end` that differs from `than`. `end` must be at least 2.
    pub fn other(&mut self, end: usize, than: usize) -> usize {
        (than + 1 + self.below(end - 1)) % end
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn an_envelope_of_one_transfer_has_its_size_and_verifies() {
        let people = AccountPool::new([7; 32], 5).unwrap();
        for ready in people.transfers(1, 20, 1, 1_800_000_000_000).unwrap() {
            let envelope = SubmitRequest::decode(ready.request).unwrap().envelope.unwrap();
            assert_eq!(envelope.encoded_len(), ENVELOPE_BYTES);
            envelope::verify(&envelope).unwrap();
        }
    }

    #[test]
    fn nobody_pays_themselves_and_ids_differ() {
        let people = AccountPool::new([7; 32], 2).unwrap();
        let mut ids = std::collections::BTreeSet::new();
        for ready in people.transfers(3, 50, 4, 1_800_000_000_000).unwrap() {
            let envelope = SubmitRequest::decode(ready.request).unwrap().envelope.unwrap();
            let from = AccountId::of_key(&[7; 32], &envelope.key.as_slice().try_into().unwrap());
            for command in Batch::decode(envelope.payload.as_slice()).unwrap().commands {
                let Some(Kind::Transfer(transfer)) = command.kind else { panic!("a transfer") };
                assert_ne!(transfer.to, from.0);
            }
            assert_eq!(number(&envelope.command_id), Some(ids.len()));
            ids.insert(envelope.command_id);
        }
        assert_eq!(ids.len(), 50);
    }
}
