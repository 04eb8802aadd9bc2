//! The `audit` subcommands: replaying the whole log locally ([`replay`]), and exporting it so that
//! signatures, money and proofs can be checked with independent tools.

mod dispute;
pub(super) mod live;
pub(super) mod replay;
mod solvency;

use super::{CliContext, paging};
use crate::{
    args::{AuditArgs, AuditCommand},
    output, result,
};
use matrixai_client::{Client, Error, Result, ask, jobs::JobSearch, money::units};
use matrixai_proto::v1;
use matrixai_views as views;
use serde_json::{Value, json};
use std::{collections::BTreeSet, fs, io::Write as _, path::Path};

pub(crate) async fn run(context: &CliContext, args: AuditArgs) -> Result<()> {
    let out = match args.verb {
        Some(AuditCommand::Export { out }) => out,
        Some(AuditCommand::Block(args)) => {
            return super::block::dispute::audit(context, &args).await;
        }
        Some(AuditCommand::Dispute { dispute }) => return dispute::audit(context, &dispute).await,
        None if args.replay.from.is_some() => return replay::replay(context, args.replay).await,
        None => {
            return Err(Error::usage(
                "choose an action: --from genesis replays the log, and `audit export` writes it \
                 to a directory",
            ));
        }
    };
    let entries = export(&context.client().await?, &out).await?;
    output::show(context.format, &json!({ "folder": out, "entries": entries }), || {
        format!("wrote {entries} entries to {}", out.display())
    });
    Ok(())
}

/// Writes genesis.bin, log.jsonl, accounts.json, movements.json and jobs.json to a directory, and
/// returns the number of log entries.
pub(crate) async fn export(client: &Client, folder: &Path) -> Result<u64> {
    fs::create_dir_all(folder)
        .map_err(|error| Error::local(&format!("create {}", folder.display()), error))?;
    let genesis =
        ask!(client, cluster_client::ClusterClient.get_genesis, v1::GetGenesisRequest {})?;
    write(folder, "genesis.bin", &genesis.genesis)?;
    let accounts = client.list_accounts().await?;
    write_json(folder, "accounts.json", accounts_value(&accounts))?;
    write_json(folder, "jobs.json", all_jobs(client).await?)?;
    let mut statements = Vec::new();
    for row in &accounts.accounts {
        statements.extend(statement(client, &row.id).await?);
    }
    write_json(folder, "movements.json", Value::Array(statements))?;
    export_log(client, folder, accounts.index).await
}

/// Renders every job of the cluster, newest first.
async fn all_jobs(client: &Client) -> Result<Value> {
    const PAGE: u32 = 1_000;
    let mut search = JobSearch { limit: Some(PAGE), ..JobSearch::default() };
    let (mut values, mut seen, mut is_incomplete) = (Vec::new(), BTreeSet::new(), false);
    loop {
        let page = client.search_jobs(&search).await?;
        is_incomplete |= page.is_incomplete;
        for job in page.jobs {
            // An older coordinator repeats a job on the next page if another one was submitted.
            if seen.insert(job.id.clone()) {
                // The job list omits rounds and replays, so each job is fetched in full.
                values.push(job_value(&client.job(&job.id).await?));
            }
        }
        let Some(next) = page.next else { break };
        search.cursor = next;
    }
    if is_incomplete {
        paging::warn_of_lost_records();
    }
    Ok(Value::Array(values))
}

fn write_json(folder: &Path, name: &str, value: Value) -> Result<()> {
    write(folder, name, views::sorted(value).to_string().as_bytes())
}

fn write(folder: &Path, name: &str, bytes: &[u8]) -> Result<()> {
    super::artifact::write(&folder.join(name), bytes)
}

/// Renders accounts with amounts in minor units (the smallest unit of money), so that sums can be
/// checked exactly.
fn accounts_value(reply: &v1::ListAccountsReply) -> Value {
    json!({
        "index": reply.index,
        "now_ms": reply.now_ms,
        "minted": units(&reply.minted).to_string(),
        "burned": units(&reply.burned).to_string(),
        "accounts": reply.accounts.iter().map(|account| json!({
            "account": hex::encode(&account.id), "key": hex::encode(&account.key), "role": account.role,
            "balance": account.balance, "held": account.held,
        })).collect::<Vec<_>>(),
    })
}

async fn statement(client: &Client, account: &[u8]) -> Result<Vec<Value>> {
    const PAGE: u32 = 1_000;
    let (mut all, mut before) = (Vec::new(), 0);
    loop {
        let request = v1::GetStatementRequest { account: account.to_vec(), before, limit: PAGE };
        let page =
            ask!(client, accounts_client::AccountsClient.get_statement, request.clone())?.movements;
        all.extend(page.iter().map(|row| json!({
            "sequence": row.sequence, "index": row.index, "account": hex::encode(&row.account),
            "counterparty": hex::encode(&row.counterparty), "cause": row.cause,
            "balance_change": row.balance_change, "held_change": row.held_change, "balance": row.balance, "held": row.held,
            "job": hex::encode(&row.job),
        })));
        match page.last() {
            Some(last) if page.len() as u32 == PAGE => before = last.sequence,
            _ => return Ok(all),
        }
    }
}

fn job_value(job: &v1::Job) -> Value {
    let mut value = result::receipt(job);
    let spec = job.spec.clone().unwrap_or_default();
    value["spec"] = json!({
        "dataset": hex::encode(&spec.dataset), "features": spec.features, "classes": spec.classes,
        "feature_scale": spec.feature_scale, "validate_every": spec.validate_every, "hidden": spec.hidden,
        "virtual_workers": spec.virtual_workers, "rounds": spec.rounds, "steps_per_round": spec.steps_per_round,
    });
    value["chain"] = job.rounds.iter().map(views::round).collect();
    value
}

async fn export_log(client: &Client, folder: &Path, to_index: u64) -> Result<u64> {
    let request = v1::ExportLogRequest { from_index: 1, to_index };
    let mut stream = ask!(client, cluster_client::ClusterClient.export_log, request)?;
    let path = folder.join("log.jsonl");
    let action = format!("write {}", path.display());
    let mut file = std::io::BufWriter::new(
        fs::File::create(&path).map_err(|error| Error::local(&action, error))?,
    );
    let mut entries = 0;
    while let Some(entry) =
        stream.message().await.map_err(|status| matrixai_client::rpc::refused(&status))?
    {
        let line =
            json!({ "index": entry.index, "term": entry.term, "entry": hex::encode(&entry.entry) });
        writeln!(file, "{}", views::sorted(line)).map_err(|error| Error::local(&action, error))?;
        entries += 1;
    }
    file.flush().map_err(|error| Error::local(&action, error))?;
    Ok(entries)
}
