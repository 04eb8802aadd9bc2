//! Measures the size of the log archive and the speed of an audit. The benchmark writes signed
//! transfers to archive files on disk and then audits them from the genesis.
//!
//! Run `cargo run --release -p matrixai-bench --bin archive -- [--commands N] [--batch B]
//! [--entry E] [--accounts A]` for N transfers (200,000) between A accounts (1,000), with B
//! commands per signed envelope (1) and E envelopes per log entry (64). An envelope with a single
//! command has 256 bytes. The last line of output is a JSON object, in which sizes are bytes per
//! million commands and `deflate` is the compression ratio of the first MiB of the first archive
//! file.
//!
//! `--epochs N` instead measures the time and the memory that opening an archive of N epochs takes.
//! It writes and packs about 120,000 real epochs, and represents the others by placeholder packs. Set
//! `TMPDIR` to a tmpfs to save time, because each real epoch is synced.
#![allow(clippy::print_stdout, clippy::print_stderr)]

use flate2::{Compression, write::DeflateEncoder};
use matrixai_coordinator::{
    archive::{Archive, ArchiveEntry, ArchiveHead, SealedFiles},
    auditor::{Auditor, run, source},
    files::OsFiles,
};
use matrixai_proto::{
    envelope::{COMMANDS, Signer},
    v1::{self, LogEntry, command::Kind},
};
use matrixai_state::ids::{AccountId, cluster_id};
use prost::Message as _;
use std::{error::Error, fs, io::Write as _, path::Path, sync::Arc, time::Instant};

const START_MS: u64 = 1_900_000_000_000;
/// The number of log entries in an archive file, which corresponds to an epoch of a few seconds.
const SEGMENT_ENTRIES: u64 = 1_000;
/// The size of an envelope with one transfer, in bytes.
const UNARY_BYTES: usize = 256;
/// The number of real epochs in `--epochs`. They nearly fill the newest pack, which a start-up scans.
const REAL_EPOCHS: u64 = 120_000;
const PACK_BYTES: u64 = 64 << 20;
const SPAN_EPOCHS: u64 = 1_024;
/// The epochs in a placeholder pack. Ten years of such packs are 0.8 TB, the log of a billion jobs.
const PLACEHOLDER_EPOCHS: u64 = 3 * SPAN_EPOCHS;

struct Options {
    commands: u64,
    batch: u64,
    entry: u64,
    accounts: u32,
    epochs: u64,
}

fn main() -> Result<(), Box<dyn Error>> {
    let options = options()?;
    let genesis = genesis()?;
    let cluster = cluster_id(&genesis);
    let directory = tempfile::tempdir()?;
    let mut writer = Writer::new(directory.path(), cluster)?;
    if options.epochs > 0 {
        return measure_start_up(writer, (directory.path(), cluster), options.epochs);
    }
    let signers = (0..options.accounts).map(signer).collect::<Result<Vec<_>, _>>()?;
    for few in signers.chunks(256) {
        writer.commit(few.iter().map(|signer| opening(signer, cluster)).collect())?;
    }
    writer.close()?;
    let (_, before) = writer.archive.sealed_files().size();
    (writer.log_bytes, writer.seal_s) = (0, 0.0);
    let (mut made, mut envelopes) = (0, Vec::new());
    let mut unary_bytes = 0;
    while made < options.commands {
        let count = options.batch.min(options.commands - made);
        let envelope = transfers(&signers, cluster, made, count);
        unary_bytes = envelope.len();
        envelopes.push(envelope);
        made += count;
        if envelopes.len() as u64 == options.entry {
            writer.commit(std::mem::take(&mut envelopes))?;
        }
    }
    writer.commit(envelopes)?;
    writer.close()?;
    let (segments, bytes) = writer.archive.sealed_files().size();
    let per_million = |bytes: u64| bytes as f64 * 1e6 / made as f64;
    let (log_bytes, archive_bytes) = (writer.log_bytes, bytes - before);
    let seal_s = writer.seal_s;

    let started = Instant::now();
    let (shelf, broken) = SealedFiles::inspect(Arc::new(OsFiles), directory.path(), cluster)?;
    let deflated = deflated(&shelf)?;
    let auditor = Auditor::genesis(&genesis)?;
    let verdict = run(
        auditor,
        source::archived_entries(&shelf, ArchiveHead::genesis(cluster), broken),
        |progress| {
            eprintln!("entry {}: {} commands audited", progress.index, progress.counts.commands);
        },
    )?;
    let audit_s = started.elapsed().as_secs_f64();
    println!(
        "{}",
        serde_json::json!({
            "commands": made, "batch": options.batch, "envelopes_per_entry": options.entry, "envelope_bytes": unary_bytes,
            "log_bytes_per_million": per_million(log_bytes), "archive_bytes_per_million": per_million(archive_bytes),
            "segments": segments, "deflate": deflated, "append_us_per_command": seal_s * 1e6 / made as f64,
            "audit_s": audit_s, "audited_commands_per_s": verdict.counts.commands as f64 / audit_s,
            "audited_signatures_per_s": verdict.counts.envelopes as f64 / audit_s,
            "cores": std::thread::available_parallelism()?.get(),
        })
    );
    Ok(())
}

