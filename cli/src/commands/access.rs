//! The `access` subcommands, which manage an account's members and their delegated keys.

mod grants;
mod revocation;

use super::{CliContext, account::selection::select_account};
use crate::{args::AccessCommand, output};
use matrixai_client::{Result, money::wire_mai};
use matrixai_proto::{envelope, v1};
use matrixai_protocol::calendar;
use matrixai_views as views;
use prost::Message as _;
use serde_json::json;

/// The part of the longest lifetime that a token leaves out, in ms, because a coordinator's time may lag.
const TOKEN_MARGIN_MS: u64 = 300_000;

pub(crate) async fn run(context: &CliContext, subcommand: AccessCommand) -> Result<()> {
    match subcommand {
        AccessCommand::Add { name, role, key, terms } => {
            grants::add(context, name, role, key, terms).await
        }
        AccessCommand::Request { account, out } => grants::request(context, &account, &out).await,
        AccessCommand::Update { name, role, key, terms } => {
            grants::update(context, name, role, key, terms).await
        }
        AccessCommand::List { account } => list(context, account).await,
        AccessCommand::Revoke { name, cancel_jobs, keep_members } => {
            revocation::run(
                context,
                v1::RevokeAccess { name, keeps_members: keep_members },
                cancel_jobs,
            )
            .await
        }
        AccessCommand::Token => token(context).await,
    }
}

async fn list(context: &CliContext, account: Option<String>) -> Result<()> {
    let (client, account) = select_account(context, account).await?;
    client.require_teams().await?;
    let (members, now_ms) = (client.members(&account).await?, client.ledger_ms().await?);
    if members.is_empty() {
        output::hint("This account has no members. `matrixai access add` adds one.");
    }
    output::show(context.format, &views::list(&members, views::member).into(), || {
        let row = |member: &v1::Member| {
            let terms = member.terms.clone().unwrap_or_default();
            let limit = |limit: u32| if limit == 0 { "any".to_owned() } else { limit.to_string() };
            let has_expired = views::member_expiry_ms(member).is_some_and(|ms| ms <= now_ms);
            vec![
                member.name.clone(),
                terms.role,
                wire_mai(&terms.daily_budget),
                wire_mai(&member.spent_today),
                limit(terms.sellers.len() as u32),
                limit(terms.cores_max),
                limit(terms.gpus_max),
                terms.weight.max(1).to_string(),
                if has_expired {
                    "expired".to_owned()
                } else {
                    expiry_text(views::member_expiry_ms(member))
                },
                member.sponsor.clone(),
            ]
        };
        let head = [
            "member",
            "role",
            "MAI a day",
            "used today",
            "sellers",
            "cores",
            "GPUs",
            "weight",
            "expires",
            "added by",
        ];
        output::table(&head, &Vec::from_iter(members.iter().map(row)))
    });
    Ok(())
}

fn expiry_text(expires_ms: Option<u64>) -> String {
    expires_ms.map_or_else(|| "never".to_owned(), calendar::format_utc)
}

/// Returns the further lines of `account show` for a suspended account or a delegated key.
pub(super) fn standing_lines(account: &v1::Account) -> String {
    let mut text = String::new();
    if account.suspended {
        text += "\nstatus   suspended by the network's administrators";
    }
    if let Some(member) = &account.member {
        let terms = member.terms.clone().unwrap_or_default();
        text += &format!(
            "\nmember   {}, with the role {}\nbudget   {} of {} MAI left today\nexpires  {}",
            member.name,
            terms.role,
            wire_mai(&member.available_today),
            wire_mai(&terms.daily_budget),
            expiry_text(views::member_expiry_ms(member)),
        );
    }
    if !matches!(account.key_status.as_str(), "" | "valid") {
        text += &format!("\nyour key {}", account.key_status);
    }
    text
}

async fn token(context: &CliContext) -> Result<()> {
    let (client, signer) = (context.client().await?, context.signer()?);
    // The read fails if the network would not accept the key.
    client.policy().await?;
    let expires_ms = client.ledger_ms().await? + envelope::MEMBER_AHEAD_MS_MAX - TOKEN_MARGIN_MS;
    let claim = signer.seal(client.cluster_id(), envelope::MEMBER, [0; 16], expires_ms, Vec::new());
    let token = hex::encode(claim.encode_to_vec());
    output::show(context.format, &json!({ "token": token, "expires_ms": expires_ms }), || {
        token.clone()
    });
    Ok(())
}
