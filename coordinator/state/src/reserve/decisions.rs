//! The reports and signatures that a voter owes. These are pure functions of the state, which the coordinator
//! and the simulation share. Both return nothing in an idle network, which therefore adds no log entries.

use super::{limits::SIGNATURES_PER_COMMAND_MAX, reports, signatures, wire};
use crate::{
    ids::{Hash, NodeId},
    rows::reserve::{EvmAddress, ReporterRow, Signature, Subject},
    state::State,
};
use matrixai_proto::v1;

/// A signature that a voter has to make.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DueSignature {
    /// The subject to sign, together with the era and the expiry.
    pub subject: Subject,
    /// The chain's time after which the contract refuses the signature, in seconds.
    pub expires_s: u64,
}

impl DueSignature {
    /// Returns the message that publishes the signature, which has the bytes r, s and v.
    pub fn signed(&self, signature: [u8; 65]) -> v1::ReserveSignature {
        let signature = Signature { expires_s: self.expires_s, bytes: signature.to_vec() };
        wire::signature(&self.subject, &signature)
    }
}

impl State {
    /// Returns the report that a voter has to send, unless it would tell the ledger nothing new.
    ///
    /// `era` is the voter's own, and `signer` is the address of its key. `events` are consecutive
    /// finalised events, of which the report has those that the ledger can store. A voter that cannot
    /// read the chain passes neither events nor an observation.
    pub fn due_report(
        &self,
        voter: NodeId,
        era: &Hash,
        signer: &EvmAddress,
        events: &[v1::ReserveEvent],
        observation: Option<&v1::ChainObservation>,
    ) -> Option<v1::ReportChain> {
        if !self.is_backed() || !self.voters().any(|node| node.id == voter) {
            return None;
        }
        let mut report = v1::ReportChain {
            era: era.to_vec(),
            signer: signer.to_vec(),
            events: Vec::new(),
            observation: None,
        };
        let earlier = self.reserve.reporters.get(&voter).filter(|row| row.era == *era);
        if *era != self.reserve.head().era {
            return earlier.is_none().then_some(report);
        }
        let window = reports::window(self);
        let is_stored = |event: &&v1::ReserveEvent| {
            self.reserve
                .votes
                .get(&(event.number, voter))
                .is_some_and(|of| wire::event(of) == **event)
        };
        let storable = events.iter().filter(|event| window.contains(&event.number));
        report.events = storable.skip_while(is_stored).cloned().collect();
        report.observation = observation.copied();
        let is_due = earlier.is_none_or(|earlier| {
            let last_due = self.reserve.automatic_due.last();
            !report.events.is_empty()
                || observation.is_some_and(|seen| self.is_informative(voter, earlier, seen))
                || last_due.is_some_and(|((index, _), ())| *index >= earlier.index)
        });
        is_due.then_some(report)
    }

    /// Returns whether an observation has another balance than the voter's last one, retracts one of its
    /// events, or can end a restore.
    fn is_informative(
        &self,
        voter: NodeId,
        earlier: &ReporterRow,
        seen: &v1::ChainObservation,
    ) -> bool {
        let head = self.reserve.head();
        let offset = head.offset_of(seen.event_count, seen.balance_tokens);
        let ends_restore = head.restoring_until_s.is_some_and(|until_s| {
            seen.event_count <= head.event_count
                && seen.block_time_s > until_s
                && earlier.finalised_s <= until_s
        });
        ends_restore
            || reports::votes_after(self, voter, seen.event_count).next().is_some()
            || offset.is_some_and(|offset| earlier.offset_tokens != Some(offset))
    }

    /// Returns the signatures that a voter has to make or to renew, as many as fit into one command.
    ///
    /// `era` is the voter's own. A restored voter signs nothing until the ledger has adopted its era,
    /// because the ledger does not know of the restore before that.
    pub fn due_signatures(&self, voter: NodeId, era: &Hash) -> Vec<DueSignature> {
        let reserve = &self.reserve;
        let is_signer = reserve.row.get(&()).is_some_and(|head| {
            head.era == *era
                && reserve.addresses.get(&voter).is_some_and(|of| head.signers.signers.contains(of))
        });
        if !is_signer || !self.voters().any(|node| node.id == voter) {
            return Vec::new();
        }
        let is_fresh = |of: &Signature| signatures::renewal_ms(self, of.expires_s) > self.now_ms();
        let unsigned = |wanted: Option<Subject>, stored: Option<&(Subject, Signature)>| {
            wanted.filter(|wanted| !stored.is_some_and(|(of, made)| of == wanted && is_fresh(made)))
        };
        let pause = unsigned(signatures::wanted_pause(self), reserve.pause_signatures.get(&voter));
        let change =
            unsigned(signatures::wanted_change(self), reserve.change_signatures.get(&voter));
        let withdrawals = signatures::wanted_withdrawals(self)
            .filter(|sequence| !reserve.signatures.get(&(*sequence, voter)).is_some_and(is_fresh))
            .filter_map(|sequence| reserve.withdrawals.get(&sequence))
            .map(|row| Subject::Withdrawal(row.terms));
        let expires_s = signatures::expiry_s(self);
        let all = pause.into_iter().chain(change).chain(withdrawals);
        all.take(SIGNATURES_PER_COMMAND_MAX)
            .map(|subject| DueSignature { subject, expires_s })
            .collect()
    }
}
