//! A model of a chain with finality and reorganisations, and of the nodes that serve it.

use super::{
    contract::{Account, Contract, Transaction},
    outcome::Counts,
};
use matrixai_chain::{Block, Call, ChainError, ReserveReader};
use matrixai_proto::v1::{self, reserve_event::Kind};
use std::{ops::RangeInclusive, rc::Rc};

pub(super) const CHAIN_ID: u64 = 31_337;

pub(super) struct Chain {
    /// The blocks by number. Block 0 has created the contract.
    blocks: Vec<ChainBlock>,
    finalized: usize,
    /// The events of those blocks, in order.
    pub(super) events: Vec<Event>,
    /// The highest number that an event has ever had.
    highest_number: u64,
    transactions: u64,
}

pub(super) struct Event {
    pub(super) wire: v1::ReserveEvent,
    /// The tokens that the event has moved into the contract for an account, or out of it.
    pub(super) moved: Option<(Account, i128)>,
}

struct ChainBlock {
    time_s: u64,
    contract: Rc<Contract>,
    transactions: Vec<Transaction>,
}

/// A node's deviation from the truth.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NodeFault {
    Down,
    Behind,
    OtherChain,
    LimitsRanges,
    TruncatesReplies,
    OmitsEvents,
    /// Calls the latest block finalised.
    Unfinalised,
    /// Doubles sweeps, and reports payments as voided so that they would be refunded.
    AltersEvents,
    /// Appends a copy of the last sweep.
    RepeatsSweep,
    /// Reports a time far ahead, and this balance.
    MisstatesState(u64),
}

/// A node of the chain, as a follower reads it.
pub(super) struct Node<'a> {
    pub(super) chain: &'a Chain,
    pub(super) fault: Option<NodeFault>,
}

impl NodeFault {
    /// The faults that any number of nodes may have at once.
    pub(super) const FAILURES: [Self; 6] = [
        Self::Down,
        Self::Behind,
        Self::OtherChain,
        Self::LimitsRanges,
        Self::TruncatesReplies,
        Self::OmitsEvents,
    ];
    /// The faults that a quorum of nodes must not share.
    pub(super) const LIES: [Self; 5] = [
        Self::Unfinalised,
        Self::AltersEvents,
        Self::RepeatsSweep,
        Self::MisstatesState(0),
        Self::MisstatesState(u64::MAX),
    ];
}

impl Chain {
    pub(super) fn new(contract: Contract, time_s: u64) -> Self {
        let block = ChainBlock { time_s, contract: Rc::new(contract), transactions: Vec::new() };
        Self {
            blocks: vec![block],
            finalized: 0,
            events: Vec::new(),
            highest_number: 0,
            transactions: 0,
        }
    }

    pub(super) fn latest(&self) -> &Contract {
        &self.blocks[self.height()].contract
    }

    pub(super) fn finalized(&self) -> &Contract {
        &self.blocks[self.finalized].contract
    }

    /// Appends a block with those of the transactions that do not revert.
    pub(super) fn mine(&mut self, candidates: Vec<Transaction>, time_s: u64, counts: &mut Counts) {
        let mut contract = self.blocks[self.height()].contract.clone();
        let mut transactions = Vec::new();
        for transaction in candidates {
            let Some(events) = Rc::make_mut(&mut contract).execute(&transaction, time_s) else {
                continue;
            };
            self.transactions += 1;
            for (kind, moved) in events {
                let number = self.events.len() as u64 + 1;
                if number <= self.highest_number {
                    counts.add("event number reused");
                }
                self.highest_number = self.highest_number.max(number);
                let wire = v1::ReserveEvent {
                    number,
                    block: self.blocks.len() as u64,
                    transaction: self.transactions.to_be_bytes().repeat(4),
                    kind: Some(kind),
                };
                self.events.push(Event { wire, moved });
            }
            transactions.push(transaction);
        }
        self.blocks.push(ChainBlock { time_s, contract, transactions });
    }

    /// Finalises all but this many of the latest blocks.
    pub(super) fn finalize(&mut self, lag: usize) {
        self.finalized = self.finalized.max(self.height().saturating_sub(lag));
    }

