//! The keys of the index over records. A key has 32 bytes. Its first byte is its kind, and its last six
//! are the position of its record. Numbers are big-endian, so keys sort like their fields.
//!
//! | kind | the 25 bytes between |
//! |---|---|
//! | [`Lookup`] | an id (20), and the start of its job's owner (5) |
//! | [`List`] | a hash of the list (7), and the place in it ([`Order`], 18) |
//! | [`Topic`] | the record's ledger time in seconds (5), and its id (20) |

use super::error::RecordError;
use matrixai_proto::v1::{self, RecordKind};
use matrixai_protocol::{array::Vault, sha256};
use matrixai_state::{
    agreements::AgreementRow,
    disputes::DisputeRow,
    ids::AccountId,
    market::OfferRow,
    records::{self, Content, TILE_RECORDS, Tile},
};
use prost::Message as _;
use std::ops::RangeInclusive;

pub(super) const KEY_BYTES: usize = 32;
pub(super) type Key = [u8; KEY_BYTES];
const POSITION_AT: usize = 26;
const LIST_KIND: u8 = 16;

/// The kinds of id by which a record is found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lookup {
    /// The id of a job leads to its first record.
    Job = 1,
    /// The id of a job leads to its amendments.
    Amendment = 2,
    /// The id of a block leads to its first record.
    Block = 3,
    /// The id of a job leads to the records of the blocks that have its receipt.
    Receipt = 4,
    /// A vault leads to the records of its jobs.
    Vault = 5,
    /// The vault of one machine's results leads to a record of their job.
    WithheldVault = 6,
    /// The id of a dispute leads to the record that holds it.
    Dispute = 7,
    /// The id of a deleted volume leads to its record.
    Volume = 8,
    /// The id of an offer or of an agreement leads to the record that holds it.
    Market = 9,
    /// A day and an account lead to the records of their usage.
    Usage = 10,
}

impl Lookup {
    /// Returns the id under which a vault is looked up.
    pub(crate) fn of_vault(vault: Vault) -> [u8; 20] {
        let mut id = [0; 20];
        id[..vault.len()].copy_from_slice(&vault);
        id
    }

    pub(super) fn keys(self, ids: &RangeInclusive<[u8; 20]>) -> RangeInclusive<Key> {
        key(self as u8, [ids.start(), &[]], 0)..=key(self as u8, [ids.end(), &[0xff; 5]], u64::MAX)
    }
}

/// The records that the retention of artifacts follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Topic {
    /// The record says that a job or a volume is deleted.
    Deletions = 32,
    /// The record has checkpoints of a job.
    Checkpoints = 33,
}

impl Topic {
    pub(super) fn keys(self, since_ms: u64) -> RangeInclusive<Key> {
        let end = key(self as u8, [&[0xff; 25], &[]], u64::MAX);
        key(self as u8, [&seconds(since_ms), &[]], 0)..=end
    }
}

/// A list that is read newest first. An absent account selects those of all accounts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum List<'a> {
    /// The jobs in one final state. A name needs an owner.
    Jobs { owner: Option<[u8; 20]>, name: Option<&'a str>, state: &'a str },
    /// The offers of an owner.
    Offers(Option<[u8; 20]>),
    /// The agreements of a buyer or a seller.
    Agreements(Option<[u8; 20]>),
    /// The disputes of an account or of a machine.
    Disputes(Option<[u8; 20]>),
}

impl List<'_> {
    fn hash(&self) -> [u8; 7] {
        let (kind, id, name, state) = match *self {
            Self::Jobs { owner, name: None, state } => (0, owner, "", state),
            Self::Jobs { owner, name: Some(name), state } => (1, owner, name, state),
            Self::Offers(id) => (2, id, "", ""),
            Self::Agreements(id) => (3, id, "", ""),
            Self::Disputes(id) => (4, id, "", ""),
        };
        let head = [kind, id.is_some().into(), state.len() as u8];
        let hash = sha256(&[&head, &id.unwrap_or_default(), state.as_bytes(), name.as_bytes()]);
        hash.first_chunk().copied().unwrap_or_default()
    }

    pub(super) fn keys(&self, places: &RangeInclusive<Order>) -> RangeInclusive<Key> {
        let hash = self.hash();
        key(LIST_KIND, [&hash, &places.start().0], 0)
            ..=key(LIST_KIND, [&hash, &places.end().0], u64::MAX)
    }
}

/// The place of a row in a list, which is also the cursor of the page that follows it. It consists of a
/// ledger time in ms, a sequence number and the start of the row's id, each of six bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Order(pub(crate) [u8; 18]);

impl Order {
    pub(crate) const FIRST: Self = Self([0; 18]);
    pub(crate) const LAST: Self = Self([0xff; 18]);

    pub(crate) fn new(at_ms: u64, sequence: u64, id: &[u8; 20]) -> Self {
        let mut bytes = [0; 18];
        bytes[..6].copy_from_slice(&six_bytes(at_ms));
        bytes[6..12].copy_from_slice(&six_bytes(sequence));
        bytes[12..].copy_from_slice(&id[..6]);
        Self(bytes)
    }

    pub(crate) fn of_offer(row: &OfferRow) -> Self {
        Self::new(0, row.sequence, &row.id.0)
    }

    /// Agreements of the same time are listed in ascending order of id.
    pub(crate) fn of_agreement(row: &AgreementRow) -> Self {
        Self::new(row.matched_ms, 0, &row.id.0.map(|byte| !byte))
    }

    pub(crate) fn of_dispute(row: &DisputeRow) -> Self {
        Self::new(row.opened_ms, 0, &row.id.0)
    }

