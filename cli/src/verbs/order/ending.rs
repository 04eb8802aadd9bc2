//! What it costs to end an agreement before its time, said before it is done.

use crate::{
    error::Result,
    money::mai,
    verbs::{Desk, lists, own_account},
};
use matrixai_pages::termination::{buyer_warning, seller_warning};

/// What the signing account has to expect; nothing if it has no such agreement that runs, of which the cluster says more.
pub(super) async fn consequences(desk: &Desk, agreement: &[u8]) -> Result<Option<String>> {
    let client = desk.client().await?;
    let own = own_account(&client, &desk.signer()?).await?;
    let running = lists::orders(&client, own.clone(), false).await?.agreements;
    let now_ms = client.ledger_ms().await?;
    let row = running.into_iter().find(|row| row.id == agreement && row.closed.is_empty());
    Ok(row.map(|row| if row.buyer == own { buyer_warning(&row, now_ms, mai) } else { seller_warning(&row, mai) }))
}
