//! Determines which account a subcommand applies to.

use crate::commands::CliContext;
use matrixai_client::{Client, Result, ids::IdKind};

/// Connects and returns the named account, or by default the account of the key file.
pub(crate) async fn select_account(
    context: &CliContext,
    account: Option<String>,
) -> Result<(Client, Vec<u8>)> {
    let client = context.client().await?;
    let id = match account {
        Some(text) => context.resolve_id(IdKind::Account, &text).await?,
        None => client.own_account(&context.signer()?).await?,
    };
    Ok((client, id))
}
