//! Strict, versioned and pure decoding of log entries into commands. Every replica and every audit
//! uses this same code, so whatever it refuses is refused everywhere.
//!
//! A command with invalid fields is refused individually, and the other commands of its batch
//! proceed. An envelope whose payload cannot be decoded is refused as a whole.

mod access;
mod arrays;
mod beacon;
pub(crate) mod blocks;
mod catalog;
mod disputes;
mod encryption;
mod orders;
mod pools;
mod records;
mod reserve;
mod steps;
mod storage;
pub(crate) mod typed;
mod values;
mod verification;

pub use typed::command;

use crate::{
    canonical::{Fields, NotCanonical, Value},
    command::{
        Command,
        market::{AmendOffer, AmendOrder, CancelOrder},
    },
    ids::{AccountId, CommandId, Hash, HoldId, JobId, Key},
    market::{
        buyer,
        query::{Query, preference::Preference},
    },
    money::Money,
    outcome::{Detail, Refusal},
    registry::RowPosition,
    rules,
};
use matrixai_proto::{
    StrictError,
    convert::{self, BadMessage},
    decode_strict,
    envelope::{COMMAND_BYTES_MAX, COMMANDS, PAYLOAD_BYTES_MAX},
    v1,
};
use matrixai_protocol::{access::is_label, drilling::WorkloadError};
use values::money;

/// The maximum number of commands in one envelope (a signed batch of commands).
pub const COMMANDS_MAX: usize = 8_192;
/// The maximum number of envelopes per log entry. An entry of 1 MiB cannot hold this many
/// well-formed envelopes.
pub const ENVELOPES_MAX: usize = 8_192;

/// The field number of a transfer in `Command`. Transfers are the only commands that are decoded
/// without copying.
const TRANSFER: u32 = 3;
/// The field numbers of the two phases of a held transfer, which are also decoded without prost.
const HOLD_FUNDS: u32 = 40;
const POST_HOLD: u32 = 41;

/// A decoded log entry: the leader's timestamp and the encoded envelopes.
pub(crate) struct Entry<'a> {
    pub(crate) now_ms: u64,
    pub(crate) envelopes: Vec<&'a [u8]>,
}

/// A well-formed envelope without its decoded commands. Its signature was verified at ingress.
pub(crate) struct DecodedEnvelope<'a> {
    pub(crate) cluster_id: Hash,
    pub(crate) key: Key,
    pub(crate) command_id: CommandId,
    pub(crate) expires_ms: u64,
    pub(crate) payload: &'a [u8],
    /// Whether the envelope is atomic: either all of its commands are applied or none.
    pub(crate) linked: bool,
    /// The project to which the commands are attributed, or an empty string.
    pub(crate) project: &'a str,
}

/// A decoded command. The most frequent kinds have their own variants, which avoid allocation.
pub(crate) enum DecodedCommand<'a> {
    /// A transfer, which is by far the most frequent command.
    Transfer {
        to: AccountId,
        /// The position of the receiver's row, once it has been looked up.
        place: Option<RowPosition>,
        amount: Money,
        memo: &'a str,
        /// The memo's offset in the buffer that holds all memos decoded with it.
        memo_at: u32,
        open: bool,
    },
    /// A command that reserves money for another account.
    Hold {
        to: AccountId,
        /// The position of the receiver's row, once it has been looked up.
        place: Option<RowPosition>,
        amount: Money,
        duration_s: u64,
        memo: &'a str,
    },
    /// A command that collects all or part of the money that was reserved for the signer.
    Post { hold: HoldId, amount: Option<Money> },
    /// A command that amends a waiting order.
    AmendOrder(AmendOrder),
    /// A command that cancels a waiting order.
    CancelOrder(CancelOrder),
    /// A command that amends an offer.
    AmendOffer(AmendOffer),
    /// Any other command.
    Other(Box<Command>),
    /// The command is invalid, for this reason.
    Refused(Refusal),
}

/// A malformed envelope, with the key and command id to which the refusal is reported.
pub(crate) struct MalformedEnvelope {
    pub(crate) key: Key,
    pub(crate) command_id: CommandId,
    pub(crate) refusal: Refusal,
}