fn measure_start_up(
    mut writer: Writer,
    (directory, cluster): (&Path, [u8; 32]),
    epochs: u64,
) -> Result<(), Box<dyn Error>> {
    let packs = epochs.saturating_sub(REAL_EPOCHS) / PLACEHOLDER_EPOCHS;
    let skipped = packs * PLACEHOLDER_EPOCHS;
    for epoch in 1..=epochs - skipped {
        writer.close()?;
        if epoch == 1 {
            let head = writer.archive.head();
            (writer.index, writer.epoch) = (writer.index + skipped, writer.epoch + skipped);
            writer.archive.skip_to(ArchiveHead { epoch: 1 + skipped, index: writer.index, ..head });
        }
        while epoch.is_multiple_of(512) && writer.archive.sealed_files().pack()? > 0 {}
    }
    drop(writer);
    add_placeholders(directory, packs)?;
    let started = Instant::now();
    let archive = Archive::open(Arc::new(OsFiles), directory, cluster)?;
    let open_s = started.elapsed().as_secs_f64();
    let files = archive.sealed_files();
    if files.missing(1, epochs).is_some() || files.get(1).and(files.get(epochs)).is_none() {
        return Err("the archive has lost an epoch".into());
    }
    let memory_mib = matrixai_bench::measure::rss_bytes(std::process::id())? >> 20;
    let result = serde_json::json!({
        "epochs": epochs, "placeholder_packs": packs, "open_s": open_s, "memory_mib": memory_mib,
    });
    println!("{result}");
    Ok(())
}

/// Inserts full packs for the epochs from 2 on before the newest pack. Each is a sparse file with a real
/// list of spans (`coordinator/src/archive/spans.rs`), which is all that a start-up reads of a full pack.
fn add_placeholders(directory: &Path, packs: u64) -> Result<(), Box<dyn Error>> {
    let path = |number: u64| directory.join(format!("{number:010}.pack"));
    let names = fs::read_dir(directory)?.flatten().map(|entry| entry.file_name());
    let numbers = names.filter_map(|name| name.to_str()?.strip_suffix(".pack")?.parse().ok());
    let Some(newest): Option<u64> = numbers.max() else { return Ok(()) };
    fs::rename(path(newest), path(newest + packs))?;
    for pack in 0..packs {
        fs::File::create(path(newest + pack))?.set_len(PACK_BYTES)?;
        let firsts = (0..PLACEHOLDER_EPOCHS).step_by(SPAN_EPOCHS as usize);
        let firsts = firsts.map(|offset| 2 + pack * PLACEHOLDER_EPOCHS + offset);
        let spans = firsts.flat_map(|first| [first, first + SPAN_EPOCHS - 1, 0, PACK_BYTES]);
        let mut bytes = b"MXspan\0\x01".to_vec();
        bytes.extend([PACK_BYTES].into_iter().chain(spans).flat_map(u64::to_le_bytes));
        bytes.extend(matrixai_protocol::sha256(&[&bytes]));
        fs::write(path(newest + pack).with_extension("spans"), bytes)?;
    }
    Ok(())
}

fn options() -> Result<Options, Box<dyn Error>> {
    let mut options =
        Options { commands: 200_000, batch: 1, entry: 64, accounts: 1_000, epochs: 0 };
    let mut args = std::env::args().skip(1);
    while let Some(name) = args.next() {
        let value = args.next().ok_or_else(|| format!("{name} needs a value"))?;
        match name.as_str() {
            "--commands" => options.commands = value.parse()?,
            "--batch" => options.batch = value.parse()?,
            "--entry" => options.entry = value.parse()?,
            "--epochs" => options.epochs = value.parse()?,
            "--accounts" => options.accounts = value.parse()?,
            _ => return Err(format!("unknown option {name}").into()),
        }
    }
    Ok(options)
}

/// Generates log entries and appends them to an archive.
struct Writer {
    archive: Archive,
    index: u64,
    epoch: u64,
    log_bytes: u64,
    seal_s: f64,
}

impl Writer {
    fn new(directory: &Path, cluster: [u8; 32]) -> Result<Self, Box<dyn Error>> {
        let archive = Archive::open(Arc::new(OsFiles), directory, cluster)?;
        Ok(Self { archive, index: 0, epoch: 1, log_bytes: 0, seal_s: 0.0 })
    }

