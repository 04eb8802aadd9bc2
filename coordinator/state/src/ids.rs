//! Identifiers. Each has 20 bytes and its own type, so that a job id can never be passed as a
//! machine id.

use matrixai_protocol::ids::{self as formulas, derive};
use serde::{Deserialize, Serialize};
use std::{cmp::Ordering, fmt};

/// An ed25519 public key.
pub type Key = [u8; 32];
/// A SHA-256 hash.
pub type Hash = [u8; 32];
/// The id that a signer gives one of its envelopes. It must be unique until the envelope expires.
pub type CommandId = [u8; 16];

macro_rules! id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
        pub struct $name(pub [u8; 20]);

        impl Ord for $name {
            fn cmp(&self, other: &Self) -> Ordering {
                words(&self.0).cmp(&words(&other.0))
            }
        }

        impl PartialOrd for $name {
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let mut digits = [0; 40];
                let (pairs, _) = digits.as_chunks_mut::<2>();
                pairs.iter_mut().zip(self.0).for_each(|(pair, byte)| *pair = hex_digits(byte));
                f.pad(str::from_utf8(&digits).unwrap_or_default())
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}({self})", stringify!($name))
            }
        }

        impl AsRef<[u8]> for $name {
            fn as_ref(&self) -> &[u8] {
                &self.0
            }
        }

        impl From<$name> for [u8; 20] {
            fn from(id: $name) -> Self {
                id.0
            }
        }
    };
}

id!(
    /// The id of an account: SHA-256("MatrixAI/account/v1" || cluster id || first key)[..20], or a
    /// system account's name.
    AccountId
);
id!(
    /// The id of a machine: SHA-256("MatrixAI/machine/v1" || cluster id || machine key)[..20].
    MachineId
);
id!(
    /// The id of a job, created by `SubmitTraining` or `SubmitArray`.
    JobId
);
id!(
    /// The id of an offer, created by `MakeOffer`.
    OfferId
);
id!(
    /// The id of an order, created by `PlaceOrder`. A job's order has the job's id.
    OrderId
);
id!(
    /// The id of an agreement: SHA-256("MatrixAI/agreement/v1" || order || number of the trade
    /// LE64)[..20].
    AgreementId
);
id!(
    /// The id of a benchmark (drilling) campaign, created by `PublishCampaign`.
    CampaignId
);
id!(
    /// The id of a benchmark (drilling) work unit: SHA-256("MatrixAI/unit/v1" || campaign || number
    /// LE32)[..20].
    UnitId
);

id!(
    /// The id of a proposal, created by `Propose`.
    ProposalId
);

id!(
    /// The id of a hold (money reserved for another account), created by `HoldFunds`.
    HoldId
);

id!(
    /// The id of a listing of the catalog: SHA-256("MatrixAI/listing/v1" || owner || name)[..20].
    ListingId
);

id!(
    /// The id of a volume.
    VolumeId
);

id!(
    /// The id of a dispute: SHA-256("MatrixAI/dispute/v1" || job || number of earlier disputes
    /// LE64)[..20].
    DisputeId
);

impl From<JobId> for OrderId {
    fn from(job: JobId) -> Self {
        Self(job.0)
    }
}

/// A coordinator's Raft id, assigned in the genesis or when the coordinator joined.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl AccountId {
    /// The nominal source of new money. It has no balance; the `minted` counter tracks its total.
    pub const MINT: AccountId = AccountId::system(b"mint");
    /// The nominal destination of burned money. It has no balance; the `burned` counter tracks its
    /// total.
    pub const BURN: AccountId = AccountId::system(b"burn");
    /// The treasury account, which receives fees.
    pub const TREASURY: AccountId = AccountId::system(b"treasury");
    /// The account that represents the faucet in statements.
    pub const FAUCET: AccountId = AccountId::system(b"faucet");
    /// The budget from which the network subsidises earnings.
    pub const SUBSIDY: AccountId = AccountId::system(b"subsidy");
    /// The budget from which benchmark (drilling) campaigns are paid.
    pub const CAMPAIGNS: AccountId = AccountId::system(b"campaigns");
    /// All system accounts with their names.
    pub const SYSTEM: [(AccountId, &'static str); 6] = [
        (Self::MINT, "mint"),
        (Self::BURN, "burn"),
        (Self::TREASURY, "treasury"),
        (Self::FAUCET, "faucet"),
        (Self::SUBSIDY, "subsidy"),
        (Self::CAMPAIGNS, "campaigns"),
    ];

    /// Returns the id of the account that a key opens.
    pub fn of_key(cluster_id: &Hash, key: &Key) -> Self {
        Self(formulas::account_id(cluster_id, key))
    }

    /// Builds a system account's id from its zero-padded ASCII name. This runs only at compile
    /// time.
    #[allow(clippy::arithmetic_side_effects, clippy::indexing_slicing)]
    const fn system(name: &[u8]) -> Self {
        let mut id = [0; 20];
        let mut at = 0;
        while at < name.len() {
            id[at] = name[at];
            at += 1;
        }
        Self(id)
    }
}