    /// Returns the greatest place that is smaller than this one.
    pub(crate) fn previous(mut self) -> Option<Self> {
        let last = self.0.iter().rposition(|byte| *byte > 0)?;
        self.0[last] -= 1;
        self.0[last + 1..].fill(0xff);
        Some(self)
    }

    pub(crate) fn sequence(&self) -> u64 {
        number(&self.0[6..12])
    }

    pub(super) fn of_key(key: &Key) -> Self {
        Self(key[8..POSITION_AT].try_into().unwrap_or_default())
    }
}

pub(super) fn position(key: &Key) -> u64 {
    number(&key[POSITION_AT..])
}

/// Returns the id in the key of a [`Lookup`].
pub(super) fn lookup_id(key: &Key) -> [u8; 20] {
    key[1..21].try_into().unwrap_or_default()
}

/// Whether the key of a [`Lookup`] can be that of one of this account's jobs.
pub(super) fn may_belong_to(key: &Key, owner: AccountId) -> bool {
    owner.0.starts_with(&key[21..POSITION_AT])
}

/// Returns the id in the key of a [`Topic`].
pub(super) fn topic_id(key: &Key) -> [u8; 20] {
    key[6..POSITION_AT].try_into().unwrap_or_default()
}

/// Returns the keys of a tile's records, in ascending order.
pub(super) fn of_tile(tile: &Tile) -> Result<Vec<Key>, RecordError> {
    let mut keys = Vec::with_capacity(tile.records.len() * 5);
    for (position, bytes) in (tile.number() * TILE_RECORDS..).zip(&tile.records) {
        of_record(&v1::Record::decode(&**bytes)?, position, &mut keys)?;
    }
    keys.sort_unstable();
    keys.dedup();
    Ok(keys)
}

fn of_record(record: &v1::Record, position: u64, keys: &mut Vec<Key>) -> Result<(), RecordError> {
    let id: [u8; 20] = record.id.as_slice().try_into().unwrap_or_default();
    let owner: Option<[u8; 20]> = record.job.as_ref().and_then(|of| of.owner[..].try_into().ok());
    let lookup = |kind: Lookup, id: [u8; 20]| {
        key(kind as u8, [&id, &owner.unwrap_or_default()[..5]], position)
    };
    let listed = |list: List<'_>, order: Order| key(LIST_KIND, [&list.hash(), &order.0], position);
    let topic = |topic: Topic| key(topic as u8, [&seconds(record.recorded_ms), &id], position);
    keys.extend(match record.kind() {
        RecordKind::Job => Some(lookup(Lookup::Job, id)),
        RecordKind::Amendment => Some(lookup(Lookup::Amendment, id)),
        RecordKind::Block => Some(lookup(Lookup::Block, id)),
        RecordKind::Volume => Some(lookup(Lookup::Volume, id)),
        RecordKind::Usage => Some(lookup(Lookup::Usage, id)),
        // The state keeps the position of a machine's record.
        RecordKind::Machine
        | RecordKind::Part
        | RecordKind::Offer
        | RecordKind::Agreement
        | RecordKind::Unspecified => None,
    });
    if let Some(v1::JobSummary { name, state, submitted_ms, index, .. }) = &record.job {
        let order = Order::new(*submitted_ms, *index, &id);
        for (owner, name) in [(None, None), (owner, None), (owner, Some(name.as_str()))] {
            keys.push(listed(List::Jobs { owner, name, state }, order));
        }
    }
    for content in records::contents(record)? {
        match content {
            Content::Offer(row) => {
                let lists = [None, Some(row.owner.0)].map(List::Offers);
                keys.extend(lists.map(|list| listed(list, Order::of_offer(&row))));
                keys.push(lookup(Lookup::Market, row.id.0));
            }
            Content::Agreement(row) => {
                let lists = [None, Some(row.buyer.0), Some(row.seller.0)].map(List::Agreements);
                keys.extend(lists.map(|list| listed(list, Order::of_agreement(&row))));
                keys.push(lookup(Lookup::Market, row.id.0));
            }
            Content::Dispute(row) => {
                let accounts = row.parties.iter().map(|party| party.owner.0).chain([row.buyer.0]);
                let lists = accounts.chain(row.machines().map(|of| of.0)).map(Some).chain([None]);
                keys.extend(lists.map(|of| listed(List::Disputes(of), Order::of_dispute(&row))));
                keys.push(lookup(Lookup::Dispute, row.id.0));
            }
            Content::Receipt(job) => keys.push(lookup(Lookup::Receipt, job.0)),
            Content::Vault(vault) => keys.push(lookup(Lookup::Vault, Lookup::of_vault(vault))),
            Content::WithheldVault(vault) => {
                keys.push(lookup(Lookup::WithheldVault, Lookup::of_vault(vault)));
            }
            Content::Deletion => keys.push(topic(Topic::Deletions)),
            Content::Checkpoint(..) => keys.push(topic(Topic::Checkpoints)),
            Content::Trials => {}
        }
    }
    Ok(())
}

/// Builds a key from two fields, which are padded with zeros.
fn key(kind: u8, [first, second]: [&[u8]; 2], position: u64) -> Key {
    let mut key = [0; KEY_BYTES];
    key[0] = kind;
    key[1..][..first.len()].copy_from_slice(first);
    key[1 + first.len()..][..second.len()].copy_from_slice(second);
    key[POSITION_AT..].copy_from_slice(&six_bytes(position));
    key
}

fn six_bytes(number: u64) -> [u8; 6] {
    let [_, _, bytes @ ..] = number.min((1 << 48) - 1).to_be_bytes();
    bytes
}

fn seconds(ms: u64) -> [u8; 5] {
    let [_, _, _, bytes @ ..] = (ms / 1_000).min((1 << 40) - 1).to_be_bytes();
    bytes
}

fn number(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}
