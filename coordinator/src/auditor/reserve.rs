//! Compares the replayed ledger of a backed network with the chain, as the auditor's own node serves it.
//!
//! The log proves only what a quorum has reported. The chain shows whether those reports were true.

use matrixai_chain::{Applied, ChainError, Follower, Reading, ReserveReader, Units};
use matrixai_proto::v1::{self, reserve_event::Kind};
use matrixai_protocol::{Hash, money};
use matrixai_state::{State, reserve::hash_events};
use std::collections::BTreeMap;

/// The reserve according to the replayed ledger.
#[derive(Debug, Clone, PartialEq)]
pub struct LedgerReserve {
    pub status: v1::GetReserveReply,
    /// The running hash of the events that the ledger has applied.
    pub events_hash: Hash,
}

/// The result of a comparison with the chain.
#[derive(Debug, Clone, PartialEq)]
pub struct ChainComparison {
    /// The contract at the finalised block up to which it was read.
    pub observation: v1::ChainObservation,
    /// A sentence about the first difference, if there is one.
    pub difference: Option<String>,
}

impl LedgerReserve {
    /// Returns `None` unless the network is backed.
    pub(super) fn of(state: &State) -> Option<Self> {
        Some(Self { status: state.reserve_reply()?, events_hash: state.reserve_events_hash() })
    }

    /// Reads all finalised events of the contract. The first ones must be those that the ledger has applied, and the
    /// contract must hold the ledger's balance, as changed by the later ones.
    ///
    /// # Errors
    /// Fails if the node cannot be read, which says nothing about the ledger.
    pub fn compare(&self, node: &impl ReserveReader) -> Result<ChainComparison, ChainError> {
        let backing = self.status.backing.clone().unwrap_or_default();
        let (mut follower, mut position) = (Follower::new(&backing), Applied::default());
        let (mut hash, mut change_tokens) = (Hash::default(), 0_i128);
        let mut requested = BTreeMap::new();
        // The first observation fixes the end, because a busy chain keeps growing.
        let mut first = None;
        let observation = loop {
            let Reading { events, observation } = follower.poll(node, position)?;
            let end = *first.get_or_insert(observation);
            if observation.event_count < end.event_count {
                return Err(ChainError::Behind("it has withdrawn finalised events".to_owned()));
            }
            for event in events.iter().filter(|event| event.number <= end.event_count) {
                let change = balance_change(event, &mut requested);
                if event.number <= self.status.event_count {
                    hash = hash_events(&hash, event);
                } else {
                    change_tokens += change;
                }
                position = Applied { event_count: event.number, event_block: event.block };
            }
            if position.event_count >= end.event_count {
                break end;
            }
        };
        let applied = self.status.event_count;
        if observation.block < self.status.event_block {
            return Err(ChainError::Behind(format!(
                "it has finalised block {}, and the ledger has applied an event of block {}",
                observation.block, self.status.event_block
            )));
        }
        let units = Units::of(&backing).map_or(0, |units| units.minor_per_token_unit());
        let held = u128::from(observation.balance_tokens) * units;
        let expected = money::units(&self.status.balance)
            .saturating_add_signed(change_tokens.saturating_mul(units.cast_signed()));
        let difference = if observation.event_count < applied {
            Some(format!(
                "the ledger has applied {applied} events, but the contract has only {}",
                observation.event_count
            ))
        } else if hash != self.events_hash {
            Some(format!("the {applied} events that the ledger has applied are not the contract's"))
        } else if held < expected {
            Some(format!(
                "the contract holds {} tokens at block {}, but the ledger expects {}",
                money::exact(held),
                observation.block,
                money::exact(expected)
            ))
        } else {
            None
        };
        Ok(ChainComparison { observation, difference })
    }
}

