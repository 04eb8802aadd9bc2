//! The subjects that the voters have to sign, and the signatures that they publish.
//!
//! The ledger stores signatures without verifying them. Each voter has one place for each subject, so a
//! false signature displaces nobody else's, and the transaction sender discards it.

use super::{
    limits::{SIGNED_MAX, threshold},
    status::{Halt, backing_of},
};
use crate::{
    command::reserve::{SignReserve, SignedSubject},
    context::Context,
    ids::NodeId,
    outcome::{Outcome, Refusal},
    plants::{InjectedBug, is_injected},
    rows::{
        reserve::{EvmAddress, SignerSet, Stage, Subject},
        time::Timer,
    },
    state::State,
};
use matrixai_protocol::quorum;
use std::collections::BTreeSet;

/// Stores a voter's signatures. Those of subjects that are no longer wanted are ignored, because the
/// voter's view of the ledger may lag.
///
/// # Errors
/// Refuses with `wrong_era` or `bad_signature_expiry`.
pub(super) fn publish(
    state: &mut State,
    ctx: &Context,
    voter: NodeId,
    signed: SignReserve,
) -> Result<Outcome, Refusal> {
    if signed.era != state.reserve.head().era {
        return Err(Refusal::WrongEra);
    }
    let latest_s = expiry_s(state);
    if signed.signatures.iter().any(|(_, signature)| signature.expires_s > latest_s) {
        return Err(Refusal::BadSignatureExpiry);
    }
    let (change, pause) = (wanted_change(state), wanted_pause(state));
    let is_halted = !state.reserve_halts().is_empty();
    for (subject, signature) in signed.signatures {
        let renewal_ms = renewal_ms(state, signature.expires_s);
        let reserve = &mut state.reserve;
        match subject {
            SignedSubject::Withdrawal(id) => {
                let found = reserve.find(&id).filter(|(_, row)| {
                    !is_halted && row.stage == Stage::Unrequested && row.release_ms <= ctx.now_ms
                });
                let Some((sequence, _)) = found else { continue };
                reserve.signatures.insert((sequence, voter), signature);
            }
            SignedSubject::SignerChange(nonce, signers) => {
                let subject = Subject::SignerChange { nonce, signers };
                if change.as_ref() != Some(&subject) {
                    continue;
                }
                reserve.change_signatures.insert(voter, (subject, signature));
            }
            SignedSubject::Pause(nonce) => {
                let subject = Subject::Pause { nonce };
                if pause.as_ref() != Some(&subject) {
                    continue;
                }
                reserve.pause_signatures.insert(voter, (subject, signature));
            }
        }
        if renewal_ms > ctx.now_ms {
            state.timers.set(renewal_ms, Timer::Reserve);
        }
    }
    Ok(Outcome::DONE)
}

/// Returns the expiry of a signature that is made now, in seconds.
pub(super) fn expiry_s(state: &State) -> u64 {
    (state.now_ms() / 1_000).saturating_add(backing_of(state).signature_lifetime_s)
}

/// Returns the ledger time at which half of a signature's lifetime has passed.
pub(super) fn renewal_ms(state: &State, expires_s: u64) -> u64 {
    expires_s.saturating_sub(backing_of(state).signature_lifetime_s / 2).saturating_mul(1_000)
}

/// Returns the sequence numbers of the withdrawals that the voters sign, oldest release first.
pub(super) fn wanted_withdrawals(state: &State) -> impl Iterator<Item = u64> {
    let limit = if state.reserve_halts().is_empty() { SIGNED_MAX } else { 0 };
    let released = state.reserve.queue.range(..=(state.now_ms(), u64::MAX));
    released.take(limit).map(|((_, sequence), ())| *sequence)
}

/// Returns the pause that the voters sign, because signers' keys may have been stolen.
pub(super) fn wanted_pause(state: &State) -> Option<Subject> {
    let head = state.reserve.head();
    let is_wanted = head.wants_pause && !head.is_paused && state.tolerates() > 0;
    is_wanted.then_some(Subject::Pause { nonce: head.pauses })
}

/// Returns the proposal of signers that the voters sign. None is signed during a restore, because the
/// restored members may include one that was removed in the lost time.
pub(super) fn wanted_change(state: &State) -> Option<Subject> {
    let halts = [Halt::NoTolerance, Halt::Restoring, Halt::Paused];
    let signers = needed_signers(state)?;
    let subject = Subject::SignerChange { nonce: state.reserve.head().proposals, signers };
    (!halts.into_iter().any(|halt| state.is_halted_by(halt))).then_some(subject)
}

/// Returns the signers that the membership requires, unless the contract has them or will have them.
pub(super) fn needed_signers(state: &State) -> Option<SignerSet> {
    if is_injected(InjectedBug::SignersIgnoreMembership) {
        return None;
    }
    let (reserve, head) = (&state.reserve, state.reserve.head());
    let mut signers = addresses_of_voters(state, &head.signers, &[]);
    let guardians = &backing_of(state).guardians;
    signers.retain(|signer| !reserve.banned.contains(signer) && !guardians.contains(signer));
    // With fewer than 3F + 1 signers, F of them could block all withdrawals and all later changes.
    if signers.len() < quorum::voters_min(state.tolerates().max(1)) {
        return None;
    }
    let signers = signers.into_iter().collect();
    let needed = SignerSet { signers, threshold: threshold(state.tolerates()) };
    let coming = head.proposal.as_ref().map_or(&head.signers, |(signers, _)| signers);
    (needed != *coming).then_some(needed)
}

/// Returns the addresses of the voters other than `leaving`. A founder that has never reported is assumed
/// to own an address of `set` that nobody has claimed, unless there are more of those than such founders.
fn addresses_of_voters(state: &State, set: &SignerSet, leaving: &[NodeId]) -> BTreeSet<EvmAddress> {
    let known = &state.reserve.addresses;
    let is_silent = |node: &NodeId| state.genesis.node(*node).is_some() && !known.contains(node);
    let is_unclaimed = |signer: &&EvmAddress| !known.iter().any(|(_, of)| of == *signer);
    let unclaimed: Vec<&EvmAddress> = set.signers.iter().filter(is_unclaimed).collect();
    let voters = || state.voters().map(|row| row.id);
    let staying = || voters().filter(|node| !leaving.contains(node));
    let is_clear = unclaimed.len() <= voters().filter(is_silent).count();
    let assumed = if is_clear { staying().filter(is_silent).count() } else { 0 };
    let reported = staying().filter_map(|node| known.get(&node));
    reported.chain(unclaimed.into_iter().take(assumed)).copied().collect()
}

impl State {
    /// Returns whether the removal of these voters would leave fewer of the contract's current or proposed
    /// signers than its threshold. Only voters sign, so the tokens would then be locked for ever.
    pub(crate) fn would_strand_reserve(&self, leaving: &[NodeId]) -> bool {
        let Some(head) = self.reserve.row.get(&()) else { return false };
        let can_sign = |set: &SignerSet, leaving: &[NodeId]| {
            let voters = addresses_of_voters(self, set, leaving);
            set.signers.iter().filter(|signer| voters.contains(*signer)).count()
                >= set.threshold as usize
        };
        let mut sets = head.proposal.iter().map(|(set, _)| set).chain([&head.signers]);
        sets.any(|set| can_sign(set, &[]) && !can_sign(set, leaving))
    }
}
