//! Decodes, admits, applies and deduplicates the envelopes of a log entry.
//!
//! The refusals of an envelope have a fixed precedence: malformed, wrong cluster, expired, expiring
//! too far ahead, unknown signer, revoked, expired or removed key, reused id, window full, too many linked, rate
//! limited. Linked commands (`envelopes/linked.rs`) are applied atomically.
//!
//! Envelopes are decoded in groups before they are applied, and the rows that they need are
//! prefetched in tight loops. With a million accounts each such row is a cache miss, and these
//! loops let many misses overlap. The positions found in this way stay valid, because keys and
//! accounts never move.

pub(crate) mod linked;

use crate::{
    access::{lookups::KeyStatus, permissions},
    arrays,
    command::{Command, PostHold},
    context::Context,
    decode::{self, DecodedCommand, DecodedEnvelope, MalformedEnvelope},
    effect::{EnvelopeResult, Memo},
    ledger::{
        self,
        two_phase::{self, NewHold},
    },
    limits, market,
    outcome::{Outcome, Refusal},
    registry::RowPosition,
    rows::accounts::KeyOwner,
    scheduling,
    state::State,
    windows::{self, EnvelopeRecord, StoredOutcomes, WINDOW_ENVELOPES_MAX},
};
use matrixai_proto::envelope::EXPIRY_AHEAD_MS_MAX;
use std::{hint::black_box, sync::Arc, vec::Drain};

/// The number of commands that are decoded ahead, rounded up to whole envelopes. It is small enough
/// for their rows to still be cached when they are applied.
const READ_AHEAD: usize = 48;

/// The typical number of entry bytes per movement: half the size of a transfer that has a memo or
/// its own envelope.
const BYTES_PER_MOVEMENT: usize = 128;

/// A decoded envelope (a signed batch of commands), with the results of the lookups that were made
/// for it in advance.
struct Prepared<'a> {
    bytes: &'a [u8],
    opened: DecodedEnvelope<'a>,
    /// The number of decoded commands that belong to this envelope.
    commands: usize,
    /// Whether the first command is one that an unregistered key may sign: opening or recovering an
    /// account.
    allows_unknown_signer: bool,
    signer_hash: u64,
    signer: Option<RowPosition>,
}

/// Applies envelopes in order.
pub(crate) fn apply_all(
    state: &mut State,
    ctx: &mut Context,
    envelopes: &[&[u8]],
) -> Vec<EnvelopeResult> {
    let mut results = Vec::with_capacity(envelopes.len());
    let (mut group, mut commands) =
        (Vec::with_capacity(READ_AHEAD), Vec::with_capacity(READ_AHEAD));
    let (mut hashes, mut outcomes, mut text) = (Vec::new(), Vec::new(), String::new());
    // Reserve two movements for each possible transfer, so that the vector is not reallocated as it
    // grows.
    let bytes = envelopes.iter().fold(0usize, |sum, bytes| sum.saturating_add(bytes.len()));
    ctx.movements.reserve(bytes / BYTES_PER_MOVEMENT);
    let mut left = envelopes.iter();
    while !left.as_slice().is_empty() {
        while commands.len() < READ_AHEAD && group.len() < READ_AHEAD {
            let Some(bytes) = left.next() else { break };
            group.push(read(bytes, &mut commands));
        }
        prefetch(state, &mut group, &mut commands, &mut hashes);
        let memos = share_memos(&mut commands, &mut text);
        let mut commands = commands.drain(..);
        for read in group.drain(..) {
            results.push(match read {
                Ok(prepared) => {
                    apply_one(state, ctx, &prepared, &mut commands, &memos, &mut outcomes)
                }
                Err(unreadable) => {
                    let MalformedEnvelope { key, command_id, refusal } = *unreadable;
                    EnvelopeResult {
                        key,
                        command_id,
                        index: ctx.index,
                        outcomes: Arc::from([refusal.into()]),
                    }
                }
            });
        }
    }
    results
}

