//! Determines which account a subcommand applies to.

use crate::{
    client::Client,
    commands::{CliContext, ids::IdKind, own_account},
    error::Result,
};

/// Connects and returns the named account, or by default the account of the key file.
pub(super) async fn select_account(
    context: &CliContext,
    account: Option<String>,
) -> Result<(Client, Vec<u8>)> {
    let client = context.client().await?;
    let id = match account {
        Some(text) => context.resolve_id(IdKind::Account, &text).await?,
        None => own_account(&client, &context.signer()?).await?,
    };
    Ok((client, id))
}
