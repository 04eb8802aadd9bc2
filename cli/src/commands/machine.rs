//! The `machine` subcommands, with which an owner manages machines remotely.

use super::{CliContext, enrol, market::list, revoke};
use crate::{args::MachineCommand, output};
use matrixai_client::{
    Result, ask,
    format::{count, short_id},
    ids::IdKind,
    market::Lenders,
};
use matrixai_proto::v1::{self, command::Kind};
use serde_json::json;

pub(crate) async fn run(context: &CliContext, subcommand: MachineCommand) -> Result<()> {
    match subcommand {
        MachineCommand::List => list_own(context).await,
        MachineCommand::Enrol { invitation, machine, yes } => {
            enrol::run(context, &invitation, machine.as_deref(), yes).await
        }
        MachineCommand::Confirm { machine } => enrol::confirm_ownership(context, &machine).await,
        MachineCommand::Explain { machine } => explain(context, &machine).await,
        MachineCommand::Drain { machine } => {
            set_drained(
                context,
                &machine,
                true,
                "the machine finishes its current work, and gets nothing new until `machine \
                 resume`",
            )
            .await
        }
        MachineCommand::Resume { machine } => {
            let id = context.resolve_id(IdKind::Machine, &machine).await?;
            let (client, request) =
                (context.client().await?, v1::ExplainMachineRequest { machine: id });
            let reply = ask!(client, market_client::MarketClient.explain_machine, request.clone());
            let row = reply.ok().and_then(|reply| reply.machine).unwrap_or_default();
            let text = if row.status == "suspended" {
                "the machine is no longer drained, but stays suspended until the administrators \
                 pardon it"
            } else {
                "the machine gets work again"
            };
            set_drained(context, &machine, false, text).await
        }
        MachineCommand::Lend { account, all, weight, cores, hours, end } => {
            let weight = if end { 0 } else { weight };
            let (to, own_id) = (
                match account {
                    Some(account) => context.resolve_id(IdKind::Account, &account).await?,
                    None => Vec::new(),
                },
                context.client().await?.own_account(&context.signer()?).await?,
            );
            let success_text = match (end, to == own_id) {
                (true, _) => "ended: running tasks will finish".to_owned(),
                (false, true) => "your own share is set".to_owned(),
                (false, false) => {
                    format!(
                        "the loan starts once a borrower runs `matrixai machine borrow {}`; \
                         machines run other accounts' programs only if their workers were started \
                         with `--programs renters`",
                        hex::encode(own_id)
                    )
                }
            };
            let lend =
                v1::LendMachines { to, weight, cores_max: cores, hours_max: hours, to_all: all };
            context.submit(Kind::LendMachines(lend), &success_text).await
        }
        MachineCommand::Borrow { account, end } => {
            let borrow = v1::BorrowMachines {
                of: context.resolve_id(IdKind::Account, &account).await?,
                ends: end,
            };
            context
                .submit(
                    Kind::BorrowMachines(borrow),
                    if end {
                        "ended: running tasks will finish"
                    } else {
                        "your jobs now also run on that account's machines"
                    },
                )
                .await
        }
        MachineCommand::Loans => loans(context).await,
        MachineCommand::Revoke(args) => revoke::run(context, args).await,
    }
}

async fn list_own(context: &CliContext) -> Result<()> {
    let client = context.client().await?;
    let owner = client.own_account(&context.signer()?).await?;
    let machines = client.machines_of(owner.clone()).await?;
    list::show(context, &machines, &client.list_offers(false).await?);
    // An older cluster has no disputes.
    let of_owner = v1::ListDisputesRequest { account: owner.clone(), ..Default::default() };
    let disputes = client.disputes(of_owner).await.unwrap_or_default();
    for line in machines.iter().flat_map(|machine| describe_disputes(machine, &disputes)) {
        output::note(&line);
    }
    if machines.is_empty() {
        explain_empty_list(&client.lenders(&owner).await.unwrap_or_default());
    }
    Ok(())
}

/// Tells an account without a machine of its own where its jobs can run.
fn explain_empty_list(lenders: &Lenders) {
    if let Some(lender) = lenders.accepted.first() {
        let others = match lenders.accepted.len() - 1 {
            0 => String::new(),
            more => format!(" and {}", count(more as u64, "other account")),
        };
        output::note(&format!(
            "This account owns no machine, but its jobs run on those of account {}{others}. \
             `matrixai machine loans` shows the loans.",
            short_id(lender)
        ));
    } else if let Some(advice) = lenders.acceptance_advice() {
        output::note(&format!("This account owns no machine. {advice}"));
    } else {
        output::hint(
            "This account has no machine. `matrixai market list` shows the machines that others \
             offer.",
        );
    }
}

