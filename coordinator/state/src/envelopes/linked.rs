//! Linked commands: an envelope whose commands are applied atomically, either all or none.
//!
//! A copy-on-write view of the state is taken first, and is restored if any command is refused.
//! Taking the view copies pointers, and each page that is then written is copied. With a million
//! accounts this costs several hundred times as much as a transfer, so the number of linked
//! envelopes per entry is limited.

use super::{Prepared, decide};
use crate::{
    context::Context,
    decode::DecodedCommand,
    market::index_sync,
    outcome::{Outcome, Refusal},
    state::State,
};
use std::{mem, sync::Arc, vec::Drain};

/// Applies an envelope's commands in order, and appends an outcome for each. If one is refused, the
/// earlier ones are rolled back, including any matches that they caused. The matching budget that
/// they used is not restored.
pub(super) fn apply(
    state: &mut State,
    ctx: &mut Context,
    prepared: &Prepared<'_>,
    commands: &mut Drain<'_, DecodedCommand<'_>>,
    memos: &Arc<str>,
    outcomes: &mut Vec<Outcome>,
) {
    ctx.linked_budget = ctx.linked_budget.saturating_sub(1);
    let before = state.clone();
    index_sync::begin_link(state);
    let (effects, events, movements) = (ctx.effects.clone(), ctx.events.len(), ctx.movements.len());
    let tiles = ctx.tiles.len();
    let mut own = commands.by_ref().take(prepared.commands);
    for (position, command) in (0u32..).zip(own.by_ref()) {
        let outcome = decide(state, ctx, prepared, position, command, memos);
        let refused = matches!(outcome, Outcome::Refused(_));
        outcomes.push(outcome);
        if refused {
            break;
        }
    }
    let Some((Outcome::Refused(_), done)) = outcomes.split_last_mut() else {
        index_sync::end_link(state);
        return;
    };
    done.fill(Refusal::LinkedRefused.into());
    outcomes.extend(own.map(|_| Outcome::from(Refusal::LinkedRefused)));
    roll_back(state, before);
    ctx.effects = effects;
    ctx.events.truncate(events);
    ctx.movements.truncate(movements);
    ctx.tiles.truncate(tiles);
}

/// Restores the earlier state, but keeps the deduplication windows and the matching engine. No
/// command changes the windows, and a copy would have to rebuild its index, which is slow with a
/// million envelopes.
fn roll_back(state: &mut State, mut before: State) {
    mem::swap(&mut state.windows, &mut before.windows);
    let live = mem::take(&mut state.live);
    *state = before;
    index_sync::undo_link(state, live);
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use matrixai_proto::{
        envelope::COMMANDS,
        v1::{self, command::Kind},
    };
    use prost::Message as _;

    const ADMIN: [u8; 32] = [2; 32];

    /// Returns a log entry with an envelope that is refused but still recorded for deduplication.
    fn entry() -> Vec<u8> {
        let pay = v1::Transfer { to: vec![7; 20], amount: "1".into(), ..v1::Transfer::default() };
        let commands = vec![v1::Command { kind: Some(Kind::Transfer(pay)) }];
        let envelope = v1::Envelope {
            cluster_id: state().cluster_id().to_vec(),
            key: ADMIN.to_vec(),
            method: COMMANDS.into(),
            command_id: vec![3; 16],
            expires_ms: 1_000,
            payload: v1::Batch { commands, linked: false, project: String::new() }.encode_to_vec(),
            signature: vec![0; 64],
        };
        v1::LogEntry {
            now_ms: 1,
            rules_version: crate::rules::NEWEST,
            envelopes: vec![envelope.encode_to_vec()],
        }
        .encode_to_vec()
    }

    fn state() -> State {
        let node =
            v1::GenesisNode { id: 1, key: vec![1; 32], grpc: "g:1".into(), web: "w:1".into() };
        let genesis = v1::Genesis {
            format: 1,
            network: "test".into(),
            nodes: vec![node],
            admin_keys: vec![ADMIN.to_vec()],
            faucet_daily: "0".into(),
            faucet_total: "0".into(),
            beat_ms: 1,
            r0: vec![0; 32],
            machine_timeout_ms: 1,
            epoch_beats: 1,
            ..v1::Genesis::default()
        };
        State::genesis(&genesis.encode_to_vec()).unwrap()
    }

    #[test]
    fn a_rollback_keeps_the_deduplication_index() {
        let mut state = state();
        let before = state.clone();
        let applied = state.apply(1, &entry());
        assert!(matches!(applied.results[0].outcomes[..], [Outcome::Refused(_)]));
        assert!(state.windows.is_indexed() && !state.clone().windows.is_indexed());
        let (view, admin) = (state.clone(), state.accounts.keys().find(&ADMIN).unwrap());
        assert!(view.windows.get(admin, &[3; 16]).is_some() && !view.windows.is_indexed());
        roll_back(&mut state, before);
        assert_eq!(state.index(), 0);
        assert!(state.windows.is_indexed());
    }
}
