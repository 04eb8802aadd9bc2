//! Validation of an offer's terms.

use crate::{
    command::market::{AmendOffer, MakeOffer},
    money::Money,
    outcome::{Detail, Refusal},
    rows::{
        machines::MachineRow,
        market::{DURATION_S_MAX, Interruption, OfferRow},
    },
};

/// The maximum grace period of an interruptible offer, in minutes.
pub const GRACE_MIN_MAX: u32 = 720;

const BYTES_PER_GIB: u64 = 1 << 30;

/// Validates an offer's own terms in this order: price, durations, preemption terms, expiry.
pub(super) fn check_offer(cmd: &MakeOffer, now_ms: u64) -> Result<Option<Interruption>, Refusal> {
    if cmd.price_per_hour.is_zero() {
        return Err(Refusal::ZeroPrice);
    }
    if cmd.duration_min_s == 0 || cmd.duration_max_s == 0 {
        return Err(Refusal::ZeroDuration);
    }
    if cmd.duration_min_s > cmd.duration_max_s || cmd.duration_max_s > DURATION_S_MAX {
        return Err(Refusal::BadDuration);
    }
    let interruption = interruption(cmd.price_per_hour, cmd.reserve_price, cmd.grace_min)?;
    if cmd.expires_ms <= now_ms {
        return Err(Refusal::OfferExpired);
    }
    Ok(interruption)
}

/// Checks that the offered disk space does not exceed what the machine claims to have.
pub(super) fn check_disk(disk_gib: Option<u32>, machine: &MachineRow) -> Result<(), Refusal> {
    let claimed = machine.inventory.disk_bytes;
    match disk_gib.map(|gib| u64::from(gib).saturating_mul(BYTES_PER_GIB)) {
        Some(offered) if offered > claimed => {
            let claimed_gib = claimed.checked_div(BYTES_PER_GIB).unwrap_or(0);
            Err(Refusal::BadDisk(Detail::new(format_args!("the machine claims {claimed_gib} GiB"))))
        }
        Some(_) | None => Ok(()),
    }
}

/// Returns the preemption terms of an amended offer, in which only the reserve price can change.
pub(super) fn amended(row: &OfferRow, cmd: &AmendOffer) -> Result<Option<Interruption>, Refusal> {
    let (reserve_price, grace_min) = match row.interruption {
        Some(before) => (cmd.reserve_price.or(Some(before.reserve_price)), before.grace_min),
        None => (cmd.reserve_price, 0),
    };
    interruption(cmd.price_per_hour, reserve_price, grace_min)
}

fn interruption(
    price: Money,
    reserve: Option<Money>,
    grace_min: u32,
) -> Result<Option<Interruption>, Refusal> {
    match reserve {
        None if grace_min == 0 => Ok(None),
        None => Err(Refusal::BadGrace),
        Some(reserve) if reserve < price => Err(Refusal::BadReserve),
        Some(_) if !(1..=GRACE_MIN_MAX).contains(&grace_min) => Err(Refusal::BadGrace),
        Some(reserve_price) => Ok(Some(Interruption { reserve_price, grace_min })),
    }
}
