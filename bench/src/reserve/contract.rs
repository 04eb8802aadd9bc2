//! A model of `Reserve.vy` and its token, and of signatures.

use matrixai_chain::{
    Address, Call, Hash, Message, ReserveStatus, Signature, Signers, Withdrawal, WithdrawalStatus,
};
use matrixai_proto::v1::{self, reserve_event::Kind};
use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash as _, Hasher as _},
};

pub(super) const DAY_S: u64 = 86_400;
pub(super) const DELAY_S: u64 = 90;
// The amounts count the token's smallest units.
pub(super) const DAILY_CAP: u64 = 5_000;
pub(super) const SWEEP_FEE: u64 = 10;
pub(super) const SWEEP_MIN: u64 = 100;
pub(super) const WITHDRAWAL_FEE: u64 = 20;

pub(super) type Account = [u8; 20];

#[derive(Debug, Clone)]
pub(super) enum Transaction {
    /// The model does not check the signatures of guardians' calls, because only they make them.
    Call(Call),
    PayIn(Account, u64),
    Gift(u64),
    SetBlocked(Address, bool),
}

/// An event, with the tokens that it moves into the contract for an account, or out of it.
pub(super) type Emitted = (Kind, Option<(Account, i128)>);

#[derive(Debug, Clone, Default)]
pub(super) struct Contract {
    /// The field `cap_left_tokens` refers to the day `cap_day`.
    status: ReserveStatus,
    cap_day: u64,
    withdrawals: BTreeMap<Hash, (Account, WithdrawalStatus)>,
    removed: BTreeSet<Address>,
    blocked: BTreeSet<Address>,
    pub(super) pay_ins: BTreeMap<Account, u64>,
    /// The tokens that were transferred to the contract directly.
    pub(super) gifts: u64,
}

impl Contract {
    pub(super) fn new(signers: Signers) -> Self {
        Self { status: ReserveStatus { signers, ..Default::default() }, ..Default::default() }
    }

    pub(super) const fn status(&self) -> &ReserveStatus {
        &self.status
    }

    pub(super) const fn cap_left(&self, time_s: u64) -> u64 {
        if time_s / DAY_S == self.cap_day { self.status.cap_left_tokens } else { DAILY_CAP }
    }

    pub(super) fn withdrawal(&self, id: &Hash) -> WithdrawalStatus {
        self.withdrawals.get(id).map_or(WithdrawalStatus::Unused, |(_, status)| *status)
    }

    /// Returns the transaction's events, or `None` if it reverts.
    pub(super) fn execute(
        &mut self,
        transaction: &Transaction,
        now_s: u64,
    ) -> Option<Vec<Emitted>> {
        let mut events = Vec::new();
        match transaction {
            Transaction::Call(call) => events = self.call(call, now_s)?,
            Transaction::PayIn(account, tokens) => {
                *self.pay_ins.entry(*account).or_default() += tokens;
            }
            Transaction::Gift(tokens) => {
                self.gifts += tokens;
                self.status.balance_tokens += tokens;
            }
            Transaction::SetBlocked(receiver, true) => _ = self.blocked.insert(*receiver),
            Transaction::SetBlocked(receiver, false) => _ = self.blocked.remove(receiver),
        }
        self.status.event_count += events.len() as u64;
        Some(events)
    }

    fn call(&mut self, call: &Call, now_s: u64) -> Option<Vec<Emitted>> {
        let is_running = !self.status.paused;
        let kind = match call {
            Call::Sweep { account } if is_running => return Some(vec![self.sweep(*account)?]),
            Call::Pay { id } if is_running => return Some(vec![self.pay(id, now_s)?]),
            Call::Cancel { ids, .. } => {
                return Some(ids.iter().filter_map(|id| self.cancel(id)).collect());
            }
            Call::Request { terms, era, signatures } if is_running => {
                self.verify(&Message::Withdrawal { terms: *terms, era: *era }, signatures, now_s)?;
                self.request(terms, era, now_s + DELAY_S)?
            }
            Call::ProposeSigners { signers, era, signatures } if is_running => {
                let (nonce, era) = (self.status.proposal_nonce, *era);
                let message = Message::Signers { nonce, signers: signers.clone(), era };
                self.verify(&message, signatures, now_s)?;
                self.propose(signers, now_s + DELAY_S)?
            }
            Call::ApplySigners if is_running => {
                self.status.signers = self.status.proposed.take_if(|(_, due)| *due <= now_s)?.0;
                Kind::SignersChanged(self.status.signers.to_wire())
            }
            Call::Pause { signature } if is_running => {
                let signer =
                    signer_of(&Message::Pause { nonce: self.status.pause_nonce }, signature)?;
                require(signature.expires_s >= now_s && self.is_signer(signer))?;
                self.status.pause_nonce += 1;
                self.status.paused = true;
                Kind::PauseChanged(v1::PauseChanged { paused: true })
            }
            Call::Resume { .. } if !is_running => {
                self.status.paused = false;
                Kind::PauseChanged(v1::PauseChanged { paused: false })
            }
            Call::CancelSigners { .. } => {
                self.status.proposed.take()?;
                Kind::SignersCancelled(v1::SignersCancelled {})
            }
            Call::RemoveSigner { signer, .. } => self.remove(*signer)?,
            _ => return None,
        };
        Some(vec![(kind, None)])
    }

    fn sweep(&mut self, account: Account) -> Option<Emitted> {
        let waiting = self.pay_ins.get_mut(&account).filter(|tokens| **tokens >= SWEEP_MIN)?;
        let amount_tokens = std::mem::take(waiting) - SWEEP_FEE;
        self.status.balance_tokens += amount_tokens;
        let swept = v1::TokensSwept { account: account.to_vec(), amount_tokens };
        Some((Kind::Swept(swept), Some((account, amount_tokens.into()))))
    }

