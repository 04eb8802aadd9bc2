//! The `account` subcommands.

mod faucet;
mod holds;
mod keys;
mod pay;
mod pay_in;
pub(crate) mod selection;
pub(crate) mod statement;
mod withdrawals;

pub(crate) use faucet::faucet;

use super::CliContext;
use crate::{args::AccountCommand, confirm, output};
use matrixai_client::{
    Error, Result,
    ids::IdKind,
    money::{parse_mai, units, wire_mai},
};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_views as views;
use serde_json::json;

pub(crate) async fn run(context: &CliContext, subcommand: AccountCommand) -> Result<()> {
    match subcommand {
        AccountCommand::New { recovery_key } => new(context, recovery_key).await,
        AccountCommand::Rotate { next, yes } => keys::rotate(context, &next, yes).await,
        AccountCommand::Recover { account, next, recovery_key, yes } => {
            keys::recover(context, &account, (&next, recovery_key.as_deref()), yes).await
        }
        AccountCommand::RecoveryKey { public_key, yes } => {
            keys::add_recovery_key(context, &public_key, yes).await
        }
        AccountCommand::Payout { to } => keys::payout(context, to).await,
        AccountCommand::Key => {
            let key = hex::encode(crate::keys::read_or_create(&context.key)?.public_key());
            output::show(context.format, &json!({ "key": key, "file": context.key }), || {
                key.clone()
            });
            Ok(())
        }
        AccountCommand::Backup { file } => keys::backup(context, &file),
        AccountCommand::Show { account } => show(context, account).await,
        AccountCommand::PayIn { account, wait, no_qr } => {
            pay_in::run(context, account, pay_in::Options { wait, draws_qr: !no_qr }).await
        }
        AccountCommand::Withdraw(args) => withdrawals::withdraw(context, args).await,
        AccountCommand::Withdrawals { account } => withdrawals::list(context, account).await,
        AccountCommand::AutoWithdraw(args) => withdrawals::set_automatic(context, args).await,
        AccountCommand::Transfer { to, amount, memo, open } => {
            refuse_chain_address(&to)?;
            let amount = parse_mai(&amount)?.to_string();
            let transfer = v1::Transfer {
                to: context.resolve_id(IdKind::Account, &to).await?,
                amount,
                memo,
                open,
            };
            context.submit(Kind::Transfer(transfer), "transferred").await
        }
        AccountCommand::Burn { amount, yes } => {
            let burn = v1::BurnFunds { amount: parse_mai(&amount)?.to_string() };
            if confirm::should_prompt(yes) {
                confirm::ask(&format!(
                    "This permanently destroys {} MAI of your account.",
                    wire_mai(&burn.amount)
                ))?;
            }
            context.submit(Kind::BurnFunds(burn), "burned").await
        }
        AccountCommand::Fund { budget, amount, yes } => {
            let gift = v1::FundBudget { budget, amount: parse_mai(&amount)?.to_string() };
            if confirm::should_prompt(yes) {
                confirm::ask(&format!(
                    "This permanently gives {} MAI of your account to the budget \"{}\".",
                    wire_mai(&gift.amount),
                    gift.budget
                ))?;
            }
            context.submit(Kind::FundBudget(gift), "funded").await
        }
        AccountCommand::Pay { file, open } => pay::run(context, &file, open).await,
        AccountCommand::Hold { to, amount, duration_s, memo } => {
            holds::place(context, &to, &amount, duration_s, memo).await
        }
        AccountCommand::Post { hold, amount } => holds::post(context, &hold, amount).await,
        AccountCommand::Void { hold } => holds::void(context, &hold).await,
        AccountCommand::Holds { account } => holds::list(context, account).await,
        AccountCommand::Statement(args) => statement::run(context, args).await,
        AccountCommand::List => list(context).await,
    }
}

fn refuse_chain_address(to: &str) -> Result<()> {
    let is_address = |digits: &str| hex::decode(digits).is_ok_and(|bytes| bytes.len() == 20);
    if to.strip_prefix("0x").is_some_and(is_address) {
        return Err(Error::usage(format!("{to} is a chain address, not the id of an account"))
            .with_hint(": `matrixai account withdraw AMOUNT ADDRESS` sends money to an address"));
    }
    Ok(())
}

async fn new(context: &CliContext, recovery_key: Option<String>) -> Result<()> {
    let recovery_key = keys::parse_recovery_key(recovery_key.as_deref())?;
    let client = context.client().await?;
    let signer = crate::keys::read_or_create(&context.key)?;
    let command = Kind::CreateAccount(v1::CreateAccount { recovery_key });
    let id = match client.submit_one(&signer, command).await {
        // The account cannot get money by the usual means, because it does not exist.
        Err(error)
            if error.name() == "unfunded_budget"
                && client.backing().await.is_ok_and(|backing| backing.is_some()) =>
        {
            return Err(
                error.with_hint(". `matrixai account pay-in` opens it with a first payment")
            );
        }
        Err(error) if error.name() == "unfunded_budget" => {
            let id = hex::encode(client.own_account(&signer).await?);
            return Err(error.with_hint(format!(
                ". Somebody with money can open it with `matrixai account transfer {id} AMOUNT --open`"
            )));
        }
        id => id?,
    };
    // An account that existed has only got its recovery key.
    let id = if id.is_empty() { client.own_account(&signer).await? } else { id };
    let value = json!({ "account": hex::encode(&id), "key": hex::encode(signer.public_key()), "file": context.key });
    output::show(context.format, &value, || {
        format!("account {} (key file {})", hex::encode(&id), context.key.display())
    });
    Ok(())
}

