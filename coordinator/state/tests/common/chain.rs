//! The finalised history of a reserve contract, and honest voters that report and sign it. The model
//! verifies no signature, so a test can also make it emit what only stolen keys could cause.

use super::World;
use matrixai_proto::v1::{self, command::Kind, reserve_event::Kind as Event};
use matrixai_protocol::sha256;
use matrixai_state::{Applied, Outcome, ids::NodeId, reserve::EvmAddress};

/// The minor units of MAI in the smallest unit of the test token, which has six decimals.
pub const TOKEN_UNIT: u128 = 1_000;
/// The number of polls after which the voters must have nothing more to say.
const POLLS_MAX: usize = 64;

/// The reserve contract, and the era of the coordinators that watch it.
#[derive(Debug, Clone, Default)]
pub struct TestChain {
    pub events: Vec<v1::ReserveEvent>,
    pub balance_tokens: u64,
    /// The coordinators' own era, which a restore changes.
    pub era: [u8; 32],
}

impl TestChain {
    /// Returns an event with this number, which is alone in its block.
    pub fn event(number: u64, kind: Event) -> v1::ReserveEvent {
        let transaction = sha256(&[b"transaction", &number.to_le_bytes()]).to_vec();
        v1::ReserveEvent { number, block: number + 100, transaction, kind: Some(kind) }
    }

    /// Appends an event, and changes the balance accordingly.
    pub fn emit(&mut self, kind: Event) {
        match &kind {
            Event::Swept(of) => {
                self.balance_tokens = self.balance_tokens.saturating_add(of.amount_tokens)
            }
            Event::Paid(of) => self.balance_tokens -= self.request(&of.id).unwrap().amount_tokens,
            Event::Voided(of) => self.balance_tokens -= of.fee_tokens,
            _ => {}
        }
        self.events.push(Self::event(self.events.len() as u64 + 1, kind));
    }

    /// Returns the terms of the requested withdrawal whose id begins with these bytes.
    pub fn request(&self, prefix: &[u8]) -> Option<v1::WithdrawalTerms> {
        self.events.iter().find_map(|event| match &event.kind {
            Some(Event::Requested(of)) => of.terms.clone().filter(|of| of.id.starts_with(prefix)),
            _ => None,
        })
    }

    pub fn observation(&self, now_ms: u64) -> v1::ChainObservation {
        v1::ChainObservation {
            block: self.events.len() as u64 + 100,
            block_time_s: now_ms / 1_000,
            event_count: self.events.len() as u64,
            balance_tokens: self.balance_tokens,
        }
    }
}

/// Returns the address for a name. That of the coordinator `nK` has the byte K throughout.
pub fn address(name: &str) -> EvmAddress {
    match name.strip_prefix('n').and_then(|number| number.parse().ok()) {
        Some(number) => [number; 20],
        None if name == "zero" => [0; 20],
        None => *sha256(&[b"address", name.as_bytes()]).first_chunk().unwrap(),
    }
}

impl World {
    /// Lets these voters report and sign until none of them has anything more to say, and returns the
    /// number of their commands. `last` then has the events and movements of all those entries.
    pub fn poll(&mut self, voters: &[u64]) -> usize {
        let (mut all, mut count) = (Applied::default(), 0);
        for _ in 0..POLLS_MAX {
            let before = count;
            for voter in voters {
                for command in self.due_commands(*voter) {
                    assert_eq!(self.submit_one(&format!("n{voter}"), command), Outcome::DONE);
                    all.events.append(&mut self.last.events);
                    all.movements.append(&mut self.last.movements);
                    count += 1;
                }
            }
            if count == before {
                self.last = all;
                return count;
            }
        }
        panic!("the voters never stop reporting and signing");
    }

    /// Works like [`World::poll`] for all voters.
    pub fn poll_all(&mut self) -> usize {
        let voters: Vec<u64> = self.state.voters().map(|node| node.id.0).collect();
        self.poll(&voters)
    }

    fn due_commands(&self, voter: u64) -> Vec<Kind> {
        let (state, chain, node) = (&self.state, &self.chain, NodeId(voter));
        let (signer, seen) = (address(&format!("n{voter}")), chain.observation(self.now_ms));
        let report = state.due_report(node, &chain.era, &signer, &chain.events, Some(&seen));
        let due = state.due_signatures(node, &chain.era);
        let signatures: Vec<_> = due.iter().map(|due| due.signed([voter as u8; 65])).collect();
        let signed =
            (!signatures.is_empty()).then(|| v1::SignReserve { era: chain.era.into(), signatures });
        // The signatures come first, because the report may change the era.
        signed.map(Kind::SignReserve).into_iter().chain(report.map(Kind::ReportChain)).collect()
    }
}
