//! Reads the state and the events of one reserve contract through one node.

use crate::{
    Hash,
    abi::{self, narrow, word},
    address::Address,
    error::{ChainError, Result, malformed},
    event::decode_event,
    follower::{Applied, ReserveReader},
    message::Signers,
    node::{Block, BlockTag, ChainNode},
    pay_in::pay_in_address,
};
use alloy_primitives::U256;
use alloy_sol_types::SolCall;
use matrixai_proto::v1::{self, reserve_event::Kind};
use std::{collections::BTreeMap, ops::RangeInclusive};

const RECENT_QUERIES_MAX: usize = 32;
/// The length of the first query for recent events. Finality lags by fewer blocks on most chains.
const RECENT_QUERY_BLOCKS: u64 = 2_000;

/// A reserve contract on the chain of a node. Its methods block, and fail as those of the node do.
#[derive(Debug, Clone)]
pub struct Reserve {
    pub node: ChainNode,
    pub contract: Address,
    pub token: Address,
}

/// The mutable state of the contract at one block.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReserveStatus {
    pub paused: bool,
    pub event_count: u64,
    pub signers: Signers,
    /// The pending proposal of signers, and the chain's time from which it can take effect.
    pub proposed: Option<(Signers, u64)>,
    pub proposal_nonce: u64,
    pub pause_nonce: u64,
    pub guardian_nonce: u64,
    /// The amount that the contract can still pay in the block's UTC day.
    pub cap_left_tokens: u64,
    pub balance_tokens: u64,
}

/// The contract's record of a withdrawal's id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WithdrawalStatus {
    Unused,
    Requested { receiver: Address, amount_tokens: u64, due_s: u64 },
    Paid,
    Voided,
}

impl Reserve {
    /// Selects the contract of a genesis, without a request to the node.
    pub fn new(node: ChainNode, backing: &v1::Backing) -> Result<Self> {
        match (Address::from_slice(&backing.contract), Address::from_slice(&backing.token)) {
            (Some(contract), Some(token)) => Ok(Self { node, contract, token }),
            _ => Err(ChainError::WrongContract("the genesis has a malformed address".to_owned())),
        }
    }

    /// Reads all fields at the same block.
    pub fn status(&self, at: BlockTag) -> Result<ReserveStatus> {
        let at = match at {
            BlockTag::Number(_) => at,
            _ => BlockTag::Number(self.node.block(at)?.number),
        };
        let current = self.node.view(self.contract, &abi::signersCall {}, at)?;
        let proposal = self.node.view(self.contract, &abi::proposalCall {}, at)?;
        let proposed = Signers::from_abi(proposal.signers, proposal.threshold);
        Ok(ReserveStatus {
            paused: self.node.view(self.contract, &abi::pausedCall {}, at)?,
            event_count: self.event_count(at)?,
            signers: Signers::from_abi(current.signers, current.threshold),
            proposed: (!proposed.addresses.is_empty()).then_some((proposed, narrow(proposal.due))),
            proposal_nonce: self.number(&abi::signers_nonceCall {}, at)?,
            pause_nonce: self.number(&abi::pause_nonceCall {}, at)?,
            guardian_nonce: self.number(&abi::guardian_nonceCall {}, at)?,
            cap_left_tokens: self.number(&abi::cap_leftCall {}, at)?,
            balance_tokens: self.node.token_balance(self.token, self.contract, at)?,
        })
    }

    pub fn event_count(&self, at: BlockTag) -> Result<u64> {
        self.number(&abi::event_countCall {}, at)
    }

    pub fn guardians(&self) -> Result<Signers> {
        let (node, at) = (&self.node, BlockTag::Latest);
        let threshold = node.view(self.contract, &abi::guardian_thresholdCall {}, at)?;
        Ok(Signers::from_abi(node.view(self.contract, &abi::guardiansCall {}, at)?, threshold))
    }

    pub fn withdrawal_status(&self, id: &Hash, at: BlockTag) -> Result<WithdrawalStatus> {
        let record =
            self.node.view(self.contract, &abi::withdrawalCall { id: (*id).into() }, at)?;
        match record.status {
            0 => Ok(WithdrawalStatus::Unused),
            1 => Ok(WithdrawalStatus::Requested {
                receiver: Address::from_abi(record.receiver),
                amount_tokens: narrow(record.amount),
                due_s: narrow(record.due),
            }),
            2 => Ok(WithdrawalStatus::Paid),
            3 => Ok(WithdrawalStatus::Voided),
            _ => Err(malformed("the status of a withdrawal")),
        }
    }