/// Describes a machine's newest dispute, and all others in which its money is still at stake.
fn describe_disputes(machine: &v1::Machine, disputes: &[v1::Dispute]) -> Vec<String> {
    // A question about storage has no challenger, and puts no deposit at stake.
    let own = disputes.iter().filter(|of| of.challenger.is_some()).filter_map(|dispute| {
        let roles = [("defender", &dispute.defender), ("challenger", &dispute.challenger)];
        let is_own =
            |party: &Option<v1::DisputeParty>| party.iter().any(|of| of.machine == machine.id);
        roles.into_iter().find(|(_, party)| is_own(party)).map(|(role, _)| (role, dispute))
    });
    let shown = own.enumerate().filter(|(position, (_, dispute))| {
        *position == 0 || dispute.stage != "closed" || dispute.escrow.is_some()
    });
    let describe = |(_, (role, dispute)): (usize, (&str, &v1::Dispute))| {
        format!(
            "Machine {} is the {role} in dispute {}: {}.",
            short_id(&machine.id),
            short_id(&dispute.id),
            matrixai_views::DisputeView::from(dispute).status_text()
        )
    };
    shown.map(describe).collect()
}

async fn explain(context: &CliContext, machine: &str) -> Result<()> {
    let client = context.client().await?;
    let request =
        v1::ExplainMachineRequest { machine: context.resolve_id(IdKind::Machine, machine).await? };
    let reply = ask!(client, market_client::MarketClient.explain_machine, request.clone())?;
    let row = reply.machine.unwrap_or_default();
    let mut value = list::machine_value(&row, None);
    value["explained"] = reply.sentences.clone().into();
    output::show(context.format, &value, || {
        format!("{machine} is {}.\n{}", row.status, reply.sentences.join("\n"))
    });
    Ok(())
}

async fn loans(context: &CliContext) -> Result<()> {
    let client = context.client().await?;
    let request = v1::ListLoansRequest { account: client.own_account(&context.signer()?).await? };
    let reply = ask!(client, accounts_client::AccountsClient.list_loans, request.clone())?;
    let value = |loan: &v1::Loan| {
        json!({
            "owner": hex::encode(&loan.owner), "user": hex::encode(&loan.user), "weight": loan.weight, "cores_max": loan.cores_max,
            "accepted": loan.accepted, "cores": loan.cores, "used_core_s": loan.used_core_s,
            "hours_max": loan.hours_max,
        })
    };
    let all = |loans: &[v1::Loan]| loans.iter().map(value).collect::<Vec<_>>();
    output::show(
        context.format,
        &json!({
            "lent": all(&reply.lent), "borrowed": all(&reply.borrowed), "offered": all(&reply.offered),
            "lent_to_all": reply.lent_to_all.as_ref().map(value),
        }),
        || {
            let row = |loan: &v1::Loan| {
                let max_cores =
                    if loan.cores_max == 0 { "all".to_owned() } else { loan.cores_max.to_string() };
                let (user, state) = match (loan.user.is_empty(), loan.accepted) {
                    (true, _) => ("all".to_owned(), "offered"),
                    (false, true) => (hex::encode(&loan.user), "in use"),
                    (false, false) => (hex::encode(&loan.user), "not accepted"),
                };
                let owner = hex::encode(&loan.owner);
                let hours = if loan.hours_max == 0 {
                    String::new()
                } else {
                    format!(" of {}", loan.hours_max)
                };
                let used = format!("{:.1}{hours}", loan.used_core_s as f64 / 3_600.0);
                vec![
                    owner,
                    user,
                    loan.weight.to_string(),
                    loan.cores.to_string(),
                    max_cores,
                    used,
                    state.to_owned(),
                ]
            };
            let offered = reply
                .offered
                .iter()
                .filter(|loan| reply.borrowed.iter().all(|of| of.owner != loan.owner));
            let rows: Vec<Vec<String>> = reply
                .lent_to_all
                .iter()
                .chain(&reply.lent)
                .chain(&reply.borrowed)
                .chain(offered)
                .map(row)
                .collect();
            output::table(
                &["owner", "user", "weight", "cores", "at most", "recent core hours", ""],
                &rows,
            )
        },
    );
    Ok(())
}

async fn set_drained(
    context: &CliContext,
    machine: &str,
    drained: bool,
    success_text: &str,
) -> Result<()> {
    context
        .submit(
            Kind::RestMachine(v1::RestMachine {
                machine: context.resolve_id(IdKind::Machine, machine).await?,
                rests: drained,
            }),
            success_text,
        )
        .await
}
