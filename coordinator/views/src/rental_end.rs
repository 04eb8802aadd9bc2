//! The time at which the end of a rental stops a job's running task.

use matrixai_proto::v1;
use matrixai_protocol::array::{NOTICE_RENTAL_DIVISOR, NOTICE_S_MAX, STORING_S};

/// Returns how many seconds before the end of a rental of `duration_s` the ledger stops a task, so
/// that it has time for its grace period and for storing its outputs.
pub fn shutdown_margin_s(grace_s: u32, duration_s: u64) -> u64 {
    let lead_time_s = u64::from(grace_s.min(NOTICE_S_MAX) + STORING_S);
    lead_time_s.min(duration_s.div_ceil(NOTICE_RENTAL_DIVISOR))
}

/// Returns the first of the rentals under a job's `leases` to end, and the ledger time in ms at
/// which it stops the job's tasks. Returns `None` if no task runs on a rented machine.
pub fn next_rental_end<'a>(
    job: &v1::Job,
    leases: &[v1::TaskLease],
    rentals: &'a [v1::Agreement],
) -> Option<(&'a v1::Agreement, u64)> {
    let grace_s = job.array.as_ref().map_or(0, |array| array.grace_s);
    let stop_ms = |rental: &v1::Agreement| {
        rental.end_ms.saturating_sub(shutdown_margin_s(grace_s, rental.duration_s) * 1_000)
    };
    let in_use = rentals.iter().filter(|rental| {
        rental.buyer == job.owner
            && rental.closed.is_empty()
            && leases.iter().any(|lease| lease.machine == rental.machine)
    });
    in_use.map(|rental| (rental, stop_ms(rental))).min_by_key(|(_, stop_ms)| *stop_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_stops_before_the_open_rental_of_its_own_machine_ends() {
        let array = Some(v1::Array { grace_s: 90, ..Default::default() });
        let job = v1::Job { array, ..Default::default() };
        let rental = |machine, closed: &str, duration_s: u64| v1::Agreement {
            machine: vec![machine],
            closed: closed.to_owned(),
            duration_s,
            end_ms: duration_s * 1_000,
            ..Default::default()
        };
        let rentals = [rental(1, "buyer", 8), rental(1, "", 3_600), rental(2, "", 80)];
        let stop_s = |machine| {
            let leases = [v1::TaskLease { machine: vec![machine], ..Default::default() }];
            next_rental_end(&job, &leases, &rentals).map(|(_, stop_ms)| stop_ms / 1_000)
        };
        assert_eq!([1, 2, 3].map(stop_s), [Some(3_510 - u64::from(STORING_S)), Some(60), None]);
    }
}
