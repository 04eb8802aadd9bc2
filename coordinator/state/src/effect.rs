//! The outputs of applying a log entry, besides the new state: effects to act on, events for users,
//! and account statement lines.

use crate::{
    ids::{
        AccountId, AgreementId, CampaignId, CommandId, HoldId, JobId, Key, MachineId, OrderId,
        ProposalId, UnitId,
    },
    money::Money,
    outcome::Outcome,
    records::tree::Tile,
};
use serde::{Deserialize, Serialize};
use std::{fmt, ops::Deref, sync::Arc};

/// A hint for the coordinator to act. Effects are delivered at least once and can be recomputed
/// from the state, which a new leader does from the machines' assignments and the beacon. The list
/// is closed and append-only.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Effect {
    /// This machine's assignments may have changed.
    Owed(MachineId),
    /// An epoch closed with this entry. The coordinator must take a view of the state now, compute
    /// its root on another thread, and attest it.
    RootDue {
        /// The epoch that closed.
        epoch: u64,
        /// The index of the log entry that closed the epoch.
        index: u64,
    },
    /// A beacon round was applied, so the coordinator must send its share for the next one.
    Beat {
        /// The number of the round of the randomness beacon that was applied.
        number: u64,
        /// The coordinators that contributed shares, as a bit mask in which node N sets bit N
        /// mod 64.
        shared: u64,
    },
    /// The coordinators must recompute this benchmark work unit to check the machines' results.
    Inquiry(UnitId),
    /// The newest block has entered another stage, or the administrators have changed the block
    /// policy.
    Block {
        /// Whether the assignments of any machine may have changed.
        everybody: bool,
    },
}

/// An event for users, shown in feeds, pages and notifications.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The event's dotted name, such as "job.matched".
    pub kind: &'static str,
    /// The id of the job, machine, benchmark work unit, account, offer or benchmark campaign that
    /// the event concerns.
    pub subject: [u8; 20],
    /// A one-sentence description of the event.
    pub text: String,
}

/// The reason that money moved. The list is closed and append-only.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Cause {
    /// The faucet minted test money.
    Faucet,
    /// One account transferred money to another.
    Transfer,
    /// Money was reserved for a job or an order.
    Hold,
    /// A machine's owner was paid for training work.
    PayTraining,
    /// A machine's owner was paid for replaying part of a training job to verify it.
    PayVerification,
    /// A fee was paid to the treasury.
    Fee,
    /// The remainder of a hold was refunded when its job or agreement closed.
    Refund,
    /// An account reserved money for another account.
    HoldPlaced,
    /// The payee collected money that had been reserved for it.
    HoldPosted,
    /// Held money was refunded because the hold was voided or only partly collected.
    HoldVoided,
    /// Held money was refunded because the hold expired.
    HoldLapsed,
    /// Money was minted at the close of an epoch, according to the genesis.
    Emission,
    /// The administrators minted money into the account that the genesis names as the currency's
    /// issuer.
    Issue,
    /// The administrators burned money from the account that the genesis names as the currency's
    /// issuer.
    Redeem,
    /// A share of a fee was burned, or an account burned its own money.
    Burn,
    /// The administrators paid a grant from a budget.
    Grant,
    /// A buyer paid for a machine's time under an agreement.
    PayRent,
    /// A machine earned money under an agreement, which stays locked until it is paid out.
    Earn,
    /// Locked earnings were refunded because one of the machine's proofs was rejected.
    PayReturned,
    /// Money was reserved as a machine's deposit, or refunded if the change is negative.
    Stake,
    /// A machine's deposit was burned because the machine was proven to have reported a wrong
    /// result.
    Slash,
    /// A reward was paid, either from the campaign budget for benchmark (drilling) work or from the
    /// treasury for producing blocks.
    Reward,
    /// Part of the fee on earnings was paid back from the subsidy budget.
    Subsidy,
    /// Money was reserved for the machines of a benchmark (drilling) campaign, or refunded when the
    /// campaign ended.
    Campaign,
    /// Reserved money was refunded because the job or order needs less than its limit.
    Unspent,
    /// Reserved money was refunded because the order was cancelled.
    OrderCancelled,
    /// Reserved money was refunded because the order expired before it was filled.
    OrderLapsed,
    /// A pool's operator received its share of a member's income.
    PoolFee,
    /// A buyer paid the seller of a listing for its purchase or its use.
    Royalty,
    /// Money was reserved as a bond in a dispute, or released if the change is negative.
    Bond,
    /// The loser of a dispute paid for the winner's repeated work.
    DisputeCost,
    /// Pay that a machine had lost by silence was restored, because its opponent was proven wrong.
    PayRestored,
    /// An account gave money to one of the network's budgets.
    Funding,
    /// Tokens were paid into the reserve contract for the account.
    PayIn,
    /// Money was burned, so that the reserve contract pays it out.
    Withdrawal,
    /// A withdrawal was refunded, because the reserve contract will never pay it.
    WithdrawalRefund,
    /// Money was held for a withdrawal that the chain has and the ledger lacks, or released if the change
    /// is negative.
    WithdrawalHold,
}

