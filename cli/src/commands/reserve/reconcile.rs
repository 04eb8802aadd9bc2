//! `reserve reconcile`, which settles the withdrawals that the chain has and the ledger lacks.
//!
//! The coordinators replay the contract's history by themselves. This command waits for them, and asks the
//! administrators to decide who bears those withdrawals.

use super::status::utc;
use crate::{
    commands::{CliContext, admin::submit_proposal},
    confirm, output,
};
use matrixai_client::{
    Client, Error, Result, ask,
    format::count,
    money::{mai, units, wire_mai},
};
use matrixai_proto::v1::{self, admin_action::Kind};
use matrixai_views::{evm_address, tokens_as_mai};
use serde_json::{Value, json};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy)]
pub(super) struct Options {
    pub(super) wait: bool,
    pub(super) spare_accounts: bool,
    pub(super) dry_run: bool,
    pub(super) yes: bool,
}

/// The ledger's view of the reserve.
struct Review {
    reserve: v1::GetReserveReply,
    unexplained: Vec<v1::Withdrawal>,
}

pub(super) async fn run(context: &CliContext, options: Options) -> Result<()> {
    let client = context.client().await?;
    let backing = client.require_backing().await?;
    let mut announced = String::new();
    let reserve = loop {
        let reserve = client.reserve().await?;
        let Some(reason) = reason_to_wait(&client, &reserve).await? else { break reserve };
        if !options.wait {
            let until_s = (reserve.restoring_until_s > 0).then_some(reserve.restoring_until_s);
            let value = json!({ "result": "restoring", "restoring_until_s": until_s });
            let error = Error::refused("the replay of the contract's history is not complete")
                .with_hint(": repeat the command later, or with --wait")
                .named("restoring");
            return context.print_result(value, Err(error), || reason);
        }
        if reason != announced {
            output::note(&reason);
            announced = reason;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    let review = Review::complete(&client, reserve).await?;
    let mut value = json!({
        "unexplained": Value::from_iter(
            review.unexplained.iter().map(|row| matrixai_views::withdrawal(row, &backing))
        ),
        "contract": evm_address(&backing.contract),
    });
    let mut gap = review.gap(options.spare_accounts);
    let mut text = review.describe(&backing, options.spare_accounts);
    let mut result = "reconciled";
    if options.dry_run && !review.unexplained.is_empty() {
        result = "planned";
    } else if !review.unexplained.is_empty() {
        confirm::announce(std::mem::take(&mut text).trim_end(), options.yes)?;
        let action = v1::ReconcileReserve {
            up_to_event: review.reserve.event_count,
            spares_accounts: options.spare_accounts,
        };
        let (proposal, is_open) = propose(context, &client, action).await?;
        let proposal = hex::encode(proposal);
        if is_open {
            result = "open";
            text = format!(
                "Another administrator must run `matrixai admin approve {proposal}`. Then repeat \
                 this command.\n"
            );
        } else {
            let after = Review::complete(&client, client.reserve().await?).await?;
            gap = after.gap(options.spare_accounts);
            if !after.unexplained.is_empty() {
                result = "partial";
                let left = count(after.unexplained.len() as u64, "withdrawal");
                text = format!("One proposal has not settled {left}. Repeat this command.\n");
            }
        }
        value["proposal"] = proposal.into();
    }
    // The contract receives only whole units of the token.
    let unit = matrixai_chain::Units::of(&backing).map_or(1, |of| of.minor_per_token_unit());
    let gap = gap.div_ceil(unit).saturating_mul(unit);
    (value["result"], value["gap"]) = (result.into(), mai(gap).into());
    if gap > 0 {
        text += &format!(
            "To fund the gap, send {} {} to the reserve contract {} with an ordinary transfer. \
             Withdrawals resume when that transfer is finalised.",
            mai(gap),
            backing.symbol,
            evm_address(&backing.contract)
        );
    } else if result == "reconciled" {
        text += "The ledger agrees with the contract's history, and there is no gap.";
    }
    let verdict = if gap > 0 && result == "reconciled" {
        let reason = format!("the reserve lacks {} {}", mai(gap), backing.symbol);
        Err(Error::refused(reason).named("reserve_shortfall"))
    } else {
        Ok(())
    };
    context.print_result(value, verdict, || text)
}

/// Explains why the ledger may still lack some of the contract's history, or returns `None` if it has all.
async fn reason_to_wait(client: &Client, reserve: &v1::GetReserveReply) -> Result<Option<String>> {
    let genesis =
        ask!(client, cluster_client::ClusterClient.get_genesis, v1::GetGenesisRequest {})?;
    let is_halted = |name: &str| reserve.halts.iter().any(|halt| halt == name);
    // A restored ledger looks complete until a quorum has reported the new era.
    let is_noticed = genesis.era.is_empty() || genesis.era == reserve.era;
    Ok(if is_halted("no_tolerance") {
        Some(
            "The cluster tolerates no dishonest coordinator, so it applies no event of the contract. \
             Complete its members, and run `matrixai admin tolerate`."
                .to_owned(),
        )
    } else if !is_noticed {
        Some("Too few coordinators have reported since the restore. Start the others.".to_owned())
    } else if is_halted("restoring") {
        Some(format!(
            "The coordinators are replaying the contract's history. They finish when the chain has \
             finalised a block after {}, by which time all earlier signatures have expired.",
            utc(reserve.restoring_until_s)
        ))
    } else {
        None
    })
}

/// Submits the action unless an equal one awaits approval. Returns the proposal, and whether it is still open.
async fn propose(
    context: &CliContext,
    client: &Client,
    action: v1::ReconcileReserve,
) -> Result<(Vec<u8>, bool)> {
    let action = Kind::ReconcileReserve(action);
    let is_equal = |row: &v1::Proposal| {
        row.action.as_ref().and_then(|action| action.kind.as_ref()) == Some(&action)
    };
    if let Some(open) = client.policy().await?.proposals.into_iter().find(is_equal) {
        return Ok((open.id, true));
    }
    let id = submit_proposal(client, &context.signer()?, action).await?;
    let is_open = client.policy().await?.proposals.iter().any(|row| row.id == id);
    Ok((id, is_open))
}

impl Review {
    /// Lists the withdrawals after the count of events was read, so that a proposal up to that count covers
    /// none that the administrator has not seen.
    async fn complete(client: &Client, reserve: v1::GetReserveReply) -> Result<Self> {
        let mut unexplained = client.withdrawals(&[]).await?.withdrawals;
        unexplained.retain(|row| row.status == "unexplained");
        Ok(Self { reserve, unexplained })
    }

    fn held(&self) -> u128 {
        self.unexplained.iter().map(|row| units(&row.held)).fold(0, u128::saturating_add)
    }

    /// Returns the shortfall that remains once the withdrawals are settled.
    fn gap(&self, spares_accounts: bool) -> u128 {
        let charged = if spares_accounts { 0 } else { self.held() };
        units(&self.reserve.shortfall).saturating_sub(charged)
    }

    fn describe(&self, backing: &v1::Backing, spares_accounts: bool) -> String {
        if self.unexplained.is_empty() {
            return String::new();
        }
        let row = |of: &v1::Withdrawal| {
            let terms = of.terms.clone().unwrap_or_default();
            format!(
                "{}\n  {} from the account {} to {}, {}; {} is held\n",
                hex::encode(&terms.id),
                tokens_as_mai(backing, terms.amount_tokens),
                hex::encode(&terms.account),
                evm_address(&terms.receiver),
                if of.paid { "paid" } else { "NOT PAID YET" },
                wire_mai(&of.held)
            )
        };
        let mut text = format!(
            "The contract has {} that the ledger lacks:\n{}Reconciling {} the {} MAI that are held, \
             and leaves a gap of {} MAI. It cannot be undone.\n",
            count(self.unexplained.len() as u64, "withdrawal"),
            String::from_iter(self.unexplained.iter().map(row)),
            if spares_accounts { "returns to the accounts" } else { "burns" },
            mai(self.held()),
            mai(self.gap(spares_accounts))
        );
        if self.unexplained.iter().any(|row| !row.paid) {
            text += "The unpaid withdrawals will then be paid. If stolen keys have signed them, have \
                     the guardians cancel them first.\n";
        }
        text
    }
}
