//! What it costs to end an agreement before its time, said before it is done.

use crate::{money::units, units::short_hex};
use matrixai_proto::v1;
use matrixai_protocol::calendar;

const HOUR_MS: u64 = 3_600_000;
/// What is paid of a rent by the second at least.
const MINUTE_MS: u64 = 60_000;

/// What its buyer has to expect; `mai` writes minor units.
pub fn to_buyer(row: &v1::Agreement, now_ms: u64, mai: fn(u128) -> String) -> String {
    let (machine, held) = (short_hex(&row.machine), mai(units(&row.held)));
    let begins = format!("This gives machine {machine} back");
    if row.started_ms == 0 {
        return format!(
            "{begins}. It has not begun, so nothing is paid, and the {held} MAI set aside are yours again."
        );
    }
    if row.notice_ms > 0 {
        let earned = mai(units(&row.earned));
        return format!(
            "{begins}, of which you have notice. It costs {earned} MAI and the fee on that, for the time so far."
        );
    }
    if row.by_second {
        let paid_ms = row.online_ms.max(MINUTE_MS).min(row.duration_s.saturating_mul(1_000));
        let cost = mai(units(&row.price_per_hour).saturating_mul(paid_ms.into()).div_ceil(HOUR_MS.into()));
        return format!(
            "{begins}. It costs {cost} MAI so far and the fee on that: the seconds that it lasted are paid, at least 60. What is left of the \
             {held} MAI set aside is yours again."
        );
    }
    let hours = now_ms.saturating_sub(row.started_ms).div_ceil(HOUR_MS).max(1);
    let hour_ends_ms = row.started_ms.saturating_add(hours.saturating_mul(HOUR_MS)).min(row.end_ms);
    let paid_ms =
        row.online_ms.saturating_add(hour_ends_ms.saturating_sub(now_ms)).min(row.duration_s.saturating_mul(1_000));
    let cost = units(&row.price_per_hour).saturating_mul(paid_ms.into()).div_ceil(HOUR_MS.into());
    format!(
        "{begins}. It costs {} MAI at most and the fee on that: the hour that has begun is paid, until {} UTC. What is left of the {held} \
         MAI set aside is yours again. Your reliability as a buyer suffers.",
        mai(cost),
        calendar::format_utc(hour_ends_ms)
    )
}

/// What its seller has to expect; `mai` writes minor units.
pub fn to_seller(row: &v1::Agreement, mai: fn(u128) -> String) -> String {
    format!(
        "This takes machine {} back from whoever rents it until {} UTC. You have earned {} MAI by it, and nothing more from now on. \
         Your reliability and the machine's suffer.",
        short_hex(&row.machine),
        calendar::format_utc(row.end_ms),
        mai(units(&row.earned))
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::money::exact;

    #[test]
    fn the_hour_that_has_begun_is_paid_but_not_beyond_the_end() {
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
            to_buyer(&row, row.started_ms + minutes * minute_ms, exact)
        };
        assert!(after(10).contains("costs 0.6 MAI") && after(10).contains("02:00"), "{}", after(10));
        assert!(after(61).contains("costs 0.9 MAI") && after(61).contains("02:30"), "{}", after(61));
        let waits = v1::Agreement { started_ms: 0, ..row.clone() };
        assert!(to_buyer(&waits, 0, exact).contains("nothing is paid") && to_buyer(&waits, 0, exact).contains("2 MAI"));
        let noticed = v1::Agreement { notice_ms: 1, ..row.clone() };
        assert!(to_buyer(&noticed, HOUR_MS, exact).contains("costs 0.1 MAI"));
        assert!(to_seller(&row, exact).contains("earned 0.1 MAI"));
    }
}
