//! Suggests next steps in a few lines, for a user who runs `matrixai` without arguments.

use super::CliContext;
use crate::output;
use matrixai_client::{
    Client, ErrorKind, JobState, Result,
    array::RENTERS,
    ask,
    format::short_id,
    jobs::JobSearch,
    money::{mai, units},
};
use matrixai_proto::v1;
use matrixai_views::displayed_state;
use serde_json::json;
use std::collections::BTreeSet;

/// The facts about the user's account on which the advice is based.
#[derive(Debug, Default)]
struct Situation {
    /// The command that would make this computer a worker, if its worker can run programs.
    join: Option<String>,
    /// The account's balance, in minor units of money.
    balance: u128,
    /// The earnings of the account's machines that are still locked, in minor units of money.
    locked: u128,
    /// Whether a token backs the network's money, so that it has no faucet.
    is_backed: bool,
    /// The suggested subcommand and its description, for the first machine that needs attention.
    machine: Option<(String, &'static str)>,
    /// Whether no machine is available to run the user's programs now.
    lacks_machine: bool,
    /// Whether the market has what a training job needs: machines of two other owners.
    can_train: bool,
    /// The id of a waiting job and the reason why it waits.
    waiting_job: Option<(String, String)>,
}

pub(crate) async fn run(context: &CliContext) -> Result<()> {
    let advice = match context.client().await {
        // The error message already explains how to start a cluster.
        Err(error) if error.kind() == ErrorKind::Unreachable => {
            vec![format!("There is no cluster yet: {error:#}")]
        }
        Err(error) => return Err(error),
        Ok(client) => match account(context, &client).await {
            Some(account) => {
                let (cluster, key) = (context.cluster.join(","), context.key.display().to_string());
                let key = matrixai_platform::console::quote(&key);
                let join = format!(
                    "matrixai worker --join {cluster} --data mine --owner {key} --programs owner"
                );
                // Only a full build for Linux runs programs, and only that build has the coordinator.
                let join = cfg!(coordinator).then_some(join);
                advice(&Situation { join, ..situation(&client, &account).await? })
            }
            None => no_account(&context.key.display().to_string()),
        },
    };
    output::show(context.format, &json!({ "next": advice }), || advice.join("\n"));
    Ok(())
}

/// Returns the account of the key file; `None` if it has not been opened.
async fn account(context: &CliContext, client: &Client) -> Option<v1::Account> {
    client.account(&client.own_account(&context.signer().ok()?).await.ok()?).await.ok()
}

async fn situation(client: &Client, account: &v1::Account) -> Result<Situation> {
    let program = v1::Program { argv: vec!["true".to_owned()], ..v1::Program::default() };
    let probe = v1::SubmitArray {
        name: "true".to_owned(),
        tasks: 1,
        program: Some(program),
        ..v1::SubmitArray::default()
    };
    let plans = client.preview_placement(&account.id, vec![probe]).await.unwrap_or_default();
    let lacks_machine = plans.first().is_some_and(|plan| plan.fit == 0);
    let search = JobSearch { only_open: true, limit: Some(1), ..JobSearch::owned_by(&account.id) };
    let is_waiting = |job: &v1::Job| {
        JobState::of(job).is_open() && matches!(displayed_state(job), "waiting" | "held")
    };
    let mut waits = None;
    if let Some(job) = client.search_jobs_where(&search, is_waiting).await?.jobs.first() {
        let reason = match &job.array {
            Some(_) => {
                client.explain_array(&v1::ExplainArrayRequest { job: job.id.clone() }).await?.reason
            }
            None => job.reason.clone(),
        };
        waits = Some((short_id(&job.id), reason));
    }
    let request = v1::ListMachinesRequest { owner: account.id.clone(), ..Default::default() };
    let machines =
        ask!(client, market_client::MarketClient.list_machines, request.clone())?.machines;
    let offers = client.list_offers(false).await?;
    let sellers: BTreeSet<_> =
        offers.iter().map(|offer| &offer.owner).filter(|owner| **owner != account.id).collect();
    let can_train = sellers.len() >= 2;
    let machine = machines.iter().find_map(|machine| {
        machine_advice(machine, offers.iter().any(|offer| offer.machine == machine.id))
    });
    let (balance, locked) = (units(&account.balance), units(&account.locked));
    Ok(Situation {
        join: None,
        balance,
        locked,
        is_backed: client.backing().await?.is_some(),
        machine,
        lacks_machine,
        can_train,
        waiting_job: waits,
    })
}

/// Returns the subcommand that a machine's owner may want to run now, with its description.
fn machine_advice(machine: &v1::Machine, is_offered: bool) -> Option<(String, &'static str)> {
    let id = short_id(&machine.id);
    match machine.status.as_str() {
        "rented" => Some(("order list".to_owned(), "shows who rents your machine")),
        "revoked" => None,
        "offline" => {
            Some(("worker resume --data FOLDER".to_owned(), "if it is paused; otherwise start it"))
        }
        "resting" | "draining" | "silent" | "suspended" => {
            Some((format!("machine explain {id}"), "shows why it gets no work"))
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
        "  matrixai account new                   opens an account, creating the key file"
            .to_owned(),
        format!(
            "  {:<39}selects the key of an existing account",
            matrixai_platform::console::set_variable_command("MATRIXAI_KEY", "FILE")
        ),
    ]
}

/// Renders the suggested next steps in at most ten lines.
fn advice(situation: &Situation) -> Vec<String> {
    let mut lines = vec![format!("You have {} MAI.", mai(situation.balance))];
    if situation.locked > 0 {
        lines.push(format!(
            "Your machines have earned {} MAI more, paid after the dispute period.",
            mai(situation.locked)
        ));
    }
    lines.extend(
        situation
            .machine
            .iter()
            .map(|(subcommand, effect)| format!("  matrixai {subcommand:<29} {effect}")),
    );
    if situation.balance == 0 {
        let line = match situation.is_backed {
            true => "  matrixai account pay-in                shows where to send tokens",
            false => "  matrixai faucet                        gets free money on a test network",
        };
        lines.push(line.to_owned());
    }
    if situation.lacks_machine && situation.machine.is_none() {
        let remedy = match situation.join {
            Some(_) => "Start a worker here, or rent a machine",
            None => "Rent a machine",
        };
        lines.push(format!("No machine runs programs for you now. {remedy}:"));
        lines.extend(situation.join.iter().map(|join| format!("  {join}")));
    }
    lines.push(match situation.lacks_machine {
        true => "  matrixai run --rent 1 --price market --for 5min --total 1 -- PROGRAM".to_owned(),
        false => {
            "  matrixai run -- PROGRAM                runs it on a machine of yours".to_owned()
        }
    });
    if situation.can_train {
        lines.push(
            "  matrixai train --data FILE             trains on texts or a table (--label)"
                .to_owned(),
        );
    }
    if let Some((job, reason)) = &situation.waiting_job {
        lines.push(format!("Job {job} waits: {reason}"));
    }
    lines.push(
        "  matrixai ps                            lists your jobs (--help: all commands)"
            .to_owned(),
    );
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_step_is_named_in_ten_lines() {
        let stuck = Situation {
            join: Some("matrixai worker --join 127.0.0.1:7600".to_owned()),
            balance: 0,
            lacks_machine: true,
            can_train: true,
            waiting_job: Some(("4745abcdef".to_owned(), "It is held.".to_owned())),
            locked: 5,
            is_backed: false,
            machine: None,
        };
        let lines = advice(&stuck);
        let text = lines.join("\n");
        assert!(lines.len() <= 10, "{text}");
        for word in
            ["faucet", "run --rent", "train", "worker --join", "4745abcdef waits: It is held."]
        {
            assert!(text.contains(word), "{word} in {text}");
        }
        let backed = advice(&Situation { is_backed: true, ..stuck }).join("\n");
        assert!(backed.contains("account pay-in") && !backed.contains("faucet"), "{backed}");
        let ready =
            advice(&Situation { balance: 1_500_000_000, ..Situation::default() }).join("\n");
        assert!(
            ready.contains("1.5 MAI")
                && ready.contains("matrixai run --")
                && !ready.contains("faucet")
                && !ready.contains("train"),
            "{ready}"
        );
    }

    #[test]
    fn a_computer_that_cannot_run_programs_is_advised_to_rent() {
        let text = advice(&Situation { lacks_machine: true, ..Situation::default() }).join("\n");
        assert!(text.contains("Rent a machine:\n  matrixai run --rent"), "{text}");
    }

    #[test]
    fn a_machine_owner_gets_advice_for_the_machine() {
        let subcommand = |status: &str, is_offered| {
            let machine = v1::Machine {
                id: vec![7; 20],
                status: status.into(),
                programs: RENTERS.into(),
                ..Default::default()
            };
            machine_advice(&machine, is_offered)
                .map(|(subcommand, _)| subcommand)
                .unwrap_or_default()
        };
        assert_eq!(
            [subcommand("idle", false), subcommand("idle", true)],
            ["offer make 0707070707 --price MAI", ""]
        );
        assert_eq!(
            [subcommand("rented", false), subcommand("draining", true)],
            ["order list", "machine explain 0707070707"]
        );
        let machine = Some(("order list".to_owned(), ""));
        let rented = advice(&Situation {
            machine,
            lacks_machine: true,
            join: Some("worker".to_owned()),
            ..Situation::default()
        });
        assert!(!rented.join("\n").contains("worker"), "{rented:?}");
    }
}