/// Returns the rules version that a log entry declares, or `None` if the bytes do not start like an
/// entry.
pub(crate) fn rules_version(bytes: &[u8]) -> Option<u32> {
    let mut fields = Fields(bytes);
    fields.uint(1).and_then(|_| fields.uint(2)).ok().and_then(|version| version.try_into().ok())
}

/// Decodes a log entry. Returns `None` if the bytes are not an entry or declare a rules version
/// that is not in effect; all replicas then skip it in the same way.
pub(crate) fn entry(bytes: &[u8], in_effect: u32) -> Option<Entry<'_>> {
    let read = || {
        let mut fields = Fields(bytes);
        let (now_ms, rules_version) = (fields.uint(1)?, fields.uint(2)?);
        let mut envelopes = Vec::new();
        while let Some(envelope) = fields.element(3)? {
            envelopes.push(envelope);
        }
        fields.end()?;
        Ok::<_, NotCanonical>((rules_version, Entry { now_ms, envelopes }))
    };
    let (rules_version, entry) = read().ok()?;
    let known = (u64::from(rules::FIRST)..=u64::from(in_effect)).contains(&rules_version)
        && entry.envelopes.len() <= ENVELOPES_MAX;
    known.then_some(entry)
}

/// Decodes an envelope and appends its commands, of which there is at least one, to `commands`.
/// Appends nothing if the envelope is malformed.
pub(crate) fn envelope<'a>(
    bytes: &'a [u8],
    commands: &mut Vec<DecodedCommand<'a>>,
) -> Result<DecodedEnvelope<'a>, Box<MalformedEnvelope>> {
    let unreadable = |key, command_id, detail| {
        Box::new(MalformedEnvelope { key, command_id, refusal: Refusal::Malformed(detail) })
    };
    let wire = RawEnvelope::read(bytes)
        .map_err(|error| unreadable([0; 32], [0; 16], Detail::new(StrictError::from(error))))?;
    let (Ok(key), Ok(command_id)) = (Key::try_from(wire.key), wire.command_id.try_into()) else {
        return Err(unreadable(
            [0; 32],
            [0; 16],
            Detail::new("key must be 32 bytes and command_id 16"),
        ));
    };
    let unreadable = |detail| unreadable(key, command_id, detail);
    let cluster_id = wire
        .cluster_id
        .try_into()
        .map_err(|_| unreadable(Detail::new("cluster_id must be 32 bytes")))?;
    if wire.method != COMMANDS {
        return Err(unreadable(Detail::new("the method must be \"commands\"")));
    }
    if wire.payload.len() > PAYLOAD_BYTES_MAX {
        return Err(unreadable(Detail::new(format_args!(
            "the payload is larger than {PAYLOAD_BYTES_MAX} bytes"
        ))));
    }
    let before = commands.len();
    let read = batch(wire.payload, commands).and_then(|(count, linked, project)| match count {
        1..=COMMANDS_MAX => Ok((linked, project)),
        _ => Err(Detail::new(format_args!("a batch must have 1 to {COMMANDS_MAX} commands"))),
    });
    match read {
        Ok((linked, project)) => Ok(DecodedEnvelope {
            cluster_id,
            key,
            command_id,
            expires_ms: wire.expires_ms,
            payload: wire.payload,
            linked,
            project,
        }),
        Err(detail) => {
            commands.truncate(before);
            Err(unreadable(detail))
        }
    }
}

/// Returns the number of commands in a payload if it is well formed and contains only transfers.
/// This zero-copy check is all that ingress validation needs for most envelopes. `None` does not
/// mean that the payload is invalid.
pub fn count_transfers(payload: &[u8]) -> Option<usize> {
    let (mut fields, mut count) = (Fields(payload), 0usize);
    while let Some(bytes) = fields.element(1).ok()? {
        if !matches!(Fields(bytes).field(), Ok(Some((TRANSFER, Value::Bytes(_))))) {
            return None;
        }
        // Use the same decoder as `apply`, so that the two cannot disagree.
        read_any(bytes).ok()?;
        count = count.saturating_add(1);
    }
    fields.end().ok()?;
    Some(count)
}