    pub fn pay_in_address(&self, account: &[u8; 20]) -> Address {
        pay_in_address(self.contract, self.token, account)
    }

    /// Returns the events in the blocks `from..=to` with one query. They need not be finalised, and
    /// the node may have omitted some.
    pub fn events(&self, from: u64, to: u64) -> Result<Vec<v1::ReserveEvent>> {
        self.node.logs(self.contract, &[], from, to)?.iter().map(decode_event).collect()
    }

    /// Returns the events after the applied ones and up to a block, in order. They need not be
    /// finalised. The search runs backwards, because the last applied event may be months old.
    pub fn unapplied_events(&self, applied: Applied, block: u64) -> Result<Vec<v1::ReserveEvent>> {
        let count = self.event_count(BlockTag::Number(block))?;
        let wanted = count.saturating_sub(applied.event_count);
        let (mut events, mut to, mut blocks) = (BTreeMap::new(), block, RECENT_QUERY_BLOCKS);
        for _ in 0..RECENT_QUERIES_MAX {
            if events.len() as u64 == wanted || to < applied.event_block {
                break;
            }
            let from = to.saturating_sub(blocks - 1).max(applied.event_block);
            match self.events(from, to) {
                Err(error) if error.may_be_a_limit() && from < to => {
                    blocks = (to - from).div_ceil(2);
                }
                found => {
                    let found = found?.into_iter().map(|event| (event.number, event));
                    events.extend(found.filter(|(n, _)| applied.event_count < *n && *n <= count));
                    let Some(earlier) = from.checked_sub(1) else { break };
                    to = earlier;
                }
            }
        }
        let found = |number: &u64| events.contains_key(number);
        match (applied.event_count..count).map(|before| before + 1).find(|number| !found(number)) {
            Some(missing) => Err(ChainError::MissingEvent(missing)),
            None => Ok(events.into_values().collect()),
        }
    }

    /// Returns the tokens that are on their way to an account. Both amounts are read at the latest
    /// block, so a sweep moves tokens from one to the other and never counts them twice.
    pub fn pending_pay_in(
        &self,
        account: &[u8; 20],
        applied: Applied,
    ) -> Result<v1::GetPayInReply> {
        let block = self.node.block(BlockTag::Latest)?.number;
        let address = self.pay_in_address(account);
        let waiting_tokens =
            self.node.token_balance(self.token, address, BlockTag::Number(block))?;
        let swept = self.unapplied_events(applied, block)?.into_iter().map(|it| match it.kind {
            Some(Kind::Swept(swept)) if swept.account == account => swept.amount_tokens,
            _ => 0,
        });
        let swept_tokens = swept.fold(0, u64::saturating_add);
        Ok(v1::GetPayInReply { waiting_tokens, swept_tokens, unavailable: String::new() })
    }

    pub(crate) fn number(&self, view: &impl SolCall<Return = U256>, at: BlockTag) -> Result<u64> {
        self.node.view(self.contract, view, at).map(narrow)
    }
}

impl ReserveReader for Reserve {
    fn chain_id(&self) -> Result<u64> {
        self.node.chain_id()
    }

    fn finalized(&self) -> Result<Block> {
        self.node.block(BlockTag::Finalized)
    }

    fn check_code(&self, block: u64) -> Result<()> {
        self.node.require_reserve_code(self.contract, BlockTag::Number(block))
    }

    fn count_and_balance(&self, block: u64) -> Result<(u64, u64)> {
        let at = BlockTag::Number(block);
        Ok((self.event_count(at)?, self.node.token_balance(self.token, self.contract, at)?))
    }

    fn numbered_events(
        &self,
        numbers: RangeInclusive<u64>,
        blocks: RangeInclusive<u64>,
    ) -> Result<Vec<v1::ReserveEvent>> {
        let numbers: Vec<Hash> = numbers.map(|number| word(number).to_be_bytes()).collect();
        let topics: [&[Hash]; 2] = [&[], &numbers];
        let logs = self.node.logs(self.contract, &topics, *blocks.start(), *blocks.end())?;
        logs.iter().map(decode_event).collect()
    }
}
