//! An account's own machines, from wherever its owner is.

use super::{Desk, enrol, ids::Of, lists, market::list, own_account, revoke};
use crate::{args::MachineVerb, client::ask, error::Result, output};
use matrixai_proto::v1::{self, command::Kind};
use serde_json::json;

pub(crate) async fn run(desk: &Desk, verb: MachineVerb) -> Result<()> {
    match verb {
        MachineVerb::List => own(desk).await,
        MachineVerb::Enrol { invitation, machine, yes } => enrol::run(desk, &invitation, machine.as_deref(), yes).await,
        MachineVerb::Explain { machine } => explain(desk, &machine).await,
        MachineVerb::Drain { machine } => {
            rest(desk, &machine, true, "it finishes what it has, and gets nothing new until `machine resume`").await
        }
        MachineVerb::Resume { machine } => rest(desk, &machine, false, "it gets work again").await,
        MachineVerb::Lend { account, weight, cores, hours, end } => {
            let weight = if end { 0 } else { weight };
            let (to, own) =
                (desk.id(Of::Account, &account).await?, own_account(&desk.client().await?, &desk.signer()?).await?);
            let done = match (end, to == own) {
                (true, _) => "ended: what runs is finished".to_owned(),
                (false, true) => "your own part is set".to_owned(),
                (false, false) => {
                    format!(
                        "lent as soon as the borrower says `matrixai machine borrow {}`; machines run programs of others if their workers \
                         were started with `--programs renters`",
                        hex::encode(own)
                    )
                }
            };
            let lend = v1::LendMachines { to, weight, cores_max: cores, hours_max: hours };
            desk.submit(Kind::LendMachines(lend), &done).await
        }
        MachineVerb::Borrow { account, end } => {
            let borrow = v1::BorrowMachines { of: desk.id(Of::Account, &account).await?, ends: end };
            desk.submit(
                Kind::BorrowMachines(borrow),
                if end { "ended: what runs is finished" } else { "your jobs run there, too" },
            )
            .await
        }
        MachineVerb::Loans => loans(desk).await,
        MachineVerb::Revoke(args) => revoke::run(desk, args).await,
    }
}

async fn own(desk: &Desk) -> Result<()> {
    let client = desk.client().await?;
    let request = v1::ListMachinesRequest { owner: own_account(&client, &desk.signer()?).await?, ..Default::default() };
    let machines = ask!(client, market_client::MarketClient.list_machines, request.clone())?.machines;
    list::show(desk, &machines, &lists::offers(&client, false).await?);
    if machines.is_empty() {
        output::hint("This account has no machine. `matrixai market list` shows those of others.");
    }
    Ok(())
}

async fn explain(desk: &Desk, machine: &str) -> Result<()> {
    let client = desk.client().await?;
    let request = v1::ExplainMachineRequest { machine: desk.id(Of::Machine, machine).await? };
    let reply = ask!(client, market_client::MarketClient.explain_machine, request.clone())?;
    let row = reply.machine.unwrap_or_default();
    let mut value = list::machine_value(&row, None);
    value["explained"] = reply.sentences.clone().into();
    output::show(desk.format, &value, || format!("{machine} is {}.\n{}", row.status, reply.sentences.join("\n")));
    Ok(())
}

async fn loans(desk: &Desk) -> Result<()> {
    let client = desk.client().await?;
    let request = v1::ListLoansRequest { account: own_account(&client, &desk.signer()?).await? };
    let reply = ask!(client, accounts_client::AccountsClient.list_loans, request.clone())?;
    let value = |loan: &v1::Loan| {
        json!({
            "owner": hex::encode(&loan.owner), "user": hex::encode(&loan.user), "weight": loan.weight, "cores_max": loan.cores_max,
            "accepted": loan.accepted, "cores": loan.cores, "used_core_s": loan.used_core_s,
            "hours_max": loan.hours_max,
        })
    };
    let all = |loans: &[v1::Loan]| loans.iter().map(value).collect::<Vec<_>>();
    output::show(desk.format, &json!({ "lent": all(&reply.lent), "borrowed": all(&reply.borrowed) }), || {
        let row = |loan: &v1::Loan| {
            let most = if loan.cores_max == 0 { "all".to_owned() } else { loan.cores_max.to_string() };
            let state = if loan.accepted { "in use" } else { "not accepted" };
            let (owner, user) = (hex::encode(&loan.owner), hex::encode(&loan.user));
            let hours = if loan.hours_max == 0 { String::new() } else { format!(" of {}", loan.hours_max) };
            let used = format!("{:.1}{hours}", loan.used_core_s as f64 / 3_600.0);
            vec![owner, user, loan.weight.to_string(), loan.cores.to_string(), most, used, state.to_owned()]
        };
        let rows: Vec<Vec<String>> = reply.lent.iter().chain(&reply.borrowed).map(row).collect();
        output::table(&["owner", "user", "weight", "cores", "at most", "core hours lately", ""], &rows)
    });
    Ok(())
}

async fn rest(desk: &Desk, machine: &str, rests: bool, done: &str) -> Result<()> {
    desk.submit(Kind::RestMachine(v1::RestMachine { machine: desk.id(Of::Machine, machine).await?, rests }), done).await
}
