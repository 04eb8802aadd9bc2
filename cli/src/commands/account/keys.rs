//! Key rotation, key recovery, key backup, and the choice of the account that receives earnings.

use crate::{commands::CliContext, confirm, keys, output};
use matrixai_client::{Client, Error, ErrorKind, Result, convert, ids::IdKind};
use matrixai_proto::{
    envelope::Signer,
    v1::{self, command::Kind},
};
use serde_json::json;
use std::path::Path;

/// Replaces the account's current key (`--key`) with the key in `file`.
pub(super) async fn rotate(context: &CliContext, file: &Path, yes: bool) -> Result<()> {
    let (client, signer) = (context.client().await?, context.signer()?);
    let account = client.own_account(&signer).await?;
    if confirm::should_prompt(yes) {
        confirm::ask(&rotation_warning(
            &account,
            &format!("the current key, {},", context.key.display()),
            file,
        ))?;
    }
    let next = keys::read_or_create(file)?;
    let rotate = v1::RotateKey {
        former_key: client.seal_former_key(&signer, &next).await?,
        new_key: next.public_key().to_vec(),
        possession: proof_of_possession(&client, &account, &next),
    };
    let note =
        if is_backed(&client).await { automatic_note(&client, &account).await } else { None };
    replace_key(client, (&signer, &next), &account, Kind::RotateKey(rotate)).await?;
    if let Some(note) = note {
        output::note(note);
    }
    print_new_key(context, &account, &next, file);
    Ok(())
}

/// Replaces an account's key with the key in `file`, signing with the recovery key (`--key`).
pub(super) async fn recover(
    context: &CliContext,
    account: &str,
    (file, next_recovery): (&Path, Option<&str>),
    yes: bool,
) -> Result<()> {
    let (client, signer) = (context.client().await?, context.signer()?);
    let account = context.resolve_id(IdKind::Account, account).await?;
    let client = client.with_recovery_key(&signer, &account);
    let recovery_key = parse_recovery_key(next_recovery)?;
    if confirm::should_prompt(yes) {
        confirm::ask(
            &(rotation_warning(&account, "the current key", file)
                + " The new key cannot decrypt the account's encrypted jobs and volumes."),
        )?;
    }
    let next = keys::read_or_create(file)?;
    let recover = v1::RecoverAccount {
        account: account.clone(),
        new_key: next.public_key().to_vec(),
        possession: proof_of_possession(&client, &account, &next),
        recovery_key,
    };
    let mut notes: Vec<&str> = Vec::new();
    // A repeated recovery succeeds without changing anything.
    if is_backed(&client).await
        && !client.account(&account).await.is_ok_and(|found| found.key == next.public_key())
    {
        notes.extend(automatic_note(&client, &account).await);
        notes.push(
            "The recovery has cleared the payout account and set the daily budgets of all members to \
             zero, because a thief could have changed them. Review the members before you grant \
             their budgets again.",
        );
    }
    replace_key(client, (&signer, &next), &account, Kind::RecoverAccount(recover)).await?;
    for note in notes {
        output::note(note);
    }
    output::note(
        "Jobs and volumes that were encrypted before this recovery cannot be decrypted with the new key.",
    );
    print_new_key(context, &account, &next, file);
    Ok(())
}

async fn is_backed(client: &Client) -> bool {
    client.backing().await.is_ok_and(|backing| backing.is_some())
}

/// Returns the note to print after a change of the key, if that change will end automatic withdrawals.
/// A failed read must not prevent the replacement of a stolen key.
async fn automatic_note(client: &Client, account: &[u8]) -> Option<&'static str> {
    match client.withdrawals(account).await {
        Ok(reply) => reply.automatic.is_some_and(|rule| !rule.receiver.is_empty()).then_some(
            "The change of the key has ended the account's automatic withdrawals. Set them again with \
             `matrixai account auto-withdraw` and the new key.",
        ),
        Err(_) => Some(
            "If the account had automatic withdrawals, the change of the key has ended them. Set them \
             again with `matrixai account auto-withdraw` and the new key.",
        ),
    }
}