/// Returns the change of the contract's balance in an event. `requested` has the amounts of the open requests.
fn balance_change(event: &v1::ReserveEvent, requested: &mut BTreeMap<Vec<u8>, u64>) -> i128 {
    match &event.kind {
        Some(Kind::Swept(swept)) => swept.amount_tokens.into(),
        Some(Kind::Requested(request)) => {
            requested.extend(request.terms.iter().map(|of| (of.id.clone(), of.amount_tokens)));
            0
        }
        Some(Kind::Paid(paid)) => -i128::from(requested.remove(&paid.id).unwrap_or(0)),
        Some(Kind::Voided(voided)) => {
            requested.remove(&voided.id);
            -i128::from(voided.fee_tokens)
        }
        Some(
            Kind::SignersProposed(_)
            | Kind::SignersChanged(_)
            | Kind::SignersCancelled(_)
            | Kind::SignerRemoved(_)
            | Kind::PauseChanged(_),
        )
        | None => 0,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use matrixai_chain::Block;
    use std::ops::RangeInclusive;

    /// A finalised chain with event n in block n.
    struct Chain {
        events: Vec<v1::ReserveEvent>,
        block: u64,
        balance_tokens: u64,
    }

    impl ReserveReader for Chain {
        fn chain_id(&self) -> Result<u64, ChainError> {
            Ok(1)
        }

        fn finalized(&self) -> Result<Block, ChainError> {
            Ok(Block { number: self.block, time_s: 0, base_fee_wei: 0 })
        }

        fn check_code(&self, _: u64) -> Result<(), ChainError> {
            Ok(())
        }

        fn count_and_balance(&self, _: u64) -> Result<(u64, u64), ChainError> {
            Ok((self.events.len() as u64, self.balance_tokens))
        }

        fn numbered_events(
            &self,
            numbers: RangeInclusive<u64>,
            _: RangeInclusive<u64>,
        ) -> Result<Vec<v1::ReserveEvent>, ChainError> {
            Ok(self
                .events
                .iter()
                .filter(|event| numbers.contains(&event.number))
                .cloned()
                .collect())
        }
    }

    /// Returns a ledger that has applied 100 sweeps of 1 token and a request for 30, and a chain on which that
    /// request has been paid since.
    fn ledger_and_chain() -> (LedgerReserve, Chain) {
        let terms = v1::WithdrawalTerms { id: vec![7], amount_tokens: 30, ..Default::default() };
        let mut kinds =
            vec![Kind::Swept(v1::TokensSwept { account: vec![1], amount_tokens: 1 }); 100];
        kinds.push(Kind::Requested(v1::WithdrawalRequested {
            terms: Some(terms),
            ..Default::default()
        }));
        kinds.push(Kind::Paid(v1::WithdrawalPaid { id: vec![7] }));
        let event = |(number, kind)| v1::ReserveEvent {
            number,
            block: number,
            transaction: Vec::new(),
            kind: Some(kind),
        };
        let events: Vec<_> = (1..).zip(kinds).map(event).collect();
        let status = v1::GetReserveReply {
            backing: Some(v1::Backing { chain_id: 1, ..Default::default() }),
            event_count: 101,
            event_block: 101,
            balance: (100 * money::UNIT).to_string(),
            ..Default::default()
        };
        let events_hash = events[..101].iter().fold([0; 32], |hash, of| hash_events(&hash, of));
        (LedgerReserve { status, events_hash }, Chain { events, block: 200, balance_tokens: 70 })
    }

    fn difference(change: impl FnOnce(&mut Chain)) -> Result<Option<String>, ChainError> {
        let (ledger, mut chain) = ledger_and_chain();
        change(&mut chain);
        ledger.compare(&chain).map(|comparison| comparison.difference)
    }

    #[test]
    fn later_events_and_gifts_are_no_difference() {
        assert_eq!(difference(|_| {}), Ok(None));
        assert_eq!(difference(|chain| chain.balance_tokens = 71), Ok(None));
    }

    #[test]
    fn an_invented_event_a_changed_one_and_a_missing_token_are_differences() {
        let found = |change: fn(&mut Chain)| difference(change).unwrap().unwrap();
        assert!(found(|chain| chain.events.truncate(100)).contains("has only 100"));
        let redirect = |chain: &mut Chain| {
            let swept = v1::TokensSwept { account: vec![2], amount_tokens: 1 };
            chain.events[80].kind = Some(Kind::Swept(swept));
        };
        assert!(found(redirect).contains("are not the contract's"));
        assert!(found(|chain| chain.balance_tokens = 69).contains("holds 69 tokens"));
    }

    #[test]
    fn a_node_that_is_behind_proves_nothing() {
        let behind = difference(|chain| {
            chain.events.truncate(50);
            chain.block = 50;
        });
        assert!(matches!(behind, Err(ChainError::Behind(_))), "{behind:?}");
    }
}
