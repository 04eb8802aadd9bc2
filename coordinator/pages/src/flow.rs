//! Classifies a money movement from one account's point of view. The cause alone is not enough,
//! because it is the same for payer and payee.

use matrixai_proto::v1;

/// The categories of money movement shown on an account statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flow {
    /// Money paid to another account.
    Spent,
    /// Money forfeited because a result was proven wrong or a dispute was lost.
    Lost,
    /// Money received for a machine's work.
    Earned,
    /// Money that the account received for any reason other than a machine's work.
    Received,
    /// Money reserved for something that may cost less in the end.
    Reserved,
    /// Reserved money that was not needed and has been refunded.
    Refunded,
    /// Earlier earnings that have now become available to spend.
    PaidOut,
    /// Money that has left a backed network for an address on the chain.
    Withdrawn,
}

/// The causes of money movements that an account statement shows as losses.
const LOSSES: [&str; 3] = ["dispute_cost", "pay_returned", "slash"];
/// The causes of money movements that an account statement shows as earnings of machines, their
/// owners and the catalog's sellers.
const EARNINGS: [&str; 9] = [
    "earn",
    "pay_rent",
    "pay_restored",
    "pay_training",
    "pay_verification",
    "pool_fee",
    "reward",
    "royalty",
    "subsidy",
];

impl Flow {
    /// Returns the statement category of a money movement.
    pub fn of(movement: &v1::Movement) -> Self {
        let [balance, held] = changes(movement);
        let (earnings, losses) =
            (EARNINGS.contains(&&*movement.cause), LOSSES.contains(&&*movement.cause));
        match balance.saturating_add(held) {
            ..0 if losses => Self::Lost,
            ..0 if movement.cause.starts_with("withdrawal") => Self::Withdrawn,
            ..0 => Self::Spent,
            0 if balance < 0 => Self::Reserved,
            0 if earnings => Self::PaidOut,
            0 => Self::Refunded,
            _ if earnings => Self::Earned,
            _ if movement.cause == "withdrawal_refund" => Self::Refunded,
            _ => Self::Received,
        }
    }

    /// Returns the label under which an account statement shows this category of money movement.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Spent => "spent",
            Self::Lost => "lost",
            Self::Earned => "earned",
            Self::Received => "received",
            Self::Reserved => "reserved",
            Self::Refunded => "refunded",
            Self::PaidOut => "paid out",
            Self::Withdrawn => "withdrawn",
        }
    }

    /// Returns the total of the movements in this category, in minor units.
    pub fn sum<'a>(self, movements: impl IntoIterator<Item = &'a v1::Movement>) -> u128 {
        let own = movements.into_iter().filter(|movement| Self::of(movement) == self);
        own.map(amount).fold(0, u128::saturating_add)
    }
}

/// Returns a movement's changes to the available balance and to the reserved funds, in minor units.
pub fn changes(movement: &v1::Movement) -> [i128; 2] {
    [&movement.balance_change, &movement.held_change].map(|change| change.parse().unwrap_or(0))
}

/// Returns the amount moved, in minor units. A reservation or refund leaves the account's total
/// unchanged, so its amount is the change in the available balance.
fn amount(movement: &v1::Movement) -> u128 {
    let [balance, held] = changes(movement);
    let net = balance.saturating_add(held);
    if net == 0 { balance } else { net }.unsigned_abs()
}