async fn show(context: &CliContext, account: Option<String>) -> Result<()> {
    let is_own = account.is_none();
    let (client, id) = selection::select_account(context, account).await?;
    // A delegated key as the account's name also returns the key's member.
    let by_key =
        if is_own { client.account(&context.signer()?.public_key()).await.ok() } else { None };
    let account = match by_key {
        Some(account) => account,
        None => client.account(&id).await?,
    };
    // A replaced key still leads to the account whose id was derived from it.
    if is_own
        && account.key_status.is_empty()
        && !account.key.is_empty()
        && account.key != context.signer()?.public_key()
    {
        output::note(&format!(
            "The key in {} is revoked, because it has been replaced. Use the account's current key \
             to sign commands.",
            context.key.display()
        ));
    }
    let (mut value, mut transfers) = (views::account(&account), String::new());
    if let Ok(Some(backing)) = client.backing().await {
        let (pending, open, reserve) = tokio::try_join!(
            client.pending_pay_in(&account.id),
            client.withdrawals(&account.id),
            client.reserve()
        )?;
        value["pending_pay_in"] = pay_in::pending_value(&backing, &pending);
        let listed = views::withdrawals(&open, &backing);
        value["withdrawals"] = listed["withdrawals"].clone();
        value["automatic_withdrawal"] = listed["automatic"].clone();
        transfers = format!(
            "\npending  {}\n{}",
            pay_in::pending_text(&backing, &pending),
            withdrawals::account_lines(&backing, &open)
        );
        for halt in &reserve.halts {
            if pay_in::STOPS_PAY_INS.contains(&halt.as_str()) || !open.withdrawals.is_empty() {
                transfers.push_str("\nhalted   ");
                transfers.push_str(&output::one_line(views::halt_text(halt)));
            }
        }
        value["halts"] = json!(reserve.halts);
    }
    output::show(context.format, &value, || {
        let or = |bytes: &[u8], none: &str| {
            if bytes.is_empty() { none.to_owned() } else { hex::encode(bytes) }
        };
        format!(
            "account  {}\nrole     {}\nbalance  {} MAI\nheld     {} MAI reserved for orders, \
             stakes and locked earnings\nlocked   {} MAI of machine earnings, paid after the \
             dispute period\nkey      {}\nrecovery {}\nearnings {}",
            hex::encode(&account.id),
            account.role,
            wire_mai(&account.balance),
            wire_mai(&account.held),
            wire_mai(&account.locked),
            or(&account.key, "none"),
            or(&account.recovery_key, "no recovery key is set"),
            or(&account.payout, "are paid to this account")
        ) + &transfers
            + &super::economy::debt_line(&account)
            + &super::access::standing_lines(&account)
    });
    Ok(())
}

async fn list(context: &CliContext) -> Result<()> {
    let client = context.client().await?;
    let reply = client.list_accounts().await?;
    let sum: u128 =
        reply.accounts.iter().map(|account| units(&account.balance) + units(&account.held)).sum();
    let minted = units(&reply.minted).saturating_sub(units(&reply.burned));
    let value = json!({
        "accounts": reply.accounts.iter().map(views::account).collect::<Vec<_>>(),
        "minted": wire_mai(&reply.minted),
        "burned": wire_mai(&reply.burned),
        "conserved": sum == minted,
    });
    output::show(context.format, &value, || {
        let row = |account: &v1::Account| {
            vec![
                hex::encode(&account.id),
                account.role.clone(),
                wire_mai(&account.balance),
                wire_mai(&account.held),
            ]
        };
        let rows: Vec<Vec<String>> = reply.accounts.iter().map(row).collect();
        let table = output::table(&["account", "role", "balance MAI", "held MAI"], &rows);
        let verdict = if sum == minted { "equal" } else { "NOT EQUAL" };
        format!(
            "{table}\nminted − burned = {} MAI, sum of accounts: {verdict}",
            matrixai_client::money::mai(minted)
        )
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_to_a_chain_address_is_refused() {
        let refusal = refuse_chain_address("0x5aAeb6053F3E94C9b9A09f33669435E7Ef1BeAed");
        assert!(refusal.is_err_and(|error| error.message().contains("is a chain address")));
        assert!(refuse_chain_address("5aaeb6053f3e94c9b9a09f33669435e7ef1beaed").is_ok());
    }
}
