//! What a movement of money is to its account. Its cause alone does not say so: that is the same for both sides.

use matrixai_proto::v1;

/// The kinds of movements that people tell apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flow {
    /// Paid to somebody.
    Spent,
    /// Taken because something that a machine reported was proven wrong.
    Lost,
    /// Paid for a machine's work.
    Earned,
    /// Any other money that came in.
    Received,
    /// For something that may cost less in the end.
    SetAside,
    /// Was set aside, and was not needed.
    CameBack,
    /// Was earned before, and is free now.
    PaidOut,
}

/// The causes of losses.
const LOSSES: [&str; 2] = ["pay_returned", "slash"];
/// The causes of what machines and their owners earn.
const EARNINGS: [&str; 6] = ["earn", "pay_rent", "pay_training", "pay_verification", "reward", "subsidy"];

impl Flow {
    /// That of a movement.
    pub fn of(movement: &v1::Movement) -> Self {
        let [balance, held] = changes(movement);
        let (earnings, losses) = (EARNINGS.contains(&&*movement.cause), LOSSES.contains(&&*movement.cause));
        match balance.saturating_add(held) {
            ..0 if losses => Self::Lost,
            ..0 => Self::Spent,
            0 if balance < 0 => Self::SetAside,
            0 if earnings => Self::PaidOut,
            0 => Self::CameBack,
            _ if earnings => Self::Earned,
            _ => Self::Received,
        }
    }

    /// What it is called.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Spent => "spent",
            Self::Lost => "lost",
            Self::Earned => "earned",
            Self::Received => "received",
            Self::SetAside => "set aside",
            Self::CameBack => "came back",
            Self::PaidOut => "paid out",
        }
    }

    /// What the movements of this kind come to, minor units.
    pub fn sum<'a>(self, movements: impl IntoIterator<Item = &'a v1::Movement>) -> u128 {
        let own = movements.into_iter().filter(|movement| Self::of(movement) == self);
        own.map(amount).fold(0, u128::saturating_add)
    }
}

/// Of the balance and of what is held, minor units.
pub fn changes(movement: &v1::Movement) -> [i128; 2] {
    [&movement.balance_change, &movement.held_change].map(|change| change.parse().unwrap_or(0))
}

/// How much was moved, minor units. What goes on hold or comes back has not left the account, and shows in the balance alone.
fn amount(movement: &v1::Movement) -> u128 {
    let [balance, held] = changes(movement);
    let net = balance.saturating_add(held);
    if net == 0 { balance } else { net }.unsigned_abs()
}
