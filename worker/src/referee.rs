//! The referee's child process (`matrixai_proto::referee`), which coordinators and auditors start.
//!
//! The module belongs to this crate because it computes with the code of a worker.

mod replay;

use matrixai_kernels::Unthrottled;
use matrixai_model::WeightFile;
use matrixai_platform::{
    cpu::lower_thread_priority,
    fs::path_from_bytes,
    process::{limit_self, own_program},
};
use matrixai_proto::{
    referee::{FINDING_TEXT_BYTES_MAX, HOST_FAILURE_STATUS, Provenance, RefereeMessage},
    v1::{self, DisputeFinding, dispute_case::Claim},
};
use matrixai_protocol::{Hash, sha256};
use matrixai_referee::{Computer, TextRules, judge};
use prost::Message as _;
use std::{
    io::{self, Write as _},
    process::ExitCode,
};

/// The memory that a referee may allocate for a game, in bytes. Mapped evidence does not count.
const GAME_BYTES_MAX: u64 = 4 << 30;
/// The same for replaying a WASI task, which may have 4 GiB of memory and as much in files.
const TASK_BYTES_MAX: u64 = 16 << 30;
/// The most threads on which a referee computes.
const THREADS_MAX: u32 = 4;
/// The niceness of the process, with which it uses only time that the ledger leaves.
const NICE: i32 = 19;

/// Judges the dispute that the parent sends, and returns the exit status of the process.
pub(crate) fn serve() -> ExitCode {
    let served = find().and_then(|mut finding| {
        finding.text = crate::text::truncate(&finding.text, FINDING_TEXT_BYTES_MAX)
            .replace(char::is_control, " ");
        send(&RefereeMessage::Finding(finding))
    });
    served.map_or(ExitCode::from(HOST_FAILURE_STATUS), |()| ExitCode::SUCCESS)
}

fn find() -> io::Result<DisputeFinding> {
    let dispute = v1::Dispute::decode(receive()?.as_slice())?;
    let case = dispute.case.unwrap_or_default();
    lower_thread_priority(NICE)?;
    if let Some(Claim::Task(claim)) = &case.claim {
        limit_self(TASK_BYTES_MAX, None)?;
        return replay::judge(&case.job, claim, &mut artifact);
    }
    limit_self(GAME_BYTES_MAX, None)?;
    let mut rounds = Vec::new();
    for round in &dispute.rounds {
        let mut evidence = [None, None];
        for (side, hash) in [&round.defender, &round.challenger].into_iter().enumerate() {
            if !hash.is_empty() {
                let Some(file) = artifact(Provenance::Party, hash)? else {
                    return Ok(DisputeFinding::undecided(
                        "The evidence of an earlier round is no longer stored.",
                    ));
                };
                evidence[side] = Some(file);
            }
        }
        rounds.push(evidence);
    }
    let threads = crate::hardware::cores().min(THREADS_MAX) as usize;
    let mut machine = Computer::new(threads, TextRules::Process(own_program()));
    judge(&case, &rounds, &mut machine, &mut Unthrottled).map_err(io::Error::other)
}

/// Asks the parent for an artifact, and verifies it so that a damaged disk convicts nobody.
fn artifact(provenance: Provenance, hash: &[u8]) -> io::Result<Option<WeightFile>> {
    let Ok(hash) = Hash::try_from(hash) else { return Ok(None) };
    send(&RefereeMessage::Needs(provenance, hash))?;
    let path = receive()?;
    if path.is_empty() {
        return Ok(None);
    }
    let file = WeightFile::map(&path_from_bytes(path)?)?;
    if sha256(&[file.bytes()]) == hash {
        Ok(Some(file))
    } else {
        Err(io::ErrorKind::InvalidData.into())
    }
}

fn send(message: &RefereeMessage) -> io::Result<()> {
    writeln!(io::stdout(), "{message}")
}

fn receive() -> io::Result<Vec<u8>> {
    let line = io::stdin().lines().next().ok_or(io::ErrorKind::UnexpectedEof)??;
    hex::decode(line).map_err(io::Error::other)
}
