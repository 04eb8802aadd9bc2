//! Decides which calls of the reserve contract are due, from one coordinator's replies and the contract's state.
//!
//! The replies may be false. A false reply can hide work, but every planned call is one that the contract accepts.

use matrixai_chain::{
    Address, Call, Domain, Hash, Message, ReserveStatus, Signature, Signers, Withdrawal,
    WithdrawalStatus,
};
use matrixai_proto::v1::{self, reserve_signature::Subject};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// The time for which a signature must stay valid, so that it does not expire while its transaction is pending.
const VALIDITY_MARGIN_S: u64 = 120;
/// The most signatures of one subject that are verified, which is twice the contract's limit on signers.
const SIGNATURES_MAX: usize = 30;

pub type AccountId = [u8; 20];

/// A function with the contract of [`Domain::select`].
pub type Select<'a> = &'a dyn Fn(&Message, Vec<Signature>, &Signers, u64) -> Option<Vec<Signature>>;

/// The replies of one coordinator.
#[derive(Debug, Clone, Default)]
pub struct LedgerView {
    pub reserve: v1::GetReserveReply,
    /// The open withdrawals, in order of sequence.
    pub withdrawals: Vec<v1::Withdrawal>,
}

/// The contract at the latest block.
#[derive(Debug, Clone)]
pub struct ChainView {
    pub time_s: u64,
    pub status: ReserveStatus,
    /// The statuses of withdrawals. No call is planned for an id that is missing here.
    pub withdrawals: BTreeMap<Hash, WithdrawalStatus>,
    /// The tokens at the accounts' pay-in addresses.
    pub pay_ins: BTreeMap<AccountId, u64>,
}

/// Returns the calls that are due, in the order in which they should be sent. The contract accepts all of them
/// in that order.
pub fn plan(backing: &v1::Backing, ledger: &LedgerView, chain: &ChainView) -> Vec<Call> {
    let Some(domain) = Domain::of(backing) else { return Vec::new() };
    plan_with(backing, ledger, chain, &|message, candidates, signers, valid_until_s| {
        domain.select(message, candidates, signers, valid_until_s)
    })
}

/// Works like [`plan`], but lets `select` verify the signatures.
pub fn plan_with(
    backing: &v1::Backing,
    ledger: &LedgerView,
    chain: &ChainView,
    select: Select<'_>,
) -> Vec<Call> {
    if chain.status.paused {
        return Vec::new();
    }
    let planner = Planner { backing, ledger, chain, select };
    if let Some(pause) = planner.pause() {
        return vec![pause];
    }
    let halts = &ledger.reserve.halts;
    if halts.iter().any(|halt| halt == "no_tolerance") {
        return Vec::new();
    }
    // The ledger learns of a resumption only when that is finalised, so the contract decides about a pause.
    let is_signing = halts.iter().all(|halt| halt == "paused");
    let change = planner.apply_signers().or_else(|| planner.propose_signers());
    // The new signers may not include those who have signed the requests.
    let may_request = is_signing && change != Some(Call::ApplySigners);
    let requests = if may_request { planner.requests() } else { Vec::new() };

    // The kinds take turns, so that a flood of one kind cannot hold up the others.
    let mut kinds = [planner.payments(), requests, planner.sweeps()].map(Vec::into_iter);
    let mut calls = Vec::from_iter(change);
    while kinds.iter().any(|kind| kind.len() > 0) {
        calls.extend(kinds.iter_mut().filter_map(Iterator::next));
    }
    calls
}

struct Planner<'a> {
    backing: &'a v1::Backing,
    ledger: &'a LedgerView,
    chain: &'a ChainView,
    select: Select<'a>,
}

