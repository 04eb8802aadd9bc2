//! Stored rows of the ledger: job holds, the money supply and two-phase transfers.

use crate::{
    economy::Economy,
    effect::{Cause, Memo},
    ids::{AccountId, HoldId, JobId, ListingId, MachineId, ProposalId},
    keyed::Identified,
    money::Money,
    registry::RowPosition,
};
use serde::{Deserialize, Serialize};

/// The money that is reserved for one training job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HoldRow {
    /// The job for which the money is reserved.
    pub job: JobId,
    /// The account whose money is reserved.
    pub payer: AccountId,
    /// The size of the hold: the order's total limit at submission, and the agreed price after the
    /// match.
    pub held: Money,
    /// The amount paid so far from the money reserved for the job, excluding fees.
    pub paid: Money,
    /// The fees charged to the hold so far.
    pub fees: Money,
    /// The unspent amount that was refunded to the payer when the job's reservation of money
    /// closed.
    pub refunded: Money,
    /// Whether the job's reservation of money has not been closed yet.
    pub open: bool,
}

impl HoldRow {
    /// Returns the amount that is still on hold.
    pub fn remaining(&self) -> Money {
        self.held.saturating_sub(self.paid).saturating_sub(self.fees).saturating_sub(self.refunded)
    }
}

/// An account's recent draws from the faucet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaucetRow {
    /// The ledger time (in ms) and amount of each draw, oldest first.
    pub draws: Vec<(u64, Money)>,
}

/// A breakdown of the money supply by origin.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Supply {
    /// The total that the faucet has paid out.
    pub from_faucet: Money,
    /// The total new money that has been created by the emission at the end of each epoch.
    pub emitted: Money,
    /// The total that the administrators have issued.
    pub issued: Money,
    /// The total that the administrators have redeemed.
    pub redeemed: Money,
}

/// A system account from which the administrators can pay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Budget {
    /// The treasury, which receives fees and the remainder of the emission.
    Treasury,
    /// The budget from which the network subsidises earnings.
    Subsidy,
    /// The budget from which benchmark (drilling) campaigns are paid.
    Campaigns,
}

impl Budget {
    /// All budget accounts, in the order in which each epoch's new money is split between them.
    pub const ALL: [Budget; 3] = [Budget::Treasury, Budget::Subsidy, Budget::Campaigns];

    /// Returns the budget's account.
    pub const fn account(self) -> AccountId {
        match self {
            Budget::Treasury => AccountId::TREASURY,
            Budget::Subsidy => AccountId::SUBSIDY,
            Budget::Campaigns => AccountId::CAMPAIGNS,
        }
    }

    /// Returns the name of this budget as it appears in API messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            Budget::Treasury => "treasury",
            Budget::Subsidy => "subsidy",
            Budget::Campaigns => "campaigns",
        }
    }
}

/// A monetary operation of the administrators. Each one has a reference to an external transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MonetaryOperation {
    /// Money is minted into the account of the currency's issuer.
    Issue,
    /// Money is burned from the account of the currency's issuer.
    Redeem,
    /// A budget pays an account.
    Grant {
        /// The budget that pays.
        from: Budget,
        /// The account that is paid.
        to: AccountId,
    },
}

/// The record of a monetary operation under its external reference. It is retained permanently, so
/// that the reference cannot be used twice.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExternalRow {
    /// The operation that was executed.
    pub operation: MonetaryOperation,
    /// The amount that was issued, redeemed or granted.
    pub amount: Money,
    /// The proposal that authorised the operation.
    pub proposal: ProposalId,
    /// The index of the log entry that executed the operation.
    pub index: u64,
    /// The ledger time of the operation, in ms.
    pub at_ms: u64,
}

/// A two-phase transfer whose money is reserved, and which is waiting to be collected or released.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldTransfer {
    /// The hold's id.
    pub id: HoldId,
    /// The account whose money is on hold.
    pub payer: AccountId,
    /// The payee, who may collect (post) or release (void) the reserved money.
    pub to: AccountId,
    /// The amount on hold.
    pub amount: Money,
    /// The ledger time at which the hold expires and is refunded, in ms.
    pub expires_ms: u64,
    /// The optional memo that appears in both accounts' statements.
    #[serde(with = "memo")]
    pub memo: Option<Memo>,
    /// The permanent positions of the payer's and the payee's rows in the table of accounts.
    pub(crate) places: (RowPosition, RowPosition),
}

/// Serialises a memo as its text.
mod memo {
    use super::Memo;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<S: Serializer>(
        memo: &Option<Memo>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        memo.as_deref().unwrap_or_default().serialize(serializer)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<Memo>, D::Error> {
        Box::<str>::deserialize(deserializer).map(|text| Memo::of(&text))
    }
}

impl Identified for HeldTransfer {
    type Id = HoldId;

    fn id(&self) -> &HoldId {
        &self.id
    }
}

/// Returns the most that the genesis can mint without the administrators, or `None` if it exceeds
/// [`Money::MAX`].
pub(crate) fn promised(economy: &Economy, faucet_total: Money) -> Option<Money> {
    economy.emission_bound()?.checked_add(faucet_total)
}

/// A payment of a job that a backed network keeps on its recipient's hold until the dispute window ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LockedPayment {
    /// The machine's owner, or the listing's seller.
    pub(crate) owner: AccountId,
    pub(crate) work: PaidWork,
    pub(crate) amount: Money,
}

/// The work for which a job pays. Variants are stored by position, so add new ones only at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PaidWork {
    Training(MachineId),
    Verification(MachineId),
    Royalty(ListingId),
}

impl PaidWork {
    /// Returns the machine that has done the work, unless the payment is a royalty.
    pub(crate) const fn machine(self) -> Option<MachineId> {
        match self {
            Self::Training(machine) | Self::Verification(machine) => Some(machine),
            Self::Royalty(_) => None,
        }
    }

    /// Returns the cause under which statements list the payment.
    pub(crate) const fn cause(self) -> Cause {
        match self {
            Self::Training(_) => Cause::PayTraining,
            Self::Verification(_) => Cause::PayVerification,
            Self::Royalty(_) => Cause::Royalty,
        }
    }
}

/// The most that a backed network pays as rewards in one day.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DailyRewards<Amount = Money> {
    /// The subsidies on fees, which the subsidy budget pays.
    pub subsidy: Amount,
    /// The rewards for benchmark (drilling) work, which the campaigns budget pays.
    pub campaigns: Amount,
    /// The block rewards, which the treasury pays.
    pub blocks: Amount,
}
