//! Describes the cost of ending a rental early, so that the user sees it before confirming.

use crate::units::short_hex;
use matrixai_proto::v1;
use matrixai_protocol::{calendar, money::units};

const HOUR_MS: u64 = 3_600_000;
/// The minimum billed duration of a rental that is billed by the second.
const MINUTE_MS: u64 = 60_000;

/// Describes the consequences for the buyer. `mai` formats an amount of minor units.
pub fn buyer_warning(row: &v1::Agreement, now_ms: u64, mai: fn(u128) -> String) -> String {
    let (machine, held) = (short_hex(&row.machine), mai(units(&row.held)));
    let prefix = format!("This ends the rental of machine {machine}");
    if row.started_ms == 0 {
        return format!(
            "{prefix}. The rental has not started, so nothing is paid and the reserved {held} MAI \
             are refunded."
        );
    }
    if row.notice_ms > 0 {
        let earned = mai(units(&row.earned));
        return format!(
            "{prefix}, which is already being preempted. It costs {earned} MAI plus the fee for \
             the time used so far."
        );
    }
    if row.by_second {
        let paid_ms = row.online_ms.max(MINUTE_MS).min(row.duration_s.saturating_mul(1_000));
        let cost =
            mai(units(&row.price_per_hour).saturating_mul(paid_ms.into()).div_ceil(HOUR_MS.into()));
        return format!(
            "{prefix}. It costs {cost} MAI so far, plus the fee. The rental is billed by the \
             second, with a minimum of 60 seconds. The remainder of the reserved {held} MAI is \
             refunded."
        );
    }
    let hours = now_ms.saturating_sub(row.started_ms).div_ceil(HOUR_MS).max(1);
    let hour_ends_ms = row.started_ms.saturating_add(hours.saturating_mul(HOUR_MS)).min(row.end_ms);
    let paid_ms = row
        .online_ms
        .saturating_add(hour_ends_ms.saturating_sub(now_ms))
        .min(row.duration_s.saturating_mul(1_000));
    let cost = units(&row.price_per_hour).saturating_mul(paid_ms.into()).div_ceil(HOUR_MS.into());
    format!(
        "{prefix}. It costs {} MAI at most, plus the fee, because the current hour is billed in \
         full, until {} UTC. The remainder of the reserved {held} MAI is refunded. Your \
         reliability score as a buyer decreases.",
        mai(cost),
        calendar::format_utc(hour_ends_ms)
    )
}

/// Describes the consequences for the seller. `mai` formats an amount of minor units.
pub fn seller_warning(row: &v1::Agreement, mai: fn(u128) -> String) -> String {
    format!(
        "This ends the rental of machine {}, which was booked until {} UTC. You have earned {} \
         MAI from it and will earn nothing more. Your reliability score and the machine's \
         decrease.",
        short_hex(&row.machine),
        calendar::format_utc(row.end_ms),
        mai(units(&row.earned))
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use matrixai_protocol::money::exact;

    #[test]
    fn the_current_hour_is_billed_but_not_beyond_the_end() {
        let minute_ms = 60_000;
        let row = v1::Agreement {
            price_per_hour: "600000000".to_owned(),
            held: "2000000000".to_owned(),
            earned: "100000000".to_owned(),
            duration_s: 5_400,
            started_ms: HOUR_MS,
            end_ms: HOUR_MS + 90 * minute_ms,
            online_ms: 10 * minute_ms,
            ..v1::Agreement::default()
        };
        let after = |minutes: u64| {
            let row = v1::Agreement { online_ms: minutes * minute_ms, ..row.clone() };
            buyer_warning(&row, row.started_ms + minutes * minute_ms, exact)
        };
        assert!(
            after(10).contains("costs 0.6 MAI") && after(10).contains("02:00"),
            "{}",
            after(10)
        );
        assert!(
            after(61).contains("costs 0.9 MAI") && after(61).contains("02:30"),
            "{}",
            after(61)
        );
        let waits = v1::Agreement { started_ms: 0, ..row.clone() };
        assert!(
            buyer_warning(&waits, 0, exact).contains("nothing is paid")
                && buyer_warning(&waits, 0, exact).contains("2 MAI")
        );
        let noticed = v1::Agreement { notice_ms: 1, ..row.clone() };
        assert!(buyer_warning(&noticed, HOUR_MS, exact).contains("costs 0.1 MAI"));
        assert!(seller_warning(&row, exact).contains("earned 0.1 MAI"));
    }
}