    fn commit(&mut self, envelopes: Vec<Vec<u8>>) -> Result<(), Box<dyn Error>> {
        self.index += 1;
        let now_ms = START_MS + self.index;
        let data = LogEntry { now_ms, rules_version: matrixai_state::rules::NEWEST, envelopes }
            .encode_to_vec();
        self.log_bytes += data.len() as u64;
        if self.index.is_multiple_of(SEGMENT_ENTRIES) {
            self.archive.record_closing(self.epoch, self.index);
            self.epoch += 1;
        }
        let started = Instant::now();
        self.archive.append(&ArchiveEntry { index: self.index, term: 1, data })?;
        self.seal_s += started.elapsed().as_secs_f64();
        Ok(())
    }

    /// Seals the open archive file by appending an empty entry, as a leader would.
    fn close(&mut self) -> Result<(), Box<dyn Error>> {
        self.index += 1;
        self.archive.record_closing(self.epoch, self.index);
        self.epoch += 1;
        self.archive.append(&ArchiveEntry { index: self.index, term: 1, data: Vec::new() })?;
        Ok(())
    }
}

fn signer(number: u32) -> Result<Signer, Box<dyn Error>> {
    let mut seed = [1; 32];
    seed[..4].copy_from_slice(&number.to_le_bytes());
    Ok(Signer::from_seed(seed)?)
}

fn genesis() -> Result<Vec<u8>, Box<dyn Error>> {
    let node = v1::GenesisNode {
        id: 1,
        key: signer(u32::MAX)?.public_key().to_vec(),
        grpc: "127.0.0.1:7600".to_owned(),
        web: "127.0.0.1:7601".to_owned(),
    };
    let genesis = v1::Genesis {
        format: 1,
        network: "bench".to_owned(),
        test_network: true,
        nodes: vec![node],
        faucet_daily: "1000000000".to_owned(),
        faucet_total: "1000000000000000".to_owned(),
        beat_ms: 1_000,
        r0: vec![7; 32],
        machine_timeout_ms: 3_000,
        epoch_beats: 8,
        created_ms: START_MS,
        ..v1::Genesis::default()
    };
    Ok(genesis.encode_to_vec())
}

fn opening(signer: &Signer, cluster: [u8; 32]) -> Vec<u8> {
    let draw = v1::FaucetDraw { amount: "1000000000".to_owned() };
    let kinds = vec![Kind::CreateAccount(v1::CreateAccount::default()), Kind::FaucetDraw(draw)];
    seal(signer, cluster, u64::MAX, kinds)
}

/// Builds a signed envelope with `count` transfers, where `made` is the sequence number of the
/// first transfer.
fn transfers(signers: &[Signer], cluster: [u8; 32], made: u64, count: u64) -> Vec<u8> {
    let number = usize::try_from(made / count.max(1)).unwrap_or(0);
    let from = &signers[number % signers.len()];
    let to = AccountId::of_key(&cluster, &signers[(number * 7 + 1) % signers.len()].public_key())
        .0
        .to_vec();
    let transfer = |memo: usize| {
        Kind::Transfer(v1::Transfer {
            to: to.clone(),
            amount: "1".to_owned(),
            memo: "m".repeat(memo),
            open: false,
        })
    };
    let one = seal(from, cluster, made, vec![transfer(1)]).len();
    let memo = 1 + UNARY_BYTES.saturating_sub(one);
    seal(
        from,
        cluster,
        made,
        (0..count).map(|_| transfer(if count == 1 { memo } else { 1 })).collect(),
    )
}

fn seal(signer: &Signer, cluster: [u8; 32], number: u64, kinds: Vec<Kind>) -> Vec<u8> {
    let commands = kinds.into_iter().map(|kind| v1::Command { kind: Some(kind) }).collect();
    let payload = v1::Batch { commands, linked: false, project: String::new() }.encode_to_vec();
    let mut id = [0; 16];
    id[..8].copy_from_slice(&number.to_le_bytes());
    signer.seal(cluster, COMMANDS, id, START_MS + 500_000, payload).encode_to_vec()
}

/// Returns the compression ratio of the first MiB of the first archive file under deflate at its
/// default level.
fn deflated(shelf: &SealedFiles) -> Result<f64, Box<dyn Error>> {
    let Some((first, _)) = shelf.oldest_and_newest() else { return Ok(1.0) };
    let Some(piece) = shelf.bytes(&first).next() else { return Ok(1.0) };
    let piece = piece?;
    let mut encoder = DeflateEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(&piece)?;
    Ok(encoder.finish()?.len() as f64 / piece.len() as f64)
}