fn read<'a>(
    bytes: &'a [u8],
    commands: &mut Vec<DecodedCommand<'a>>,
) -> Result<Prepared<'a>, Box<MalformedEnvelope>> {
    let first = commands.len();
    let opened = decode::envelope(bytes, commands)?;
    let own = commands.get(first..).unwrap_or_default();
    let needs_no_account = |command: &Command| {
        matches!(command, Command::CreateAccount(_) | Command::RecoverAccount(_))
    };
    let allows_unknown_signer =
        matches!(own.first(), Some(DecodedCommand::Other(command)) if needs_no_account(command));
    let commands = own.len();
    Ok(Prepared { bytes, opened, commands, allows_unknown_signer, signer_hash: 0, signer: None })
}

/// Prefetches the rows of the signers, their accounts and the receivers, one step at a time for the
/// whole group. The cache misses within each loop overlap, and the next loop finds the data in the
/// cache.
fn prefetch(
    state: &State,
    group: &mut [Result<Prepared<'_>, Box<MalformedEnvelope>>],
    commands: &mut [DecodedCommand<'_>],
    hashes: &mut Vec<u64>,
) {
    let (keys, accounts, windows) = (state.accounts.keys(), state.accounts.rows(), &state.windows);
    let held_transfers = state.ledger.held_transfers();
    let mut seen = 0u64;
    hashes.clear();
    for prepared in group.iter_mut().flatten() {
        prepared.signer_hash = keys.hash(&prepared.opened.key);
        hashes.push(prepared.signer_hash);
    }
    keys.prefetch(hashes);
    hashes.clear();
    hashes.extend(commands.iter().filter_map(|command| {
        let DecodedCommand::Post { hold, .. } = command else { return None };
        Some(held_transfers.hash(hold))
    }));
    held_transfers.prefetch(hashes);
    hashes.clear();
    hashes.extend(commands.iter().filter_map(|command| {
        let (DecodedCommand::Transfer { to, .. } | DecodedCommand::Hold { to, .. }) = command
        else {
            return None;
        };
        Some(accounts.hash(to))
    }));
    accounts.prefetch(hashes);
    for prepared in group.iter_mut().flatten() {
        prepared.signer = keys.find_hashed(prepared.signer_hash, &prepared.opened.key);
    }
    accounts.prefetch_at(group.iter().flatten().filter_map(|prepared| {
        match keys.at(prepared.signer?)? {
            KeyOwner::Account(_, place) => Some(*place),
            KeyOwner::Machine(_)
            | KeyOwner::Node(_)
            | KeyOwner::Retired(_)
            | KeyOwner::Delegate(..) => None,
        }
    }));
    let receivers = commands.iter_mut().filter_map(|command| {
        let (DecodedCommand::Transfer { to, place, .. } | DecodedCommand::Hold { to, place, .. }) =
            command
        else {
            return None;
        };
        Some((to, place))
    });
    for ((to, place), hash) in receivers.zip(hashes.iter()) {
        *place = accounts.find_hashed(*hash, to);
    }
    hashes.clear();
    for prepared in group.iter().flatten() {
        let Some(signer) = prepared.signer else { continue };
        hashes.push(windows.hash(signer, &prepared.opened.command_id));
        seen ^= u64::from(windows.count(signer));
    }
    windows.prefetch(hashes);
    let mut left = commands.iter();
    let mut reports = Vec::new();
    for prepared in group.iter().flatten() {
        let own = left.by_ref().take(prepared.commands);
        let machine = prepared.signer.and_then(|signer| match keys.at(signer) {
            Some(KeyOwner::Machine(machine)) => Some(*machine),
            Some(
                KeyOwner::Account(..)
                | KeyOwner::Node(_)
                | KeyOwner::Retired(_)
                | KeyOwner::Delegate(..),
            )
            | None => None,
        });
        reports.extend(own.filter_map(|command| {
            let DecodedCommand::Other(command) = command else { return None };
            let Command::BlocksDone(done) = &**command else { return None };
            Some((machine?, done.job, done.attempt))
        }));
    }
    seen ^= arrays::reports::prefetch(state, &reports);
    // This keeps the compiler from removing the prefetching loads.
    black_box(seen);
}

/// Copies the memos of transfers into one shared buffer.
fn share_memos(commands: &mut [DecodedCommand<'_>], text: &mut String) -> Arc<str> {
    text.clear();
    for command in commands {
        let DecodedCommand::Transfer { memo, memo_at, .. } = command else { continue };
        // Commands that are decoded together come from at most two payloads of 1 MiB, so the offset
        // fits.
        *memo_at = u32::try_from(text.len()).unwrap_or(u32::MAX);
        text.push_str(memo);
    }
    Arc::from(text.as_str())
}

fn apply_one(
    state: &mut State,
    ctx: &mut Context,
    prepared: &Prepared<'_>,
    commands: &mut Drain<'_, DecodedCommand<'_>>,
    memos: &Arc<str>,
    outcomes: &mut Vec<Outcome>,
) -> EnvelopeResult {
    let DecodedEnvelope { key, command_id, expires_ms, payload, .. } = prepared.opened;
    let result = |index, outcomes| EnvelopeResult { key, command_id, index, outcomes };
    // The previous envelope in the log entry may have just opened the signer's account.
    let signer =
        prepared.signer.or_else(|| state.accounts.keys().find_hashed(prepared.signer_hash, &key));
    let payload = windows::digest(payload);
    let earlier = signer.and_then(|signer| state.windows.get(signer, &command_id));
    let refusal = match (admit(state, ctx, prepared, signer), earlier) {
        // A key that can no longer sign may still repeat an envelope, because the response to it may
        // have been lost.
        (
            Ok(()) | Err(Refusal::KeyRetired | Refusal::KeyRevoked | Refusal::KeyExpired),
            Some(earlier),
        ) if earlier.payload == payload => {
            commands.by_ref().take(prepared.commands).for_each(drop);
            return result(earlier.index, earlier.outcomes.outcomes());
        }
        (Err(refusal), _) => Some(refusal),
        (Ok(()), Some(_)) => Some(Refusal::IdReused),
        (Ok(()), None) if !window_has_space(state, signer) => Some(Refusal::WindowFull),
        (Ok(()), None) if prepared.opened.linked && ctx.linked_budget == 0 => {
            Some(Refusal::TooManyLinked)
        }
        (Ok(()), None) => limits::charge(state, ctx, &key, prepared.commands).err(),
    };
    if let Some(refusal) = refusal {
        let all =
            commands.by_ref().take(prepared.commands).map(|_| Outcome::Refused(refusal.clone()));
        return result(ctx.index, all.collect());
    }
    (ctx.key, ctx.command_id) = (key, command_id);
    ctx.expires_ms = state.records.has_any().then_some(expires_ms);
    outcomes.clear();
    if prepared.opened.linked {
        linked::apply(state, ctx, prepared, commands, memos, outcomes);
    } else {
        for (position, command) in (0u32..).zip(commands.by_ref().take(prepared.commands)) {
            outcomes.push(decide(state, ctx, prepared, position, command, memos));
        }
    }
    if !ctx.authorised.is_empty() {
        arrays::authorisations::keep(state, ctx, prepared.bytes, outcomes);
    }
    let stored = StoredOutcomes::of(outcomes);
    // Envelopes of unregistered keys are not remembered, because they changed nothing and there is
    // no limit on such keys.
    if let Some(signer) =
        signer.or_else(|| state.accounts.keys().find_hashed(prepared.signer_hash, &key))
    {
        let index = ctx.index;
        state.windows.record(EnvelopeRecord {
            signer,
            id: command_id,
            expires_ms,
            payload,
            index,
            outcomes: stored,
        });
    }
    result(ctx.index, windows::shared(outcomes))
}

/// Applies one command of an envelope, followed by the order matching and scheduling that it
/// triggers.
fn decide(
    state: &mut State,
    ctx: &mut Context,
    prepared: &Prepared<'_>,
    position: u32,
    command: DecodedCommand<'_>,
    memos: &Arc<str>,
) -> Outcome {
    ctx.position = position;
    let outcome = apply_command(state, ctx, prepared, command, memos);
    if !ctx.fresh.is_empty() {
        market::matching::try_match(state, ctx);
    }
    if !ctx.to_schedule.is_empty() {
        scheduling::run(state, ctx);
    }
    outcome
}

fn apply_command(
    state: &mut State,
    ctx: &mut Context,
    prepared: &Prepared<'_>,
    command: DecodedCommand<'_>,
    memos: &Arc<str>,
) -> Outcome {
    let owner = match prepared.signer {
        Some(signer) => state.accounts.keys().at(signer).copied(),
        None => state.accounts.keys().get(&ctx.key).copied(),
    };
    let account = || match owner {
        Some(KeyOwner::Account(account, _)) if state.is_suspended(account) => {
            Err(Refusal::AccountSuspended)
        }
        Some(KeyOwner::Account(account, place)) => Ok((account, place)),
        Some(KeyOwner::Delegate(..)) => Err(permissions::needs_own_key()),
        Some(KeyOwner::Retired(_)) => Err(Refusal::KeyRetired),
        Some(KeyOwner::Machine(_) | KeyOwner::Node(_)) => Err(Refusal::Forbidden),
        None => Err(Refusal::UnknownSigner),
    };
    // A member or a suspended account may sign some of the frequent commands, which the general path decides.
    let is_restricted =
        || matches!(account(), Err(Refusal::AccountSuspended | Refusal::BeyondRole(_)));
    let project = prepared.opened.project;
    match command {
        DecodedCommand::Post { hold, amount } if is_restricted() => state
            .apply_command(ctx, (owner, project), Command::PostHold(PostHold { hold, amount }))
            .into(),
        DecodedCommand::AmendOrder(command) if is_restricted() => {
            state.apply_command(ctx, (owner, project), Command::AmendOrder(command)).into()
        }
        DecodedCommand::CancelOrder(command) if is_restricted() => {
            state.apply_command(ctx, (owner, project), Command::CancelOrder(command)).into()
        }
        DecodedCommand::Transfer { to, place, amount, memo, memo_at, open } => match account() {
            Ok((from, from_place)) => {
                let places = (Some(from_place), place);
                let memo = Memo::within(memos, memo_at, memo.len());
                ledger::transfer(
                    state,
                    ctx,
                    ledger::Transfer { from, to, places, amount, memo, open },
                )
            }
            Err(refusal) => refusal.into(),
        },
        DecodedCommand::Hold { to, place, amount, duration_s, memo } => match account() {
            Ok((payer, payers)) => two_phase::hold(
                state,
                ctx,
                NewHold { payer, to, places: (Some(payers), place), amount, duration_s, memo },
            ),
            Err(refusal) => refusal.into(),
        },
        DecodedCommand::Post { hold, amount } => match account() {
            Ok((account, _)) => two_phase::post(state, ctx, account, hold, amount),
            Err(refusal) => refusal.into(),
        },
        DecodedCommand::AmendOrder(command) => match account() {
            Ok((buyer, _)) => market::orders::amend(state, ctx, buyer, &command),
            Err(refusal) => refusal.into(),
        },
        DecodedCommand::CancelOrder(command) => match account() {
            Ok((buyer, _)) => market::orders::cancel(state, ctx, buyer, &command),
            Err(refusal) => refusal.into(),
        },
        DecodedCommand::AmendOffer(command) => match account() {
            Ok((owner, _)) => market::book::amend_offer(state, ctx, owner, &command),
            Err(refusal) => refusal.into(),
        },
        DecodedCommand::Other(command) => {
            state.apply_command(ctx, (owner, project), *command).into()
        }
        DecodedCommand::Refused(refusal) => refusal.into(),
    }
}

impl State {
    /// Returns the log index and the outcomes of an envelope that was applied and has not expired.
    /// Returns `None` if there is none, or if its payload was different.
    pub fn recorded_outcomes(
        &self,
        key: &[u8],
        id: &[u8],
        payload: &[u8],
    ) -> Option<(u64, Arc<[Outcome]>)> {
        let signer = self.accounts.keys().find(key.try_into().ok()?)?;
        let earlier = self.windows.get(signer, id.try_into().ok()?)?;
        (earlier.payload == windows::digest(payload))
            .then(|| (earlier.index, earlier.outcomes.outcomes()))
    }

    /// Works like [`State::recorded_outcomes`], with the SHA-256 of the payload. If the id was used for
    /// another payload, the only outcome is the refusal that says so.
    pub fn recorded_outcomes_of(
        &self,
        key: &[u8],
        id: &[u8],
        payload_sha256: &[u8],
    ) -> Option<(u64, Arc<[Outcome]>)> {
        let signer = self.accounts.keys().find(key.try_into().ok()?)?;
        let earlier = self.windows.get(signer, id.try_into().ok()?)?;
        let is_same = payload_sha256.starts_with(&earlier.payload);
        Some((
            earlier.index,
            if is_same {
                earlier.outcomes.outcomes()
            } else {
                Arc::new([Refusal::IdReused.into()])
            },
        ))
    }
}

/// Performs the checks that an envelope must pass before any of its commands is considered.
fn admit(
    state: &State,
    ctx: &Context,
    prepared: &Prepared<'_>,
    signer: Option<RowPosition>,
) -> Result<(), Refusal> {
    if prepared.opened.cluster_id != state.cluster_id {
        return Err(Refusal::WrongCluster);
    }
    if prepared.opened.expires_ms < ctx.now_ms {
        return Err(Refusal::Expired);
    }
    if prepared.opened.expires_ms > ctx.now_ms.saturating_add(EXPIRY_AHEAD_MS_MAX) {
        return Err(Refusal::ExpiresTooFar);
    }
    match signer.and_then(|signer| state.accounts.keys().at(signer)) {
        // An unregistered key may open an account and then use it in the same envelope. A recovery
        // key needs no account.
        None if prepared.allows_unknown_signer => Ok(()),
        None => Err(Refusal::UnknownSigner),
        Some(KeyOwner::Machine(machine))
            if state.machines.get(machine).is_none_or(|row| row.revoked) =>
        {
            Err(Refusal::Revoked)
        }
        Some(KeyOwner::Node(node)) if !state.is_member(*node) => Err(Refusal::NodeRemoved),
        Some(KeyOwner::Retired(_)) => Err(Refusal::KeyRetired),
        Some(KeyOwner::Account(..) | KeyOwner::Machine(_) | KeyOwner::Node(_)) => Ok(()),
        Some(KeyOwner::Delegate(_, member)) => {
            match state.key_status(*member, &prepared.opened.key) {
                KeyStatus::Valid(_) => Ok(()),
                KeyStatus::Expired(_) => Err(Refusal::KeyExpired),
                KeyStatus::Revoked => Err(Refusal::KeyRevoked),
            }
        }
    }
}

/// Returns whether a signer's deduplication window can take another envelope. Coordinators are
/// exempt, because a window full of machines' connection changes would otherwise block the beacon.
fn window_has_space(state: &State, signer: Option<RowPosition>) -> bool {
    signer.is_none_or(|signer| {
        state.windows.count(signer) < WINDOW_ENVELOPES_MAX
            || matches!(state.accounts.keys().at(signer), Some(KeyOwner::Node(_)))
    })
}
