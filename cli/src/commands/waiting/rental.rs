//! The state of the machines rented for a job. It supplements the scheduler's reason for a wait,
//! which knows nothing of budgets or of normal startup delays.

use matrixai_client::{Client, money::units};
use matrixai_proto::v1;

/// The time within which a matched machine normally starts and, below, gets its first task, in
/// milliseconds.
const START_MS: u64 = 15_000;
const FIRST_TASK_MS: u64 = 3_000;
/// The maximum grace period before a rental's end, in milliseconds. It is otherwise the last
/// quarter of the rental.
const GRACE_MS_MAX: u64 = 300_000;
const HOUR_S: u128 = 3_600;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RentalPhase {
    /// A machine has just been rented for the job.
    Starting,
    /// All rentals are so close to their end that no new task starts.
    Ending,
    /// The rentals have run for their full time, and no order is waiting.
    UsedUp,
    /// All of the job's rentals were ended early, and no order for machines is waiting.
    EndedEarly,
    /// The job rents no machines, or its rentals do not explain why it waits.
    Other,
}

impl RentalPhase {
    /// Determines the phase for a job, whose order has the same id. A failed read gives `Other`,
    /// since the job proceeds regardless.
    pub(super) async fn of(client: &Client, job: &[u8]) -> Self {
        let read = async {
            let owner = client.job(job).await?.owner;
            let book = client.orders_of_jobs(&owner, &[job.to_vec()]).await?;
            Ok::<_, matrixai_client::Error>(Self::classify(job, &book, client.ledger_ms().await?))
        };
        read.await.unwrap_or(Self::Other)
    }

    fn classify(order: &[u8], book: &v1::ListOrdersReply, now_ms: u64) -> Self {
        // An agreement that loses its machine creates a replacement order, so follow that chain.
        let (mut orders, mut agreements, mut waits) = (vec![order], Vec::new(), false);
        while let Some(order) = orders.pop() {
            waits |= book.orders.iter().any(|row| row.id == order);
            for row in book.agreements.iter().filter(|row| row.order == order) {
                agreements.push(row);
                orders.extend(Some(row.again.as_slice()).filter(|again| !again.is_empty()));
            }
        }
        let (open, closed): (Vec<_>, Vec<_>) =
            agreements.into_iter().partition(|row| row.closed.is_empty());
        let starts = |row: &&v1::Agreement| match row.started_ms {
            0 => !row.waits && now_ms < row.matched_ms.saturating_add(START_MS),
            started_ms => now_ms < started_ms.saturating_add(FIRST_TASK_MS),
        };
        let ends = |row: &&v1::Agreement| {
            let duration_ms = row.duration_s.saturating_mul(1_000);
            let grace_ms = (duration_ms / 4).min(GRACE_MS_MAX) + FIRST_TASK_MS;
            row.started_ms > 0
                && now_ms.saturating_add(grace_ms) >= row.started_ms.saturating_add(duration_ms)
        };
        match (open.is_empty(), closed.is_empty()) {
            _ if open.iter().any(starts) => Self::Starting,
            (false, _) if open.iter().all(ends) => Self::Ending,
            (true, false) if !waits && closed.iter().any(|row| row.closed == "completed") => {
                Self::UsedUp
            }
            (true, false) if !waits => Self::EndedEarly,
            _ => Self::Other,
        }
    }
}

/// Whether an order's duration is limited by its money, apart from the fee. Otherwise `--for` or
/// the offer has limited it.
pub(super) fn is_limited_by_budget(order: &v1::PlaceOrder) -> bool {
    let seconds = u128::from(order.duration_s) * u128::from(order.machines);
    units(&order.price_limit).saturating_mul(seconds) / HOUR_S >= units(&order.total_limit) / 5 * 4
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rental_starts_runs_ends_and_is_used_up() {
        let matched = v1::Agreement {
            order: vec![1],
            matched_ms: 1_000,
            duration_s: 60,
            ..v1::Agreement::default()
        };
        let started = v1::Agreement { started_ms: 2_000, ..matched.clone() };
        let closed = |how: &str| v1::Agreement { closed: how.to_owned(), ..started.clone() };
        let replaced = v1::Agreement { again: vec![2], ..closed("provider_lost") };
        for (agreement, now_ms, expected) in [
            (matched.clone(), 1_100, RentalPhase::Starting),
            (matched, 20_000, RentalPhase::Other),
            (started.clone(), 2_100, RentalPhase::Starting),
            (started.clone(), 30_000, RentalPhase::Other),
            (started.clone(), 47_000, RentalPhase::Ending),
            (closed("completed"), 63_000, RentalPhase::UsedUp),
            (closed("seller"), 30_000, RentalPhase::EndedEarly),
            (replaced, 30_000, RentalPhase::Other),
            (v1::Agreement { order: vec![9], ..closed("completed") }, 63_000, RentalPhase::Other),
        ] {
            let orders = vec![v1::Order { id: vec![2], ..v1::Order::default() }];
            let mut book = v1::ListOrdersReply { orders, ..Default::default() };
            book.agreements.push(agreement);
            assert_eq!(
                RentalPhase::classify(&[1], &book, now_ms),
                expected,
                "{book:?} at {now_ms}"
            );
        }
    }

    #[test]
    fn a_short_rental_does_not_spend_a_large_budget() {
        let order = |total: &str| v1::PlaceOrder {
            machines: 1,
            price_limit: "500000000".to_owned(),
            total_limit: total.to_owned(),
            duration_s: 66,
            ..v1::PlaceOrder::default()
        };
        assert_eq!(
            [is_limited_by_budget(&order("9500000")), is_limited_by_budget(&order("2000000000"))],
            [true, false]
        );
    }
}