/// An envelope's fields, borrowed from its encoded bytes.
struct RawEnvelope<'a> {
    cluster_id: &'a [u8],
    key: &'a [u8],
    method: &'a str,
    command_id: &'a [u8],
    expires_ms: u64,
    payload: &'a [u8],
}

impl<'a> RawEnvelope<'a> {
    fn read(bytes: &'a [u8]) -> Result<Self, NotCanonical> {
        let mut fields = Fields(bytes);
        let wire = Self {
            cluster_id: fields.bytes(1)?,
            key: fields.bytes(2)?,
            method: fields.text(3)?,
            command_id: fields.bytes(4)?,
            expires_ms: fields.uint(5)?,
            payload: fields.bytes(6)?,
        };
        let _signature = fields.bytes(7)?;
        fields.end()?;
        Ok(wire)
    }
}

/// Decodes a batch's commands. Returns their number, whether they are linked, and their project.
fn batch<'a>(
    payload: &'a [u8],
    commands: &mut Vec<DecodedCommand<'a>>,
) -> Result<(usize, bool, &'a str), Detail> {
    let (mut fields, mut count) = (Fields(payload), 0usize);
    let refused = |error| Detail::new(StrictError::from(error));
    while let Some(bytes) = fields.element(1).map_err(refused)? {
        count = count.saturating_add(1);
        // An oversized batch is refused anyway, so do not store the excess commands.
        if count <= COMMANDS_MAX {
            commands.push(read(bytes)?);
        }
    }
    let linked = fields.uint(2).map_err(refused)?;
    let project = fields.text(3).map_err(refused)?;
    fields.end().map_err(refused)?;
    if linked > 1 {
        return Err(refused(NotCanonical));
    }
    if !project.is_empty() && !is_label(project) {
        return Err(Detail::new("a project's name has at most 64 bytes and no control characters"));
    }
    Ok((count, linked == 1, project))
}

/// Decodes one command. Non-canonical bytes make the whole envelope malformed, whereas invalid
/// fields refuse only this command.
fn read(bytes: &[u8]) -> Result<DecodedCommand<'_>, Detail> {
    let read = read_any(bytes)?;
    // A record can be larger than the command that created its job.
    let is_recall =
        || matches!(&read, DecodedCommand::Other(of) if matches!(**of, Command::Recall(_)));
    let is_too_long = bytes.len() > COMMAND_BYTES_MAX && !is_recall();
    Ok(if is_too_long { DecodedCommand::Refused(too_long()) } else { read })
}

fn read_any(bytes: &[u8]) -> Result<DecodedCommand<'_>, Detail> {
    let mut fields = Fields(bytes);
    match fields.field() {
        Ok(Some((TRANSFER, Value::Bytes(body)))) if fields.end().is_ok() => {
            let transfer = || {
                let mut fields = Fields(body);
                let (to, amount, memo) = (fields.bytes(1)?, fields.text(2)?, fields.text(3)?);
                let open = fields.uint(4)?;
                fields.end()?;
                if open <= 1 { Ok((to, amount, memo, open == 1)) } else { Err(NotCanonical) }
            };
            let (to, amount, memo, open) =
                transfer().map_err(|error: NotCanonical| Detail::new(StrictError::from(error)))?;
            let typed = || Ok((AccountId(array("to", to)?), money("amount", amount)?));
            Ok(typed().map_or_else(DecodedCommand::Refused, |(to, amount)| {
                DecodedCommand::Transfer { to, place: None, amount, memo, memo_at: 0, open }
            }))
        }
        Ok(Some((HOLD_FUNDS, Value::Bytes(body)))) if fields.end().is_ok() => {
            let hold = || {
                let mut fields = Fields(body);
                let read = (fields.bytes(1)?, fields.text(2)?, fields.uint(3)?, fields.text(4)?);
                fields.end().map(|()| read)
            };
            let (to, amount, duration_s, memo) =
                hold().map_err(|error: NotCanonical| Detail::new(StrictError::from(error)))?;
            let typed = || Ok((AccountId(array("to", to)?), money("amount", amount)?));
            Ok(typed().map_or_else(DecodedCommand::Refused, |(to, amount)| DecodedCommand::Hold {
                to,
                place: None,
                amount,
                duration_s,
                memo,
            }))
        }
        Ok(Some((POST_HOLD, Value::Bytes(body)))) if fields.end().is_ok() => {
            let post = || {
                let mut fields = Fields(body);
                let read = (fields.bytes(1)?, fields.text(2)?);
                fields.end().map(|()| read)
            };
            let (hold, amount) =
                post().map_err(|error: NotCanonical| Detail::new(StrictError::from(error)))?;
            Ok(post_hold(hold, amount).map_or_else(DecodedCommand::Refused, |(hold, amount)| {
                DecodedCommand::Post { hold, amount }
            }))
        }
        Ok(Some((number, Value::Bytes(body)))) if fields.end().is_ok() => {
            orders::decode_in_place(number, body).map_or_else(|| decode_with_prost(bytes), Ok)
        }
        _ => decode_with_prost(bytes),
    }
}

