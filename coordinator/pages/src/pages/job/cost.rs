//! The card on an array job's page that shows the cost of its rentals and listings.

use crate::{
    components::{self, card, paragraph},
    html::{Html, html},
    pages::{catalog, jobs, orders, statement},
    problem::Result,
    request_context::RequestContext,
};
use matrixai_proto::v1;
use matrixai_protocol::money;
use matrixai_views::{VerifiedJob, royalty_text};

/// The maximum number of rentals that are listed.
const RENTALS_MAX: usize = 50;

/// Renders the card, or nothing if the job has neither rentals nor royalties.
pub(super) async fn cost_card(
    context: &RequestContext,
    job: &v1::Job,
    array: &v1::Array,
    rentals: &[&v1::Agreement],
) -> Result<Html> {
    let is_wasm = VerifiedJob::of(array).is_some_and(|of| of.is_wasm);
    let line = |rental: &&v1::Agreement| {
        paragraph(&html(
            "<b>{} MAI</b>{} for machine {}: {}{}. {}",
            &[
                &money::rounded(jobs::rental_cost(rental)),
                &if rental.closed_ms == 0 { " so far" } else { ", fees included," },
                &components::machine_link(&rental.machine),
                &statement::terms(rental),
                &is_wasm.then_some(", billed by fuel"),
                &orders::early_end_notice(rental, true),
            ],
        ))
    };
    let mut lines: Html = rentals.iter().take(RENTALS_MAX).map(line).collect();
    if let Some(royalties) = &array.royalties {
        let listings = catalog::links(context, &royalties.listings).await?;
        lines.push(html(
            "<p>The job uses {} from the catalog. {}</p>",
            &[&listings, &royalty_text(job)],
        ));
    }
    Ok(if lines.is_empty() { lines } else { card("cost", "Cost", &lines) })
}