impl MachineId {
    /// Returns the id of the machine that a machine key acts for.
    pub fn of_key(cluster_id: &Hash, key: &Key) -> Self {
        Self(formulas::machine_id(cluster_id, key))
    }
}

impl CampaignId {
    /// The network's permanent campaign, which benchmarks new machines. It is the only campaign
    /// whose id is not a hash.
    pub const STANDING: Self = Self(*b"standing\0\0\0\0\0\0\0\0\0\0\0\0");
}

impl UnitId {
    /// Returns the id of a benchmark campaign's work unit with this number, counted from 0.
    pub fn of(campaign: CampaignId, number: u32) -> Self {
        Self(derive(&[b"MatrixAI/unit/v1", &campaign.0, &number.to_le_bytes()]))
    }
}

/// Returns the id of the object that the command at `position` of an envelope creates. `kind` is
/// "offer", "job", "campaign", "proposal" or "hold".
pub fn derive_object_id(kind: &str, key: &Key, command_id: &CommandId, position: u32) -> [u8; 20] {
    derive(&[b"MatrixAI/id/v1", kind.as_bytes(), key, command_id, &position.to_le_bytes()])
}

/// Combines an id from [`derive_object_id`] with the expiry of its envelope, in ms.
pub(crate) fn with_expiry(id: [u8; 20], expires_ms: u64) -> [u8; 20] {
    derive(&[b"MatrixAI/id/v2", &id, &expires_ms.to_le_bytes()])
}

/// Returns the id of an agreement, given its order and the trade's sequence number.
pub(crate) fn agreement_id(order: OrderId, trade: u64) -> AgreementId {
    AgreementId(derive(&[b"MatrixAI/agreement/v1", &order.0, &trade.to_le_bytes()]))
}

/// Returns the id of the order that replaces the remainder of a lost agreement.
pub(crate) fn reorder_id(agreement: AgreementId) -> OrderId {
    OrderId(derive(&[b"MatrixAI/again/v1", &agreement.0]))
}

/// Returns the cluster's id, which is the chain id in every formula of the protocol.
pub fn cluster_id(genesis: &[u8]) -> Hash {
    formulas::cluster_id(genesis)
}

/// Converts an id into integers that sort like its bytes. Comparing bytes calls `memcmp`, which was
/// half the cost of a search in an ordered table.
const fn words(id: &[u8; 20]) -> (u128, u32) {
    let [first @ .., a, b, c, d] = *id;
    (u128::from_be_bytes(first), u32::from_be_bytes([a, b, c, d]))
}

/// Encodes bytes as lower-case hexadecimal.
pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().flat_map(|byte| hex_digits(*byte).map(char::from)).collect()
}

/// Returns the two hexadecimal digits of a byte.
const fn hex_digits(byte: u8) -> [u8; 2] {
    const fn digit(nibble: u8) -> u8 {
        nibble.wrapping_add(if nibble < 10 { b'0' } else { b'a'.wrapping_sub(10) })
    }
    [digit(byte >> 4), digit(byte & 15)]
}

#[cfg(test)]
mod tests {
    use super::*;
    use ::hex;
    use proptest::prelude::*;

    #[test]
    fn system_accounts_are_named_by_their_bytes() {
        assert_eq!(&AccountId::TREASURY.0, b"treasury\0\0\0\0\0\0\0\0\0\0\0\0");
        assert_eq!(AccountId::MINT.to_string(), "6d696e7400000000000000000000000000000000");
    }

    proptest! {
        #[test]
        fn ids_are_ordered_as_their_bytes(left in any::<[u8; 20]>(), same in 0usize..=20, right in any::<[u8; 20]>()) {
            let mut other = right;
            other.iter_mut().zip(left).take(same).for_each(|(to, from)| *to = from);
            prop_assert_eq!(OfferId(left).cmp(&OfferId(other)), left.cmp(&other));
            prop_assert_eq!(OfferId(left).to_string(), hex::encode(left));
        }
    }

    #[test]
    fn ids_of_one_envelope_differ_by_kind_and_position() {
        let id = |kind, position| derive_object_id(kind, &[1; 32], &[2; 16], position);
        assert_ne!(id("job", 0), id("job", 1));
        assert_ne!(id("job", 0), id("offer", 0));
        assert_eq!(id("job", 0), id("job", 0));
    }
}
