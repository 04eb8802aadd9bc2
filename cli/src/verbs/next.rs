//! What to do next here, in a few lines: for who types `matrixai` alone.

use super::{Desk, array, lists, own_account, plan};
use crate::{
    arrayfile::RENTERS,
    client::{Client, ask},
    error::{Code, Result},
    follow::is_open,
    money::{mai, units},
    output::{self, short},
};
use matrixai_proto::v1;
use serde_json::json;
use std::collections::BTreeSet;

/// The newest jobs among which one is looked for that waits.
const JOBS: u32 = 100;

/// How things stand for whoever has a key file.
#[derive(Debug, Default)]
struct Here {
    /// How this computer would become a machine.
    join: String,
    /// Minor units.
    balance: u128,
    /// What its machines have earned and is not paid yet, minor units.
    locked: u128,
    /// What is to be done with the first of its machines that needs something: the verb, and what it does.
    machine: Option<(String, &'static str)>,
    /// Whether no machine would run a program now.
    lacks_machine: bool,
    /// Whether the market has what a training needs: machines of two other owners.
    can_train: bool,
    /// A job that waits, and why.
    waits: Option<(String, String)>,
}

pub(crate) async fn run(desk: &Desk) -> Result<()> {
    let advice = match desk.client().await {
        // It says itself what to start.
        Err(error) if error.code == Code::Unreachable => vec![format!("Here is no cluster yet: {error}")],
        Err(error) => return Err(error),
        Ok(client) => match account(desk, &client).await {
            Some(account) => {
                let (cluster, key) = (desk.cluster.join(","), desk.key.display());
                let join = format!("matrixai worker --join {cluster} --data mine --owner {key} --programs owner");
                advice(&Here { join, ..here(&client, &account).await? })
            }
            None => no_account(&desk.key.display().to_string()),
        },
    };
    output::show(desk.format, &json!({ "next": advice }), || advice.join("\n"));
    Ok(())
}

/// The account of the key file; none if it has opened none.
async fn account(desk: &Desk, client: &Client) -> Option<v1::Account> {
    let request = v1::GetAccountRequest { account: own_account(client, &desk.signer().ok()?).await.ok()? };
    ask!(client, accounts_client::AccountsClient.get_account, request.clone()).ok()
}

async fn here(client: &Client, account: &v1::Account) -> Result<Here> {
    let program = v1::Program { argv: vec!["true".to_owned()], ..v1::Program::default() };
    let trial =
        v1::SubmitArray { name: "true".to_owned(), tasks: 1, program: Some(program), ..v1::SubmitArray::default() };
    let plans = plan::would(client, &account.id, vec![trial]).await.unwrap_or_default();
    let lacks_machine = plans.first().is_some_and(|plan| plan.fit == 0);
    let request = v1::ListJobsRequest { owner: account.id.clone(), limit: JOBS, ..Default::default() };
    let jobs = ask!(client, jobs_client::JobsClient.list_jobs, request.clone())?.jobs;
    let mut waits = None;
    if let Some(job) = jobs.iter().find(|job| is_open(job) && matches!(array::state(job), "waiting" | "held")) {
        let reason = match &job.array {
            Some(_) => lists::outlook(client, &v1::ExplainArrayRequest { job: job.id.clone() }).await?.reason,
            None => job.reason.clone(),
        };
        waits = Some((short(&job.id), reason));
    }
    let request = v1::ListMachinesRequest { owner: account.id.clone(), ..Default::default() };
    let machines = ask!(client, market_client::MarketClient.list_machines, request.clone())?.machines;
    let offers = lists::offers(client, false).await?;
    let sellers: BTreeSet<_> = offers.iter().map(|offer| &offer.owner).filter(|owner| **owner != account.id).collect();
    let can_train = sellers.len() >= 2;
    let machine =
        machines.iter().find_map(|machine| need(machine, offers.iter().any(|offer| offer.machine == machine.id)));
    let (balance, locked) = (units(&account.balance), units(&account.locked));
    Ok(Here { join: String::new(), balance, locked, machine, lacks_machine, can_train, waits })
}

/// What the owner of a machine may want to do with it now.
fn need(machine: &v1::Machine, is_offered: bool) -> Option<(String, &'static str)> {
    let id = short(&machine.id);
    match machine.status.as_str() {
        "rented" => Some(("order list".to_owned(), "shows who rents your machine, how long")),
        "revoked" => None,
        "offline" => Some(("worker resume --data FOLDER".to_owned(), "if your machine is paused; or start it")),
        "resting" | "draining" | "silent" | "suspended" => {
            Some((format!("machine explain {id}"), "says why it gets no work"))
        }
        _ if !is_offered && machine.programs == RENTERS => {
            Some((format!("offer make {id} --price MAI"), "lets others rent it"))
        }
        _ => None,
    }
}

fn no_account(key: &str) -> Vec<String> {
    vec![
        format!("The cluster answers, and the key file {key} has no account there yet."),
        "  matrixai account new                   opens one, and makes the key file if there is none".to_owned(),
        "  export MATRIXAI_KEY=FILE               names the key file of one that you have".to_owned(),
    ]
}

/// At most ten lines.
fn advice(here: &Here) -> Vec<String> {
    let mut lines = vec![format!("You have {} MAI.", mai(here.balance))];
    if here.locked > 0 {
        lines.push(format!("Your machines have earned {} MAI more, paid once disputes are over.", mai(here.locked)));
    }
    lines.extend(here.machine.iter().map(|(verb, effect)| format!("  matrixai {verb:<29} {effect}")));
    if here.balance == 0 {
        lines.push("  matrixai faucet                        draws some where money is for tests".to_owned());
    }
    if here.lacks_machine && here.machine.is_none() {
        lines.push("No machine runs programs for you now. Make this computer one, or rent one:".to_owned());
        lines.push(format!("  {}", here.join));
    }
    lines.push(match here.lacks_machine {
        true => "  matrixai run --rent 1 --price market --for 5min --total 1 -- PROGRAM".to_owned(),
        false => "  matrixai run -- PROGRAM                runs it on a machine of yours".to_owned(),
    });
    if here.can_train {
        lines.push("  matrixai train --data FILE             learns texts, or a table's --label".to_owned());
    }
    if let Some((job, why)) = &here.waits {
        lines.push(format!("Job {job} waits: {why}"));
    }
    lines.push("  matrixai ps                            lists your jobs (--help: every verb)".to_owned());
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_step_is_named_in_ten_lines() {
        let stuck = Here {
            join: "matrixai worker --join 127.0.0.1:7600".to_owned(),
            balance: 0,
            lacks_machine: true,
            can_train: true,
            waits: Some(("4745abcdef".to_owned(), "It is held.".to_owned())),
            locked: 5,
            machine: None,
        };
        let lines = advice(&stuck);
        let text = lines.join("\n");
        assert!(lines.len() <= 10, "{text}");
        for word in ["faucet", "run --rent", "train", "worker --join", "4745abcdef waits: It is held."] {
            assert!(text.contains(word), "{word} in {text}");
        }
        let ready = advice(&Here { balance: 1_500_000_000, ..Here::default() }).join("\n");
        assert!(
            ready.contains("1.5 MAI")
                && ready.contains("matrixai run --")
                && !ready.contains("faucet")
                && !ready.contains("train"),
            "{ready}"
        );
    }

    #[test]
    fn who_shares_a_machine_is_told_what_it_needs() {
        let verb = |status: &str, is_offered| {
            let machine =
                v1::Machine { id: vec![7; 20], status: status.into(), programs: RENTERS.into(), ..Default::default() };
            need(&machine, is_offered).map(|(verb, _)| verb).unwrap_or_default()
        };
        assert_eq!([verb("idle", false), verb("idle", true)], ["offer make 0707070707 --price MAI", ""]);
        assert_eq!([verb("rented", false), verb("draining", true)], ["order list", "machine explain 0707070707"]);
        let machine = Some(("order list".to_owned(), ""));
        let rented = advice(&Here { machine, lacks_machine: true, join: "worker".to_owned(), ..Here::default() });
        assert!(!rented.join("\n").contains("worker"), "{rented:?}");
    }
}