    fn request(&mut self, terms: &Withdrawal, era: &Hash, due_s: u64) -> Option<Kind> {
        let Withdrawal { id, account, receiver, amount_tokens } = *terms;
        require(!self.withdrawals.contains_key(&id))?;
        require(WITHDRAWAL_FEE < amount_tokens && amount_tokens <= DAILY_CAP)?;
        let status = WithdrawalStatus::Requested { receiver, amount_tokens, due_s };
        self.withdrawals.insert(id, (account, status));
        let terms = Some(terms.to_wire());
        Some(Kind::Requested(v1::WithdrawalRequested { terms, era: era.to_vec(), due_s }))
    }

    fn pay(&mut self, id: &Hash, now_s: u64) -> Option<Emitted> {
        let (account, WithdrawalStatus::Requested { receiver, amount_tokens, due_s }) =
            *self.withdrawals.get(id)?
        else {
            return None;
        };
        let cap_left = self.cap_left(now_s);
        require(due_s <= now_s && amount_tokens <= cap_left.min(self.status.balance_tokens))?;
        let (status, leaving, kind) = if self.blocked.contains(&receiver) {
            let voided = v1::WithdrawalVoided { id: id.to_vec(), fee_tokens: WITHDRAWAL_FEE };
            (WithdrawalStatus::Voided, WITHDRAWAL_FEE, Kind::Voided(voided))
        } else {
            let paid = v1::WithdrawalPaid { id: id.to_vec() };
            (WithdrawalStatus::Paid, amount_tokens, Kind::Paid(paid))
        };
        self.withdrawals.insert(*id, (account, status));
        (self.cap_day, self.status.cap_left_tokens) = (now_s / DAY_S, cap_left - leaving);
        self.status.balance_tokens -= leaving;
        Some((kind, Some((account, -i128::from(leaving)))))
    }

    fn cancel(&mut self, id: &Hash) -> Option<Emitted> {
        require(!matches!(self.withdrawal(id), WithdrawalStatus::Paid | WithdrawalStatus::Voided))?;
        let earlier = self.withdrawals.insert(*id, ([0; 20], WithdrawalStatus::Voided));
        let voided = v1::WithdrawalVoided { id: id.to_vec(), fee_tokens: 0 };
        Some((Kind::Voided(voided), earlier.map(|(account, _)| (account, 0))))
    }

    fn propose(&mut self, signers: &Signers, due_s: u64) -> Option<Kind> {
        let Signers { addresses, threshold } = signers;
        require((3..=addresses.len()).contains(&(*threshold as usize)))?;
        require(addresses.is_sorted_by(|one, next| one < next))?;
        require(!addresses.iter().any(|signer| self.removed.contains(signer)))?;
        self.status.proposal_nonce += 1;
        self.status.proposed = Some((signers.clone(), due_s));
        Some(Kind::SignersProposed(v1::SignersProposed { signers: Some(signers.to_wire()), due_s }))
    }

    fn remove(&mut self, signer: Address) -> Option<Kind> {
        let is_signer = self.is_signer(signer);
        let ReserveStatus { signers, proposed, .. } = &mut self.status;
        require(is_signer || proposed.iter().any(|(of, _)| of.addresses.contains(&signer)))?;
        require(signers.addresses.len() - usize::from(is_signer) >= signers.threshold as usize)?;
        signers.addresses.retain(|other| *other != signer);
        *proposed = None;
        self.removed.insert(signer);
        Some(Kind::SignerRemoved(v1::SignerRemoved { signer: signer.to_vec() }))
    }

    fn verify(&self, message: &Message, signatures: &[Signature], now_s: u64) -> Option<()> {
        require(signatures.len() >= self.status.signers.threshold as usize)?;
        let mut previous = Address::ZERO;
        for signature in signatures {
            let signer = signer_of(message, signature)?;
            require(signature.expires_s >= now_s && signer > previous && self.is_signer(signer))?;
            previous = signer;
        }
        Some(())
    }

    fn is_signer(&self, address: Address) -> bool {
        self.status.signers.addresses.contains(&address)
    }
}

pub(super) fn sign(signer: Address, message: &Message, expires_s: u64) -> Signature {
    let mut hasher = DefaultHasher::new();
    (message, expires_s).hash(&mut hasher);
    let mut bytes = [27; 65];
    bytes[..20].copy_from_slice(&signer.0);
    bytes[20..28].copy_from_slice(&hasher.finish().to_le_bytes());
    Signature { expires_s, bytes }
}

/// Works like `Domain::select` for the model's signatures.
pub(super) fn select(
    message: &Message,
    candidates: Vec<Signature>,
    allowed: &Signers,
    valid_until_s: u64,
) -> Option<Vec<Signature>> {
    let valid = candidates.into_iter().filter(|signature| signature.expires_s >= valid_until_s);
    let valid = valid.filter_map(|signature| Some((signer_of(message, &signature)?, signature)));
    let valid: BTreeMap<_, _> = valid.filter(|(by, _)| allowed.addresses.contains(by)).collect();
    let threshold = allowed.threshold as usize;
    (valid.len() >= threshold).then(|| valid.into_values().take(threshold).collect())
}

fn signer_of(message: &Message, signature: &Signature) -> Option<Address> {
    let signer = Address::from_slice(&signature.bytes[..20])?;
    (sign(signer, message, signature.expires_s) == *signature).then_some(signer)
}

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}
