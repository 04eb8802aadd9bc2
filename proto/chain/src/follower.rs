//! Follows the finalised events of the reserve contract through one node.
//!
//! The contract numbers its events and counts them, so the follower knows exactly which ones it
//! lacks and asks for those numbers. A reply is therefore small however many events a block has, and
//! a node cannot omit an event unnoticed. The follower keeps no event between polls, so that nothing
//! which a faulty node has said outlives the fault.

use crate::{
    error::{ChainError, Result},
    node::Block,
};
use matrixai_proto::v1;
use std::ops::RangeInclusive;

/// The maximum number of events that one poll returns, which is the limit of `ReportChain`.
pub const EVENTS_PER_POLL_MAX: u64 = 64;
const QUERIES_PER_POLL_MAX: usize = 32;
const QUERY_BLOCKS_MAX: u64 = 10_000;

/// The follower's view of a node. [`Reserve`](crate::Reserve) implements it, and so does the
/// simulation's model of a chain.
pub trait ReserveReader {
    fn chain_id(&self) -> Result<u64>;
    fn finalized(&self) -> Result<Block>;
    /// Fails unless the contract's address has the reserve contract's code at this block.
    fn check_code(&self, block: u64) -> Result<()>;
    /// Returns the contract's number of events and its balance of tokens at this block.
    fn count_and_balance(&self, block: u64) -> Result<(u64, u64)>;
    /// Returns the events in these blocks that have these numbers, or some of them, in any order.
    fn numbered_events(
        &self,
        numbers: RangeInclusive<u64>,
        blocks: RangeInclusive<u64>,
    ) -> Result<Vec<v1::ReserveEvent>>;
}

/// The number of events that the ledger has applied, and the block of the last one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Applied {
    pub event_count: u64,
    pub event_block: u64,
}

/// The result of one poll.
#[derive(Debug, Clone, PartialEq)]
pub struct Reading {
    /// Consecutive events after the applied ones. The observation may count further events, which
    /// later polls return.
    pub events: Vec<v1::ReserveEvent>,
    pub observation: v1::ChainObservation,
}

/// The position and the pace of a scan of the contract's logs.
#[derive(Debug, Clone)]
pub struct Follower {
    chain_id: u64,
    first_block: u64,
    has_checked_code: bool,
    /// According to the node, no event after the first `searched_count` precedes `searched_block`.
    searched_count: u64,
    searched_block: u64,
    /// The number of blocks in one query. It halves when the node refuses, and doubles with each poll.
    query_blocks: u64,
    /// The limit on that growth, for nodes that answer a long query with nothing instead of an error.
    query_blocks_max: u64,
}

impl Follower {
    pub const fn new(backing: &v1::Backing) -> Self {
        Self {
            chain_id: backing.chain_id,
            first_block: backing.first_block,
            has_checked_code: false,
            searched_count: 0,
            searched_block: 0,
            query_blocks: QUERY_BLOCKS_MAX,
            query_blocks_max: QUERY_BLOCKS_MAX,
        }
    }

    /// Observes the contract at the node's finalised block, and returns the next events after the
    /// applied ones. `applied` may move backwards, as it does after a restore.
    ///
    /// # Errors
    /// Fails if the node is down, behind or on another chain, or if it withholds the next event.
    /// The caller polls again later.
    pub fn poll(&mut self, node: &impl ReserveReader, applied: Applied) -> Result<Reading> {
        let observation = self.observe(node, applied)?;
        self.query_blocks = (self.query_blocks * 2).min(self.query_blocks_max);
        if observation.event_count == applied.event_count {
            self.searched_count = applied.event_count;
            self.searched_block = observation.block;
            self.query_blocks_max = QUERY_BLOCKS_MAX;
            return Ok(Reading { events: Vec::new(), observation });
        }
        let mut events = Vec::new();
        match self.scan(node, applied, &observation, &mut events) {
            Err(error) if events.is_empty() => Err(error),
            _ => Ok(Reading { events, observation }),
        }
    }

