//! Decodes a log entry, independently of the state machine, into its commands with their signers
//! and outcomes.

use matrixai_proto::{
    decode_strict,
    v1::{Batch, Envelope, LogEntry, command::Kind},
};
use matrixai_state::{Applied, Outcome, ids::Key};

/// One command of a log entry, with its outcome.
#[derive(Debug, Clone)]
pub struct LoggedCommand {
    /// The key that signed the command.
    pub key: Key,
    /// The decoded command.
    pub kind: Kind,
    /// Whether the command succeeded.
    pub done: bool,
    /// The ID of the object that the command created, if any.
    pub created: Option<[u8; 20]>,
    /// The name of the command's outcome in the wire protocol.
    pub outcome: &'static str,
    /// The index of the entry that decided the command, which is an earlier entry for a duplicate
    /// envelope.
    pub index: u64,
    /// The position of the command's envelope within the log entry.
    pub envelope: usize,
}

/// Returns an entry's decodable commands, and the outcome names of the envelopes that cannot be
/// decoded.
pub fn read(data: &[u8], applied: &Applied) -> (Vec<LoggedCommand>, Vec<&'static str>) {
    let mut decoded = Vec::new();
    let mut unread = Vec::new();
    let Ok(entry) = decode_strict::<LogEntry>(data) else { return (decoded, unread) };
    for (at, (bytes, result)) in entry.envelopes.iter().zip(&applied.results).enumerate() {
        let envelope = decode_strict::<Envelope>(bytes).ok();
        let batch = envelope.and_then(|envelope| decode_strict::<Batch>(&envelope.payload).ok());
        let commands = batch.map(|batch| batch.commands).unwrap_or_default();
        if commands.len() != result.outcomes.len()
            || commands.iter().any(|command| command.kind.is_none())
        {
            unread.extend(result.outcomes.iter().map(outcome_name));
            continue;
        }
        for (command, outcome) in commands.into_iter().zip(result.outcomes.iter()) {
            let Some(kind) = command.kind else { continue };
            let done = matches!(outcome, Outcome::Done { .. });
            let created = if let Outcome::Done { id } = outcome { *id } else { None };
            let outcome = outcome_name(outcome);
            decoded.push(LoggedCommand {
                key: result.key,
                kind,
                done,
                created,
                outcome,
                index: result.index,
                envelope: at,
            });
        }
    }
    (decoded, unread)
}

/// Returns an outcome's name as it appears on the wire.
pub fn outcome_name(outcome: &Outcome) -> &'static str {
    match outcome {
        Outcome::Done { .. } => "done",
        Outcome::Refused(refusal) => refusal.name(),
    }
}