    /// Drops up to this many unfinalised blocks, and returns their requests of withdrawals, which
    /// anybody can submit again.
    pub(super) fn reorganise(&mut self, depth: usize) -> Vec<Transaction> {
        let height = self.height().saturating_sub(depth).max(self.finalized);
        let dropped = self.blocks.split_off(height + 1);
        self.events.truncate(self.latest().status().event_count as usize);
        let transactions = dropped.into_iter().flat_map(|block| block.transactions);
        transactions.filter(|it| matches!(it, Transaction::Call(Call::Request { .. }))).collect()
    }

    const fn height(&self) -> usize {
        self.blocks.len() - 1
    }
}

impl Node<'_> {
    fn head(&self) -> usize {
        match self.fault {
            Some(NodeFault::Behind) => self.chain.finalized.saturating_sub(3),
            Some(NodeFault::Unfinalised) => self.chain.height(),
            _ => self.chain.finalized,
        }
    }

    /// Returns the genuine events up to the node's finalised block.
    fn events(&self) -> &[Event] {
        &self.chain.events[..self.chain.blocks[self.head()].contract.status().event_count as usize]
    }

    fn repeated_sweep(&self) -> Option<v1::ReserveEvent> {
        if self.fault != Some(NodeFault::RepeatsSweep) {
            return None;
        }
        let mut events = self.events().iter().map(|event| &event.wire);
        let sweep = events.rfind(|event| matches!(event.kind, Some(Kind::Swept(_))))?;
        let (number, block) = (self.events().len() as u64 + 1, self.head() as u64);
        Some(v1::ReserveEvent { number, block, ..sweep.clone() })
    }
}

impl ReserveReader for Node<'_> {
    fn chain_id(&self) -> Result<u64, ChainError> {
        match self.fault {
            Some(NodeFault::Down) => Err(ChainError::Unreachable(String::new())),
            Some(NodeFault::OtherChain) => Ok(CHAIN_ID + 1),
            _ => Ok(CHAIN_ID),
        }
    }

    fn finalized(&self) -> Result<Block, ChainError> {
        let ahead_s = if let Some(NodeFault::MisstatesState(_)) = self.fault { 1 << 40 } else { 0 };
        let time_s = self.chain.blocks[self.head()].time_s + ahead_s;
        Ok(Block { number: self.head() as u64, time_s, base_fee_wei: 0 })
    }

    fn check_code(&self, _: u64) -> Result<(), ChainError> {
        Ok(())
    }

    fn count_and_balance(&self, block: u64) -> Result<(u64, u64), ChainError> {
        let status = self.chain.blocks[block as usize].contract.status();
        let count = status.event_count + u64::from(self.repeated_sweep().is_some());
        match self.fault {
            Some(NodeFault::MisstatesState(balance)) => Ok((count, balance)),
            _ => Ok((count, status.balance_tokens)),
        }
    }

    fn numbered_events(
        &self,
        numbers: RangeInclusive<u64>,
        blocks: RangeInclusive<u64>,
    ) -> Result<Vec<v1::ReserveEvent>, ChainError> {
        let genuine = self.events().iter().skip(*numbers.start() as usize - 1);
        let mut events: Vec<_> = genuine.map(|event| event.wire.clone()).collect();
        events.extend(self.repeated_sweep());
        events.retain(|event| numbers.contains(&event.number) && blocks.contains(&event.block));
        match self.fault {
            Some(NodeFault::LimitsRanges) if blocks.end() - blocks.start() >= 2 => {
                return Err(ChainError::TooLarge);
            }
            Some(NodeFault::TruncatesReplies) => events.truncate(1),
            Some(NodeFault::OmitsEvents) => events.retain(|event| event.number % 3 != 0),
            Some(NodeFault::AltersEvents) => events.iter_mut().for_each(alter),
            _ => {}
        }
        Ok(events)
    }
}

fn alter(event: &mut v1::ReserveEvent) {
    match &mut event.kind {
        Some(Kind::Swept(swept)) => swept.amount_tokens *= 2,
        Some(Kind::Paid(paid)) => {
            let voided = v1::WithdrawalVoided { id: paid.id.clone(), fee_tokens: 0 };
            event.kind = Some(Kind::Voided(voided));
        }
        _ => {}
    }
}