/// Submits a command that makes `next` the account's key. In a closed network, the key that signs it
/// may then be unable to read the voters' confirmation, so the new key asks for the result.
async fn replace_key(
    client: Client,
    (signer, next): (&Signer, &Signer),
    account: &[u8],
    command: Kind,
) -> Result<()> {
    match client.submit_one(signer, command).await {
        Err(error) if error.kind() == ErrorKind::Unknown => {
            let found = client.with_reader(next).account(account).await;
            if found.is_ok_and(|found| found.key == next.public_key()) {
                Ok(())
            } else {
                Err(error)
            }
        }
        result => result.map(drop),
    }
}

/// Sets the first recovery key of the account of `--key`.
pub(super) async fn add_recovery_key(context: &CliContext, key: &str, yes: bool) -> Result<()> {
    let recovery_key = parse_recovery_key(Some(key))?;
    let (client, signer) = (context.client().await?, context.signer()?);
    let account = client.account(&client.own_account(&signer).await?).await?;
    let id = hex::encode(&account.id);
    if account.recovery_key.is_empty() {
        if confirm::should_prompt(yes) {
            confirm::ask(&format!(
                "Whoever has the file of the key {key} can take over account {id} at any time, and \
                 the account's own key cannot undo that."
            ))?;
        }
        let command = v1::CreateAccount { recovery_key: recovery_key.clone() };
        client.submit_one(&signer, Kind::CreateAccount(command)).await?;
    } else if account.recovery_key != recovery_key {
        return Err(Error::refused(format!("account {id} already has a recovery key")).with_hint(
            ": only that key can name its successor, with `matrixai account recover --recovery-key`",
        ));
    }
    let value = json!({ "account": id, "recovery_key": hex::encode(recovery_key) });
    output::show(context.format, &value, || format!("account {id} now has the recovery key {key}"));
    Ok(())
}

/// Writes a password-encrypted copy of the current key.
pub(super) fn backup(context: &CliContext, file: &Path) -> Result<()> {
    let signer = context.signer()?;
    keys::write_locked(file, &signer)?;
    output::show(
        context.format,
        &json!({ "key": hex::encode(signer.public_key()), "file": file }),
        || {
            format!(
                "The key is backed up in {}. It cannot be read without the password, so keep both",
                file.display()
            )
        },
    );
    Ok(())
}

/// Directs the earnings of the account's machines to another account, or back to the account
/// itself.
pub(super) async fn payout(context: &CliContext, to: Option<String>) -> Result<()> {
    let to = match to {
        Some(to) => context.resolve_id(IdKind::Account, &to).await?,
        None => Vec::new(),
    };
    context.submit(Kind::SetPayout(v1::SetPayout { to }), "the payout account is set").await
}

/// Parses a recovery key argument; empty if none was given.
pub(super) fn parse_recovery_key(key: Option<&str>) -> Result<Vec<u8>> {
    let read = |text| {
        convert::hash(text).map_err(|_| {
            Error::usage(format!("{text}: a recovery key is a public key of 64 hex digits"))
        })
    };
    key.map(read).transpose().map(Option::unwrap_or_default)
}

/// Returns the warning that is shown before an account's key is replaced.
fn rotation_warning(account: &[u8], current_key: &str, file: &Path) -> String {
    format!(
        "From now on only {} signs for account {}: {current_key} is revoked immediately and \
         permanently. If you lose the new file you lose the account, unless it has a recovery key.",
        file.display(),
        hex::encode(account)
    )
}

fn proof_of_possession(client: &Client, account: &[u8], next: &Signer) -> Vec<u8> {
    next.sign_raw(&[b"MatrixAI/account-key/v1", &client.cluster_id()[..], account].concat())
        .to_vec()
}

fn print_new_key(context: &CliContext, account: &[u8], next: &Signer, file: &Path) {
    let (account, key) = (hex::encode(account), hex::encode(next.public_key()));
    output::show(context.format, &json!({ "account": account, "key": key, "file": file }), || {
        format!("account {account} now signs with {}; the previous key is revoked", file.display())
    });
}