/// Decodes any command, using prost.
fn decode_with_prost(bytes: &[u8]) -> Result<DecodedCommand<'_>, Detail> {
    let wire: v1::Command = decode_strict(bytes).map_err(Detail::new)?;
    Ok(other(command(wire)))
}

fn other<'a>(command: Result<Command, Refusal>) -> DecodedCommand<'a> {
    command.map_or_else(DecodedCommand::Refused, |command| DecodedCommand::Other(Box::new(command)))
}

fn post_hold(hold: &[u8], amount: &str) -> Result<(HoldId, Option<Money>), Refusal> {
    let hold = HoldId(array("hold", hold)?);
    let amount = if amount.is_empty() { None } else { Some(money("amount", amount)?) };
    Ok((hold, amount))
}

/// Parses a query that buyers must satisfy.
fn buyers(text: &str) -> Result<Query, Refusal> {
    let query = Query::parse(text).map_err(|error| Refusal::BadQuery(Detail::new(error)))?;
    buyer::check(&query).map_err(Refusal::BadQuery)?;
    Ok(query)
}

/// Parses an expression that ranks machines. An empty string gives `None`.
fn preference(text: &str) -> Result<Option<Preference>, Refusal> {
    let read =
        |text| Preference::parse(text).map_err(|error| Refusal::BadQuery(Detail::new(error)));
    if text.is_empty() { Ok(None) } else { read(text).map(Some) }
}

fn job(bytes: &[u8]) -> Result<JobId, Refusal> {
    array("job", bytes).map(JobId)
}

fn array<const N: usize>(name: &'static str, bytes: &[u8]) -> Result<[u8; N], Refusal> {
    convert::bytes(name, bytes).map_err(Refusal::from)
}

impl From<BadMessage> for Refusal {
    fn from(error: BadMessage) -> Self {
        match error {
            BadMessage::Workload(WorkloadError::Kernel) => Self::UnknownKernel,
            BadMessage::Workload(_) | BadMessage::Array(_) | BadMessage::Work => {
                Self::BadArray(Detail::new(error))
            }
            BadMessage::Length { .. }
            | BadMessage::Twice
            | BadMessage::Unknown(_)
            | BadMessage::TwoModels => malformed(error),
        }
    }
}

fn too_long() -> Refusal {
    malformed(format_args!("a command has at most {COMMAND_BYTES_MAX} bytes"))
}