impl Cause {
    /// All reasons for which money can move.
    const ALL: [Cause; 37] = [
        Cause::Faucet,
        Cause::Transfer,
        Cause::Hold,
        Cause::PayTraining,
        Cause::PayVerification,
        Cause::Fee,
        Cause::Refund,
        Cause::HoldPlaced,
        Cause::HoldPosted,
        Cause::HoldVoided,
        Cause::HoldLapsed,
        Cause::Emission,
        Cause::Issue,
        Cause::Redeem,
        Cause::Burn,
        Cause::Grant,
        Cause::PayRent,
        Cause::Earn,
        Cause::PayReturned,
        Cause::Stake,
        Cause::Slash,
        Cause::Reward,
        Cause::Subsidy,
        Cause::Campaign,
        Cause::Unspent,
        Cause::OrderCancelled,
        Cause::OrderLapsed,
        Cause::PoolFee,
        Cause::Royalty,
        Cause::Bond,
        Cause::DisputeCost,
        Cause::PayRestored,
        Cause::Funding,
        Cause::PayIn,
        Cause::Withdrawal,
        Cause::WithdrawalRefund,
        Cause::WithdrawalHold,
    ];

    /// Returns the name of this cause of a money movement as it appears in API messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            Cause::Faucet => "faucet",
            Cause::Transfer => "transfer",
            Cause::Hold => "hold",
            Cause::PayTraining => "pay_training",
            Cause::PayVerification => "pay_verification",
            Cause::Fee => "fee",
            Cause::Refund => "refund",
            Cause::HoldPlaced => "hold_placed",
            Cause::HoldPosted => "hold_posted",
            Cause::HoldVoided => "hold_voided",
            Cause::HoldLapsed => "hold_lapsed",
            Cause::Emission => "emission",
            Cause::Issue => "issue",
            Cause::Redeem => "redeem",
            Cause::Burn => "burn",
            Cause::Grant => "grant",
            Cause::PayRent => "pay_rent",
            Cause::Earn => "earn",
            Cause::PayReturned => "pay_returned",
            Cause::Stake => "stake",
            Cause::Slash => "slash",
            Cause::Reward => "reward",
            Cause::Subsidy => "subsidy",
            Cause::Campaign => "campaign",
            Cause::Unspent => "unspent",
            Cause::OrderCancelled => "order_cancelled",
            Cause::OrderLapsed => "order_lapsed",
            Cause::Royalty => "royalty",
            Cause::PoolFee => "pool_fee",
            Cause::Bond => "bond",
            Cause::DisputeCost => "dispute_cost",
            Cause::PayRestored => "pay_restored",
            Cause::PayIn => "pay_in",
            Cause::Withdrawal => "withdrawal",
            Cause::WithdrawalRefund => "withdrawal_refund",
            Cause::WithdrawalHold => "withdrawal_hold",
            Cause::Funding => "funding",
        }
    }

    /// Returns the cause of a money movement that has this name in API messages.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|cause| cause.as_str() == name)
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A memo, stored as a slice of a buffer that many movements share, so that no memo needs its own
/// allocation.
#[derive(Clone)]
pub struct Memo {
    buffer: Arc<str>,
    from: u32,
    to: u32,
}