    fn observe(
        &mut self,
        node: &impl ReserveReader,
        applied: Applied,
    ) -> Result<v1::ChainObservation> {
        // Every poll checks the chain, because another node may start at the same URL, and a contract
        // on a test chain can have the same address and code.
        let actual = node.chain_id()?;
        if actual != self.chain_id {
            return Err(ChainError::WrongChain { expected: self.chain_id, actual });
        }
        let Block { number: block, time_s: block_time_s, .. } = node.finalized()?;
        let needed = applied.event_block.max(self.first_block);
        if block < needed {
            return Err(ChainError::Behind(format!(
                "it has finalised block {block}, and the ledger needs block {needed}"
            )));
        }
        if !self.has_checked_code {
            node.check_code(block)?;
            self.has_checked_code = true;
        }
        let (event_count, balance_tokens) = node.count_and_balance(block)?;
        if event_count < applied.event_count {
            return Err(ChainError::Behind(format!(
                "it has finalised {event_count} events of the reserve contract, and the ledger has \
                 applied {}",
                applied.event_count
            )));
        }
        Ok(v1::ChainObservation { block, block_time_s, event_count, balance_tokens })
    }

    fn scan(
        &mut self,
        node: &impl ReserveReader,
        applied: Applied,
        observed: &v1::ChainObservation,
        events: &mut Vec<v1::ReserveEvent>,
    ) -> Result<()> {
        let mut from = applied.event_block.max(self.first_block);
        if self.searched_count <= applied.event_count && self.searched_block <= observed.block {
            from = from.max(self.searched_block);
        }
        let wanted = (observed.event_count - applied.event_count).min(EVENTS_PER_POLL_MAX);
        let last = applied.event_count + wanted;
        let mut query_events = EVENTS_PER_POLL_MAX;
        for query in 1..=QUERIES_PER_POLL_MAX {
            let next = applied.event_count + events.len() as u64 + 1;
            let to = from.saturating_add(self.query_blocks - 1).min(observed.block);
            let numbers = next..=next.saturating_add(query_events - 1).min(last);
            let mut found = match node.numbered_events(numbers.clone(), from..=to) {
                Ok(found) => found,
                Err(error) => {
                    // A query that timed out is also shortened, but only for the next poll. That poll
                    // doubles the length first, so halving it would repeat the same query for ever.
                    let divisor = if error.may_be_a_limit() { 2 } else { 4 };
                    self.query_blocks = (to - from).div_ceil(divisor).max(1);
                    let is_smallest = from == to && query_events == 1;
                    if !error.may_be_a_limit() || is_smallest || query == QUERIES_PER_POLL_MAX {
                        return Err(error);
                    }
                    if from == to {
                        query_events /= 2;
                    }
                    continue;
                }
            };
            found.retain(|event| numbers.contains(&event.number));
            found.sort_by_key(|event| event.number);
            let (had, has_later_events) = (events.len(), !found.is_empty());
            for (event, number) in found.into_iter().zip(numbers) {
                if event.number != number || !(from..=to).contains(&event.block) {
                    break;
                }
                // The reply may be truncated, so the next query starts in this event's own block.
                from = event.block;
                events.push(event);
            }
            if events.len() == had {
                if has_later_events && query_events > 1 {
                    query_events = 1;
                } else if to < observed.block {
                    from = to + 1;
                } else {
                    self.start_again();
                    return Err(ChainError::MissingEvent(next));
                }
            }
            self.searched_count = applied.event_count;
            self.searched_block = events.first().map_or(from, |event| event.block);
            if events.len() as u64 == wanted {
                break;
            }
        }
        Ok(())
    }

    /// Forgets the position after the scan has missed an event, and tries another length of queries.
    fn start_again(&mut self) {
        self.searched_block = 0;
        self.query_blocks_max = match self.query_blocks_max / 10 {
            0 => QUERY_BLOCKS_MAX,
            shorter => shorter,
        };
    }
}
