//! Describes the cost of ending an agreement early, for the confirmation prompt.

use crate::commands::CliContext;
use matrixai_client::{Result, money::mai};
use matrixai_pages::termination::{buyer_warning, seller_warning};

/// Describes the consequences for the signing account; `None` if it has no such active agreement,
/// in which case the cluster's refusal explains more.
pub(super) async fn consequences(context: &CliContext, agreement: &[u8]) -> Result<Option<String>> {
    let client = context.client().await?;
    let own = client.own_account(&context.signer()?).await?;
    let running = client.list_orders(own.clone(), false).await?.agreements;
    let now_ms = client.ledger_ms().await?;
    let row = running.into_iter().find(|row| row.id == agreement && row.closed.is_empty());
    Ok(row.map(|row| {
        if row.buyer == own { buyer_warning(&row, now_ms, mai) } else { seller_warning(&row, mai) }
    }))
}