impl Memo {
    /// Returns the memo at this offset and length in a shared buffer, or `None` if it is empty.
    pub(crate) fn within(all: &Arc<str>, from: u32, bytes: usize) -> Option<Self> {
        let to = from.checked_add(u32::try_from(bytes).ok()?)?;
        (to > from).then(|| Self { buffer: Arc::clone(all), from, to })
    }

    /// Returns a memo with its own buffer, so that it keeps no other memos alive, or `None` if the
    /// text is empty.
    pub(crate) fn of(text: &str) -> Option<Self> {
        Self::within(&Arc::from(text), 0, text.len())
    }
}

impl Deref for Memo {
    type Target = str;

    fn deref(&self) -> &str {
        self.buffer.get(self.from as usize..self.to as usize).unwrap_or_default()
    }
}

impl PartialEq for Memo {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Memo {}

impl From<&str> for Memo {
    fn from(text: &str) -> Self {
        Self { buffer: Arc::from(text), from: 0, to: u32::try_from(text.len()).unwrap_or(u32::MAX) }
    }
}

impl fmt::Debug for Memo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (**self).fmt(f)
    }
}

/// The object to which a movement of money belongs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reference {
    /// The movement belongs to this job.
    Job(JobId),
    /// The movement belongs to this two-phase transfer.
    Hold(HoldId),
    /// The movement of money happened when this epoch closed.
    Epoch(u64),
    /// The movement was decided by this administrative proposal.
    Proposal(ProposalId),
    /// The movement of money belongs to this rental order, which is not part of a job.
    Order(OrderId),
    /// The movement belongs to this rental agreement.
    Agreement(AgreementId),
    /// The movement of money concerns this machine's deposit or its benchmark (drilling) rewards.
    Machine(MachineId),
    /// The movement of money belongs to this sponsored benchmark (drilling) campaign.
    Campaign(CampaignId),
}

/// One change to one account, which is a line of its statement. The changes of all movements ever
/// add up to minted − burned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Movement {
    /// The movement's position in the network-wide journal, starting at 1.
    pub sequence: u64,
    /// The account whose statement contains this line.
    pub account: AccountId,
    /// The other account in the transaction, if there is one.
    pub counterparty: Option<AccountId>,
    /// The reason that the money moved.
    pub cause: Cause,
    /// The change in the free balance, in minor units.
    pub balance_change: i128,
    /// The change in held funds, in minor units.
    pub held_change: i128,
    /// The free balance after the movement.
    pub balance: Money,
    /// The held funds after the movement.
    pub held: Money,
    /// The job, order or other object to which the movement of money belongs.
    pub reference: Option<Reference>,
    /// The memo of a transfer or hold, or an external reference. It is never empty.
    pub memo: Option<Memo>,
}

impl Movement {
    /// Returns the job to which the movement belongs, if any.
    pub const fn job(&self) -> Option<JobId> {
        match self.reference {
            Some(Reference::Job(job)) => Some(job),
            Some(
                Reference::Hold(_)
                | Reference::Epoch(_)
                | Reference::Proposal(_)
                | Reference::Order(_)
                | Reference::Agreement(_)
                | Reference::Machine(_)
                | Reference::Campaign(_),
            )
            | None => None,
        }
    }
}

/// The result of applying one envelope.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EnvelopeResult {
    /// The signer's key. It is all zeros if the envelope was too malformed to have one.
    pub key: Key,
    /// The id that the signer gave the envelope. It is all zeros if the envelope was too malformed
    /// to have one.
    pub command_id: CommandId,
    /// The index of the log entry that decided the envelope. For a duplicate, this is an earlier
    /// entry.
    pub index: u64,
    /// One outcome per command, in order, or a single refusal if the commands could not be decoded.
    pub outcomes: Arc<[Outcome]>,
}

/// All outputs of applying one log entry.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Applied {
    /// The ledger time of the entry, in ms since the Unix epoch.
    pub now_ms: u64,
    /// One result per envelope of the entry, in order.
    pub results: Vec<EnvelopeResult>,
    /// The effects to act on, without duplicates.
    pub effects: Vec<Effect>,
    /// The events for users, in the order in which they happened.
    pub events: Vec<Event>,
    /// The movements of money, in order of sequence number.
    pub movements: Vec<Movement>,
    /// The tiles of records that the entry has sealed, in order. The state keeps only their hashes.
    pub tiles: Vec<Tile>,
}
