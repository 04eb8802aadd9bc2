//! Another key for an account, by the present one or by its recovery key; and where its earnings go.

use crate::{
    client::{Client, ask},
    convert,
    error::{CliError, Result},
    keys, output, question,
    verbs::{Desk, ids::Of, own_account},
};
use matrixai_proto::{
    envelope::Signer,
    v1::{self, command::Kind},
};
use serde_json::json;
use std::path::Path;

/// The account's present key, `--key`, gives way to that of another file.
pub(super) async fn rotate(desk: &Desk, file: &Path, yes: bool) -> Result<()> {
    let (client, signer) = (desk.client().await?, desk.signer()?);
    let account = own_account(&client, &signer).await?;
    if question::is_due(yes) {
        question::ask(&replaced(&account, &format!("the present key, {},", desk.key.display()), file))?;
    }
    let next = keys::read_or_create(file)?;
    let rotate =
        v1::RotateKey { new_key: next.public_key().to_vec(), possession: possession(&client, &account, &next) };
    client.submit_one(&signer, Kind::RotateKey(rotate)).await?;
    tell(desk, &account, &next, file);
    Ok(())
}

/// `--key` is the recovery key.
pub(super) async fn recover(
    desk: &Desk,
    account: &str,
    (file, next_recovery): (&Path, Option<&str>),
    yes: bool,
) -> Result<()> {
    let (client, signer) = (desk.client().await?, desk.signer()?);
    let account = desk.id(Of::Account, account).await?;
    let recovery_key = recovery(next_recovery)?;
    if question::is_due(yes) {
        question::ask(&replaced(&account, "the present key", file))?;
    }
    let next = keys::read_or_create(file)?;
    let recover = v1::RecoverAccount {
        account: account.clone(),
        new_key: next.public_key().to_vec(),
        possession: possession(&client, &account, &next),
        recovery_key,
    };
    client.submit_one(&signer, Kind::RecoverAccount(recover)).await?;
    tell(desk, &account, &next, file);
    Ok(())
}

/// The present key under a password.
pub(super) fn backup(desk: &Desk, file: &Path) -> Result<()> {
    let signer = desk.signer()?;
    keys::write_locked(file, &signer)?;
    output::show(desk.format, &json!({ "key": hex::encode(signer.public_key()), "file": file }), || {
        format!("{} has the key now; nobody can open it without the password, so keep both", file.display())
    });
    Ok(())
}

/// What the account's machines earn goes to another account, or to itself again.
pub(super) async fn payout(desk: &Desk, to: Option<String>) -> Result<()> {
    let to = match to {
        Some(to) => desk.id(Of::Account, &to).await?,
        None => Vec::new(),
    };
    desk.submit(Kind::SetPayout(v1::SetPayout { to }), "set").await
}

/// A recovery key as it is named; none if nobody names one.
pub(super) fn recovery(key: Option<&str>) -> Result<Vec<u8>> {
    let read = |text| {
        convert::hash(text)
            .map_err(|_| CliError::usage(format!("{text}: a recovery key is a public key of 64 hex digits")))
    };
    key.map(read).transpose().map(Option::unwrap_or_default)
}

/// The account as the cluster shows it.
pub(super) async fn shown(client: &Client, account: Vec<u8>) -> Result<v1::Account> {
    ask!(client, accounts_client::AccountsClient.get_account, v1::GetAccountRequest { account: account.clone() })
}

/// What another key means for an account.
fn replaced(account: &[u8], present: &str, file: &Path) -> String {
    format!(
        "From now on only {} signs for account {}: {present} is dead at once, and for good. Whoever loses the new file loses the account, \
         unless it has a recovery key.",
        file.display(),
        hex::encode(account)
    )
}

fn possession(client: &Client, account: &[u8], next: &Signer) -> Vec<u8> {
    next.sign_raw(&[b"MatrixAI/account-key/v1", &client.cluster_id()[..], account].concat()).to_vec()
}

fn tell(desk: &Desk, account: &[u8], next: &Signer, file: &Path) {
    let (account, key) = (hex::encode(account), hex::encode(next.public_key()));
    output::show(desk.format, &json!({ "account": account, "key": key, "file": file }), || {
        format!("account {account} is signed for with {} now; the key before it is dead", file.display())
    });
}
