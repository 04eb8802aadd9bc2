//! The file of all signed statements about a block, and `audit block`, which replays the log to
//! determine who was right.

use crate::{
    args::AuditBlockArgs,
    commands::{CliContext, artifact},
    output,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use matrixai_client::{Error, Result, ask, rpc::refused};
#[cfg(coordinator)]
use matrixai_coordinator::blocks::{BlockAudit, BlockVerdict};
use matrixai_proto::v1;
use prost::Message as _;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::{
    fs::File,
    io::{BufRead as _, BufReader, Read as _},
    path::Path,
};

/// The maximum size of a block file, in bytes. A genesis and twenty statements need far less.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The contents of a block file: the encoded `Genesis` and `Block` messages, in base64.
#[derive(Debug, Serialize, Deserialize)]
struct Statements {
    genesis: String,
    block: String,
}

/// One exported log entry, which is a line of `log.jsonl`.
#[derive(Debug, Deserialize)]
struct ExportedEntry {
    index: u64,
    entry: String,
}

pub(crate) fn write(genesis: &[u8], block: &v1::Block, out: &Path) -> Result<()> {
    let file = Statements {
        genesis: STANDARD.encode(genesis),
        block: STANDARD.encode(block.encode_to_vec()),
    };
    artifact::write(out, format!("{:#}\n", matrixai_views::sorted(json!(file))).as_bytes())
}

#[cfg(coordinator)]
pub(crate) async fn audit(context: &CliContext, args: &AuditBlockArgs) -> Result<()> {
    let mut audit = read(&args.file)?;
    match &args.export {
        Some(folder) => replay_export(&mut audit, &folder.join("log.jsonl"))?,
        None => {
            let (client, request) = (
                context.client().await?,
                v1::ExportLogRequest { from_index: 1, to_index: audit.through() },
            );
            let mut entries = ask!(client, cluster_client::ClusterClient.export_log, request)?;
            while let Some(entry) = entries.message().await.map_err(|status| refused(&status))? {
                audit.apply(entry.index, &entry.entry).map_err(Error::refused)?;
            }
        }
    }
    let verdicts = audit.finish().map_err(Error::refused)?;
    let wrong: Vec<&str> =
        verdicts.iter().filter(|of| of.wrong.is_some()).map(|of| of.who.as_str()).collect();
    let verdict = match wrong.as_slice() {
        [] => Ok(()),
        some => Err(Error::refused(format!(
            "according to this log, these signers were wrong: {}",
            some.join(", ")
        ))),
    };
    let statement = |of: &BlockVerdict| json!({ "who": of.who, "right": of.wrong.is_none(), "wrong": of.wrong });
    let row = |of: &BlockVerdict| vec![of.who.clone(), of.wrong.unwrap_or("right").to_owned()];
    let value = json!({ "statements": verdicts.iter().map(statement).collect::<Value>() });
    context.print_result(value, verdict, || {
        output::table(&["who", "verdict"], &verdicts.iter().map(row).collect::<Vec<_>>())
    })
}

fn open(path: &Path) -> Result<BufReader<File>> {
    File::open(path)
        .map(BufReader::new)
        .map_err(|error| Error::local(&format!("read {}", path.display()), error))
}

#[cfg(coordinator)]
fn read(path: &Path) -> Result<BlockAudit> {
    let file = serde_json::from_reader(open(path)?.take(FILE_BYTES_MAX)).ok().and_then(
        |file: Statements| {
            let block =
                matrixai_proto::bounded::decode::<v1::Block>(&STANDARD.decode(file.block).ok()?)
                    .ok()?;
            Some((STANDARD.decode(file.genesis).ok()?, block))
        },
    );
    let invalid =
        || Error::usage(format!("{} is not a file written by `block show --out`", path.display()));
    let (genesis, block) = file.ok_or_else(invalid)?;
    BlockAudit::new(&genesis, block).map_err(Error::usage)
}

#[cfg(coordinator)]
fn replay_export(audit: &mut BlockAudit, path: &Path) -> Result<()> {
    for (line, number) in open(path)?.lines().zip(1..=audit.through()) {
        let read = line.ok().and_then(|line| serde_json::from_str::<ExportedEntry>(&line).ok());
        let read = read.and_then(|read| Some((read.index, hex::decode(read.entry).ok()?)));
        let invalid = || {
            Error::usage(format!("line {number} of {} is not a valid log entry", path.display()))
        };
        let (index, entry) = read.ok_or_else(invalid)?;
        audit.apply(index, &entry).map_err(Error::refused)?;
    }
    Ok(())
}