fn malformed(what: impl std::fmt::Display) -> Refusal {
    Refusal::Malformed(Detail::new(what))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use matrixai_proto::v1::command::Kind;
    use proptest::prelude::*;
    use prost::Message;

    proptest! {
        /// The hand-written decoders accept exactly what a round trip through prost accepts, and
        /// give the same commands.
        #[test]
        fn frequent_commands_are_read_as_prost_reads_them(
            kind in 0u8..8,
            id in prop_oneof![4 => Just(vec![7; 20]), 1 => prop::collection::vec(any::<u8>(), 0..22)],
            amount in "[0-9]{0,3}",
            number in 0u64..3,
            memo in "[a-z☂]{0,3}",
            changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>(), 0u8..3), 0..3),
        ) {
            let kind = match kind {
                0 => Kind::Transfer(v1::Transfer { to: id, amount, memo, open: number == 1 }),
                1 => Kind::HoldFunds(v1::HoldFunds { to: id, amount, duration_s: number, memo }),
                2 => Kind::PostHold(v1::PostHold { hold: id, amount }),
                3 => {
                    let (machines, immediate) = (number as u32, number == 2);
                    let (price_limit, total_limit) = (amount.clone(), amount);
                    let order = v1::PlaceOrder { machines, price_limit, total_limit, immediate, ..v1::PlaceOrder::default() };
                    let order = v1::PlaceOrder { start_deadline_s: number, away_s: number, interruptible: number == 1, ..order };
                    Kind::PlaceOrder(v1::PlaceOrder { expires_ms: number, offer: id, query: memo.clone(), prefer: memo, ..order })
                }
                4 => {
                    let (price_limit, total_limit) = (amount, memo);
                    let machines = number as u32;
                    Kind::AmendOrder(v1::AmendOrder { order: id, machines, price_limit, total_limit, expires_ms: number })
                }
                5 => Kind::CancelOrder(v1::CancelOrder { order: id }),
                6 => Kind::AgreementStarted(v1::AgreementStarted { agreement: id }),
                _ => Kind::AmendOffer(v1::AmendOffer { offer: id, price_per_hour: amount, expires_ms: number, reserve_price: memo }),
            };
            let mut bytes = v1::Command { kind: Some(kind) }.encode_to_vec();
            for (at, byte, change) in changes {
                let at = at.index(bytes.len().max(1)).min(bytes.len());
                match change {
                    0 => bytes.insert(at, byte),
                    1 if at < bytes.len() => { bytes.remove(at); }
                    _ => if let Some(old) = bytes.get_mut(at) { *old = byte },
                }
            }
            let wire = decode_strict::<v1::Command>(&bytes);
            let mut payload = Vec::new();
            prost::encoding::bytes::encode(1, &bytes, &mut payload);
            let transfer = wire.as_ref().is_ok_and(|wire| matches!(wire.kind, Some(Kind::Transfer(_))));
            prop_assert_eq!(count_transfers(&payload.repeat(3)), transfer.then_some(3));
            let read = read(&bytes);
            prop_assert_eq!(read.is_ok(), wire.is_ok());
            if let (Ok(read), Ok(wire)) = (read, wire) {
                match (read, command(wire)) {
                    (DecodedCommand::Refused(read), Err(refusal)) => prop_assert_eq!(read, refusal),
                    (DecodedCommand::Other(read), Ok(wire)) => prop_assert_eq!(*read, wire),
                    (DecodedCommand::Transfer { to, amount, memo, open, .. }, Ok(Command::Transfer(wire))) => {
                        prop_assert_eq!((to, amount, memo, open), (wire.to, wire.amount, wire.memo.as_str(), wire.open));
                    }
                    (DecodedCommand::Hold { to, amount, duration_s, memo, .. }, Ok(Command::HoldFunds(wire))) => {
                        let read = (to, amount, duration_s, memo);
                        prop_assert_eq!(read, (wire.to, wire.amount, wire.duration_s, wire.memo.as_str()));
                    }
                    (DecodedCommand::Post { hold, amount }, Ok(Command::PostHold(wire))) => {
                        prop_assert_eq!((hold, amount), (wire.hold, wire.amount));
                    }
                    (DecodedCommand::AmendOrder(read), Ok(Command::AmendOrder(wire))) => prop_assert_eq!(read, wire),
                    (DecodedCommand::CancelOrder(read), Ok(Command::CancelOrder(wire))) => prop_assert_eq!(read, wire),
                    (DecodedCommand::AmendOffer(read), Ok(Command::AmendOffer(wire))) => prop_assert_eq!(read, wire),
                    (_, wire) => prop_assert!(false, "{wire:?} is read as something else"),
                }
            }
        }
    }
}
