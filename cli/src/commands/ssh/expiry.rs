//! Warns the user of an open session before the rental of its machine ends, and when the saves of
//! its workspace fail.

use crate::commands::saves;
use matrixai_client::{Client, Result, duration::format_approx, format::short_id};
use matrixai_proto::v1;
use matrixai_views::next_rental_end;
use std::{convert::Infallible, io::Write as _, time::Duration};

/// The interval between two checks, because a rental can be extended or preempted at any time.
const CHECK_INTERVAL: Duration = Duration::from_secs(15);
/// The remaining times, in seconds, at which a warning is printed.
const WARNINGS_S: [u64; 2] = [600, 120];

/// Prints a warning whenever the task's remaining time falls below one of [`WARNINGS_S`], and
/// whenever its saves begin to fail.
pub(super) async fn warn_before_the_end(client: &Client, job: &v1::Job) -> Infallible {
    let (mut given, mut was_failing) = (0, false);
    loop {
        if saves::is_saved_periodically(job) {
            let warning = saves::failure_warning(client, &job.id).await;
            warning.iter().filter(|_| !was_failing).for_each(|warning| warn(warning));
            was_failing = warning.is_some();
        }
        // A failed read is repeated at the next check.
        if let Ok(Some((rental, left_s))) = remaining_time(client, job).await {
            let due = WARNINGS_S.iter().filter(|warning_s| left_s <= **warning_s).count();
            if due > given {
                warn(&format!(
                    "the rental ends, and stops this task, in {}. `matrixai order renew {} --for \
                     1h` extends it.",
                    format_approx(left_s),
                    short_id(&rental)
                ));
            }
            given = due;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

fn warn(text: &str) {
    // The terminal may be in raw mode, where a line feed does not return the cursor.
    std::io::stderr().write_all(format!("\r\nmatrixai: {text}\r\n").as_bytes()).ok();
}

/// Returns the first of the job's rentals to end, and the seconds until it stops its tasks.
pub(crate) async fn remaining_time(
    client: &Client,
    job: &v1::Job,
) -> Result<Option<(Vec<u8>, u64)>> {
    let request = v1::ExplainArrayRequest { job: job.id.clone() };
    let leases = client.explain_array(&request).await?.leases;
    let rentals = client.list_orders(job.owner.clone(), false).await?.agreements;
    let Some((rental, stop_ms)) = next_rental_end(job, &leases, &rentals) else { return Ok(None) };
    let left_s = stop_ms.saturating_sub(client.ledger_ms().await?) / 1_000;
    Ok(Some((rental.id.clone(), left_s)))
}
