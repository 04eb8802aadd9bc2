//! The `block` subcommands, which show ledger blocks, the machines that wrote them, and machines'
//! election weights and rewards.

pub(crate) mod dispute;
pub(crate) mod receipt;

use super::{CliContext, artifact};
use crate::{args::BlockCommand, output, result};
use matrixai_client::{
    Client, Error, Result, ask,
    format::{count, short_id},
    ids::IdKind,
    money::wire_mai,
};
use matrixai_proto::v1;
use matrixai_protocol::power::UT;
use serde_json::{Value, json};
use std::{path::Path, time::Duration};

pub(crate) async fn run(context: &CliContext, subcommand: BlockCommand) -> Result<()> {
    match subcommand {
        BlockCommand::List { limit } => {
            let blocks = blocks(&context.client().await?, 0, limit).await?;
            output::show(context.format, &blocks.iter().map(value).collect(), || list(&blocks));
            Ok(())
        }
        BlockCommand::Show { number, out } => show(context, number, out.as_deref()).await,
        BlockCommand::Weights { machine, limit } => {
            weights(context, machine.as_deref(), limit).await
        }
        BlockCommand::Receipt { job, out } => {
            let (id, client) =
                (context.resolve_id(IdKind::Job, &job).await?, context.client().await?);
            let mut value = result::receipt(&client.job(&id).await?);
            receipt::add_signatures(&client, &id, &mut value).await;
            let line = receipt::add_block(&client, &id, &mut value, Duration::ZERO).await?;
            artifact::write(&out, matrixai_views::sorted(value.clone()).to_string().as_bytes())?;
            output::show(context.format, &value, || format!("{line}Receipt   {}", out.display()));
            Ok(())
        }
    }
}

async fn blocks(client: &Client, number: u64, limit: u32) -> Result<Vec<v1::Block>> {
    Ok(ask!(
        client,
        blocks_client::BlocksClient.list_blocks,
        v1::ListBlocksRequest { number, limit }
    )?
    .blocks)
}

fn value(block: &v1::Block) -> Value {
    let header = block.header.clone().unwrap_or_default();
    let seat = |seat: &v1::BlockSeat| json!({ "machine": hex::encode(&seat.machine), "weight": ut(seat.weight), "verdict": seat.verdict });
    json!({
        "number": header.number, "stage": block.stage, "parent": hex::encode(&header.parent),
        "first_entry": header.behind + 1, "last_entry": header.through, "ended_ms": block.ended_ms,
        "log": hex::encode(&header.log), "root": hex::encode(&header.root), "alpha": hex::encode(&header.alpha),
        "receipts": header.receipts, "receipts_root": hex::encode(&header.receipts_root),
        "reward": wire_mai(&block.reward), "total_weight": ut(block.total_weight),
        "seats": block.seats.iter().map(seat).collect::<Value>(), "attested_by": block.attestations.len(),
    })
}

/// Converts a machine's election weight to ut (the unit of computing power) per day.
fn ut(weight: u64) -> f64 {
    weight as f64 / UT as f64
}

fn list(blocks: &[v1::Block]) -> String {
    if blocks.is_empty() {
        return "There are no blocks yet. `matrixai cluster economy` shows whether this cluster \
                produces any."
            .to_owned();
    }
    let row = |block: &v1::Block| {
        let header = block.header.clone().unwrap_or_default();
        let right = block
            .seats
            .iter()
            .filter(|seat| seat.verdict == "right")
            .map(|seat| short_id(&seat.machine));
        vec![
            header.number.to_string(),
            block.stage.clone(),
            format!("{}-{}", header.behind + 1, header.through),
            header.receipts.to_string(),
            wire_mai(&block.reward),
            right.collect::<Vec<_>>().join(" "),
        ]
    };
    let head = ["block", "stage", "entries", "receipts", "reward MAI", "written by"];
    output::table(&head, &blocks.iter().map(row).collect::<Vec<_>>())
}

async fn show(context: &CliContext, number: u64, out: Option<&Path>) -> Result<()> {
    let client = context.client().await?;
    let block = blocks(&client, number, 1)
        .await?
        .pop()
        .ok_or_else(|| Error::refused("there is no such block"))?;
    if let Some(out) = out {
        let genesis =
            ask!(client, cluster_client::ClusterClient.get_genesis, v1::GetGenesisRequest {})?
                .genesis;
        dispute::write(&genesis, &block, out)?;
    }
    output::show(context.format, &value(&block), || {
        let header = block.header.clone().unwrap_or_default();
        let seat = |seat: &v1::BlockSeat| {
            vec![
                hex::encode(&seat.machine),
                format!("{:.6}", ut(seat.weight)),
                seat.verdict.clone(),
            ]
        };
        let [parent, log, root] = [header.parent, header.log, header.root].map(hex::encode);
        format!(
            "{}\nParent    {parent}\nLog       {log}\nRoot      {root}\nAttested  by {}\n\n{}",
            list(std::slice::from_ref(&block)),
            count(block.attestations.len() as u64, "coordinator"),
            output::table(
                &["elected writer", "ut a day", "verdict"],
                &block.seats.iter().map(seat).collect::<Vec<_>>()
            )
        )
    });
    Ok(())
}

async fn weights(context: &CliContext, machine: Option<&str>, limit: u32) -> Result<()> {
    let machine = match machine {
        Some(machine) => context.resolve_id(IdKind::Machine, machine).await?,
        None => Vec::new(),
    };
    let client = context.client().await?;
    let reply = ask!(
        client,
        blocks_client::BlocksClient.list_weights,
        v1::ListWeightsRequest { machine, limit }
    )?;
    let value =
        json!({ "total_weight": ut(reply.total_weight), "machines": weights_value(&reply) });
    output::show(context.format, &value, || weights_text(&reply));
    Ok(())
}

pub(super) fn weights_value(reply: &v1::ListWeightsReply) -> Value {
    let machine = |of: &v1::MachineWeight| {
        json!({
            "machine": hex::encode(&of.machine), "weight": ut(of.weight), "expected_daily": wire_mai(&of.expected_daily),
            "seats": of.seats, "earned": wire_mai(&of.earned), "deposit": wire_mai(&of.deposit),
            "unsettled": wire_mai(&of.unsettled),
        })
    };
    reply.machines.iter().map(machine).collect()
}

pub(super) fn weights_text(reply: &v1::ListWeightsReply) -> String {
    if reply.machines.is_empty() {
        return "No machine has a weight yet.".to_owned();
    }
    let row = |of: &v1::MachineWeight| {
        let [expected, earned, deposit] =
            [&of.expected_daily, &of.earned, &of.deposit].map(|units| wire_mai(units));
        vec![
            short_id(&of.machine),
            format!("{:.6}", ut(of.weight)),
            expected,
            of.seats.to_string(),
            earned,
            deposit,
        ]
    };
    let head = ["machine", "ut a day", "expected MAI a day", "seats", "earned MAI", "deposit MAI"];
    output::table(&head, &reply.machines.iter().map(row).collect::<Vec<_>>())
}