impl Planner<'_> {
    fn pause(&self) -> Option<Call> {
        let nonce = self.chain.status.pause_nonce;
        let any_signer = Signers { threshold: 1, ..self.chain.status.signers.clone() };
        let signatures = &self.ledger.reserve.signatures;
        let candidates = signatures.iter().filter(|of| of.subject == Some(Subject::Pause(nonce)));
        let signature = self.verified(&Message::Pause { nonce }, candidates, &any_signer)?.pop()?;
        Some(Call::Pause { signature })
    }

    /// A proposal that the ledger does not want may come from stolen keys, so it is left to the guardians.
    fn apply_signers(&self) -> Option<Call> {
        let (proposed, due_s) = self.chain.status.proposed.as_ref()?;
        let finalised = self.ledger.reserve.proposed_signers.as_ref()?.signers.as_ref()?;
        let is_known = |signer: &Address| {
            self.chain.status.signers.addresses.contains(signer)
                || self.ledger.reserve.reporters.iter().any(|voter| voter.signer == signer.0)
        };
        let is_due = *due_s <= self.chain.time_s
            && proposed.addresses.iter().all(is_known)
            && Signers::from_wire(finalised).as_ref() == Some(proposed)
            && self.wanted_signers().is_none_or(|wanted| wanted == *proposed);
        is_due.then_some(Call::ApplySigners)
    }

    fn propose_signers(&self) -> Option<Call> {
        let (signers, era, status) = (self.wanted_signers()?, self.era()?, &self.chain.status);
        // Proposing the pending signers again would restart their delay.
        if status.proposed.as_ref().map_or(&status.signers, |(proposed, _)| proposed) == &signers {
            return None;
        }
        let nonce = status.proposal_nonce;
        let candidates = self.ledger.reserve.signatures.iter().filter(
            |of| matches!(&of.subject, Some(Subject::SignerChange(change)) if change.nonce == nonce),
        );
        let message = Message::Signers { nonce, signers: signers.clone(), era };
        let signatures = self.verified(&message, candidates, &status.signers)?;
        Some(Call::ProposeSigners { signers, era, signatures })
    }

    fn requests(&self) -> Vec<Call> {
        let unused = self.explained().filter(|(_, _, status)| **status == WithdrawalStatus::Unused);
        let request = |(row, terms, _): (&v1::Withdrawal, Withdrawal, _)| {
            let era = self.era()?;
            let message = Message::Withdrawal { terms, era };
            let signatures =
                self.verified(&message, row.signatures.iter(), &self.chain.status.signers)?;
            Some(Call::Request { terms, era, signatures })
        };
        unused.filter_map(request).collect()
    }

    /// A payment that exceeds the rest of the day's cap lets later ones pass. It still cannot starve, because
    /// the oldest payment always fits into the next day's cap.
    fn payments(&self) -> Vec<Call> {
        let due = self.explained().filter_map(|(_, terms, status)| match *status {
            WithdrawalStatus::Requested { amount_tokens, due_s, .. }
                if due_s <= self.chain.time_s =>
            {
                Some((due_s, terms.id, amount_tokens))
            }
            _ => None,
        });
        let mut due = Vec::from_iter(due);
        due.sort_by_key(|(due_s, ..)| *due_s);
        let status = &self.chain.status;
        let mut left = status.cap_left_tokens.min(status.balance_tokens);
        let pay = |(_, id, amount_tokens): (u64, Hash, u64)| {
            left = left.checked_sub(amount_tokens)?;
            Some(Call::Pay { id })
        };
        due.into_iter().filter_map(pay).collect()
    }

    /// The largest balances come first, so that a flood of minimal ones cannot delay them.
    fn sweeps(&self) -> Vec<Call> {
        let minimum = self.backing.sweep_min_tokens;
        let mut funded = Vec::from_iter(self.chain.pay_ins.iter().filter(|of| *of.1 >= minimum));
        funded.sort_by_key(|(_, tokens)| Reverse(**tokens));
        funded.into_iter().map(|(account, _)| Call::Sweep { account: *account }).collect()
    }

    /// Returns each withdrawal once that the ledger has ordered and whose status on the chain is known.
    fn explained(&self) -> impl Iterator<Item = (&v1::Withdrawal, Withdrawal, &WithdrawalStatus)> {
        let mut seen = BTreeSet::new();
        let rows = self.ledger.withdrawals.iter().filter(|row| row.status != "unexplained");
        rows.filter_map(move |row| {
            let terms = Withdrawal::from_wire(row.terms.as_ref()?)?;
            let status = self.chain.withdrawals.get(&terms.id)?;
            seen.insert(terms.id).then_some((row, terms, status))
        })
    }

    fn verified<'b>(
        &self,
        message: &Message,
        candidates: impl Iterator<Item = &'b v1::ReserveSignature>,
        signers: &Signers,
    ) -> Option<Vec<Signature>> {
        let candidates: Vec<_> =
            candidates.take(SIGNATURES_MAX).filter_map(Signature::from_wire).collect();
        if candidates.len() < signers.threshold as usize {
            return None;
        }
        // Signers renew a signature after half of its lifetime, so the margin must be less than that.
        let margin_s = VALIDITY_MARGIN_S.min(self.backing.signature_lifetime_s / 4);
        (self.select)(message, candidates, signers, self.chain.time_s.saturating_add(margin_s))
    }

    fn wanted_signers(&self) -> Option<Signers> {
        Signers::from_wire(self.ledger.reserve.wanted_signers.as_ref()?.signers.as_ref()?)
    }

    fn era(&self) -> Option<Hash> {
        self.ledger.reserve.era.as_slice().try_into().ok()
    }
}
