//! A chain node in memory, with a transaction pool that follows Geth's rules, and a sender that uses it.

use super::*;
use crate::{
    SpendingLimits,
    chain::{Answer, Chain, WalletState},
    fees::Fees,
    report::{Problem, Task},
    round::{Sender, Update},
};
use matrixai_chain::{
    Block, BlockTag, Call, ChainError, WithdrawalStatus, keccak256, pay_in_address,
};
use std::{cell::RefCell, collections::BTreeMap};

pub(super) const GWEI: u128 = 1_000_000_000;
pub(super) const GAS: u64 = 100_000;
pub(super) const FINALITY_BLOCKS: usize = 5;
pub(super) const LIMITS: SpendingLimits =
    SpendingLimits { gas_price_wei_max: 100 * GWEI, ether_price_tokens: None, replace_after_s: 3 };

/// The state after one block.
#[derive(Clone, Default)]
pub(super) struct State {
    pub(super) status: ReserveStatus,
    pub(super) withdrawals: BTreeMap<Hash, WithdrawalStatus>,
    pub(super) tokens: BTreeMap<Address, u64>,
    pub(super) ether_wei: u128,
    /// The sender's mined transactions in order of nonce, with whether each has succeeded.
    pub(super) mined: Vec<(Hash, Task, bool)>,
    transfers: Vec<(Address, u64)>,
}

#[derive(Default)]
pub(super) struct Node {
    pub(super) blocks: Vec<State>,
    pub(super) pool: BTreeMap<u64, (Hash, Call, Fees)>,
    pub(super) base_fee_wei: u128,
    /// The lowest priority fee that gets a transaction into a block, which the node does not suggest.
    pub(super) priority_wei_min: u128,
    pub(super) is_down: bool,
    pub(super) loses_replies: bool,
    pub(super) is_another_chain: bool,
    pub(super) log_blocks_max: u64,
    /// A block that has more transfers than the node returns.
    pub(super) oversized_block: Option<u64>,
    pub(super) omits_logs: bool,
    pub(super) refuses_receipts: bool,
    /// The accounts whose pay-in addresses the token has blocked.
    pub(super) blocked: Vec<AccountId>,
    pub(super) balance_reads: usize,
    pub(super) simulations: usize,
    /// The fees of every transaction that the pool has accepted.
    pub(super) accepted: Vec<Fees>,
}

pub(super) struct World {
    node: RefCell<Node>,
    pub(super) sender: Sender,
    pub(super) limits: SpendingLimits,
    /// The replies of each coordinator, or `None` while it is down.
    pub(super) ledgers: Vec<Option<LedgerView>>,
    accounts: Vec<AccountId>,
    now_s: u64,
}

impl Node {
    pub(super) fn head(&mut self) -> &mut State {
        self.blocks.last_mut().unwrap()
    }

    /// Builds a block, which takes one second.
    pub(super) fn mine(&mut self) {
        let next = State { transfers: Vec::new(), ..self.head().clone() };
        self.blocks.push(next);
        loop {
            let nonce = self.head().mined.len() as u64;
            let Some((hash, call, fees)) = self.pool.get(&nonce).cloned() else { break };
            let Some(room_wei) = fees.max_wei.checked_sub(self.base_fee_wei) else { break };
            let priority_wei = fees.priority_wei.min(room_wei);
            if priority_wei < self.priority_wei_min {
                break;
            }
            self.pool.remove(&nonce);
            let (has_succeeded, price_wei) =
                (self.execute(&call), self.base_fee_wei + priority_wei);
            self.head().ether_wei -= u128::from(GAS) * price_wei;
            self.head().mined.push((hash, Task::of(&call), has_succeeded));
        }
    }

    /// Transfers tokens to an account's pay-in address in a new block.
    pub(super) fn pay_in(&mut self, accounts: impl IntoIterator<Item = usize>, tokens: u64) {
        self.mine();
        for number in accounts {
            let address = pay_in_address(CONTRACT, TOKEN, &account(number));
            *self.head().tokens.entry(address).or_default() += tokens;
            self.head().transfers.push((address, tokens));
        }
    }

    /// Applies a call to the latest block, as anybody's transaction would. It does not check signatures.
    pub(super) fn execute(&mut self, call: &Call) -> bool {
        let time_s = START_S + self.blocks.len() as u64 - 1;
        let is_blocked = matches!(call, Call::Sweep { account } if self.blocked.contains(account));
        let state = self.head();
        if state.status.paused || is_blocked {
            return false;
        }
        match call {
            Call::Sweep { account } => {
                let address = pay_in_address(CONTRACT, TOKEN, account);
                let is_enough = state.tokens.get(&address).is_some_and(|of| *of >= MINIMUM);
                is_enough && state.tokens.remove(&address).is_some()
            }
            Call::Request { terms, .. } if !state.withdrawals.contains_key(&terms.id) => {
                let Withdrawal { receiver, amount_tokens, .. } = *terms;
                let due_s = time_s + DELAY_S;
                let requested = WithdrawalStatus::Requested { receiver, amount_tokens, due_s };
                state.withdrawals.insert(terms.id, requested).is_none()
            }
            Call::Pay { id } => match state.withdrawals.get(id) {
                Some(&WithdrawalStatus::Requested { due_s, .. }) if due_s <= time_s => {
                    state.withdrawals.insert(*id, WithdrawalStatus::Paid).is_some()
                }
                _ => false,
            },
            Call::Pause { .. } => {
                state.status.paused = true;
                true
            }
            _ => false,
        }
    }

    /// Drops the latest blocks with their transactions.
    pub(super) fn reorganise(&mut self, depth: usize) {
        assert!(depth <= FINALITY_BLOCKS);
        self.blocks.truncate(self.blocks.len() - depth);
    }

    /// Returns the numbers of the sender's transactions that have succeeded and that have reverted.
    pub(super) fn outcomes(&mut self) -> (usize, usize) {
        let succeeded = self.head().mined.iter().filter(|(.., ok)| *ok).count();
        (succeeded, self.head().mined.len() - succeeded)
    }
}

impl World {
    /// Starts a sender that has read the balances of this many accounts, and hears of two coordinators.
    pub(super) fn new(accounts: usize, limits: SpendingLimits) -> Self {
        let genesis = State { status: status(), ether_wei: GWEI * GWEI, ..State::default() };
        let node = Node {
            blocks: vec![genesis; FINALITY_BLOCKS + 1],
            base_fee_wei: 10 * GWEI,
            log_blocks_max: u64::MAX,
            ..Node::default()
        };
        let mut world = Self {
            node: RefCell::new(node),
            sender: Sender::new(backing(), (CONTRACT, TOKEN), limits, 2),
            limits,
            ledgers: vec![Some(ledger(Vec::new())); 2],
            accounts: (0..accounts).map(account).collect(),
            now_s: 0,
        };
        world.restart();
        world.run(accounts / crate::pay_ins::READS_MAX + 1);
        world
    }

    pub(super) fn node(&mut self) -> &mut Node {
        self.node.get_mut()
    }

    /// Replaces the sender by a new one, as after kill -9.
    pub(super) fn restart(&mut self) {
        self.sender = Sender::new(backing(), (CONTRACT, TOKEN), self.limits, 2);
        let accounts = self.accounts.clone();
        self.sender.hear(0, Ok(Update { accounts, has_all_accounts: true, ..Update::default() }));
    }

    pub(super) fn set_ledger(&mut self, ledger: LedgerView) {
        self.ledgers.fill(Some(ledger));
    }

    /// Runs a round without a new block.
    pub(super) fn round(&mut self) -> Option<Problem> {
        for (coordinator, view) in self.ledgers.iter().cloned().enumerate() {
            let update = view.map(|view| Update { view, ..Update::default() });
            self.sender.hear(coordinator, update.ok_or_else(|| "down".to_owned()));
        }
        self.now_s += 1;
        self.sender.round(&self.node, self.now_s).problem
    }

    /// Alternates rounds and blocks, and returns the last round's problem.
    pub(super) fn run(&mut self, rounds: usize) -> Option<Problem> {
        let mut problem = None;
        for _ in 0..rounds {
            problem = self.round();
            self.node().mine();
        }
        problem
    }
}

fn answer<T>(node: &RefCell<Node>, reply: impl FnOnce(&mut Node) -> Answer<T>) -> Answer<T> {
    let node = &mut *node.borrow_mut();
    if node.is_down { Err(ChainError::Unreachable("down".to_owned())) } else { reply(node) }
}

fn refusal<T>(message: &str) -> Answer<T> {
    Err(ChainError::Refused { code: -32_000, message: message.to_owned() })
}

impl Chain for RefCell<Node> {
    fn verify(&self) -> Answer<()> {
        let wrong = ChainError::WrongChain { expected: 5, actual: 6 };
        answer(self, |node| if node.is_another_chain { Err(wrong) } else { Ok(()) })
    }

    fn block(&self, tag: BlockTag) -> Answer<Block> {
        let depth = if matches!(tag, BlockTag::Finalized) { FINALITY_BLOCKS } else { 0 };
        answer(self, |node| {
            let number = (node.blocks.len() - 1).saturating_sub(depth) as u64;
            Ok(Block { number, time_s: START_S + number, base_fee_wei: node.base_fee_wei })
        })
    }

    fn status(&self, block: u64) -> Answer<ReserveStatus> {
        answer(self, |node| Ok(node.blocks[block as usize].status.clone()))
    }

    fn withdrawal(&self, id: &Hash, block: u64) -> Answer<WithdrawalStatus> {
        answer(self, |node| {
            let known = node.blocks[block as usize].withdrawals.get(id);
            Ok(known.copied().unwrap_or(WithdrawalStatus::Unused))
        })
    }

    fn token_balance(&self, owner: Address, block: u64) -> Answer<u64> {
        answer(self, |node| {
            node.balance_reads += 1;
            Ok(node.blocks[block as usize].tokens.get(&owner).copied().unwrap_or(0))
        })
    }

    fn transfers(&self, receivers: &[Address], from: u64, to: u64) -> Answer<Vec<(Address, u64)>> {
        answer(self, |node| {
            let is_oversized = node.oversized_block.is_some_and(|at| (from..=to).contains(&at));
            if is_oversized || to - from >= node.log_blocks_max || receivers.len() > 1_000 {
                return refusal("the query is too large");
            }
            let blocks = node.blocks[from as usize..=to as usize].iter();
            let all = blocks.flat_map(|block| &block.transfers).filter(|_| !node.omits_logs);
            Ok(all
                .filter(|(to, _)| receivers.is_empty() || receivers.contains(to))
                .copied()
                .collect())
        })
    }

    fn wallet(&self) -> Answer<WalletState> {
        answer(self, |node| {
            let (ether_wei, nonce) = (node.head().ether_wei, node.head().mined.len() as u64);
            let pool_nonce = (nonce..).find(|nonce| !node.pool.contains_key(nonce)).unwrap();
            Ok(WalletState { ether_wei, nonce, pool_nonce })
        })
    }

    fn priority_fee(&self) -> Answer<u128> {
        answer(self, |_| Ok(GWEI))
    }

    fn simulate(&self, call: &Call) -> Answer<u64> {
        answer(self, |node| {
            node.simulations += 1;
            let before = node.head().clone();
            let has_succeeded = node.execute(call);
            *node.head() = before;
            if has_succeeded { Ok(GAS) } else { Err(ChainError::Reverted("no".to_owned())) }
        })
    }

    fn send(&self, call: &Call, nonce: u64, gas_limit: u64, fees: Fees) -> Answer<Hash> {
        assert!(gas_limit > GAS && fees.priority_wei <= fees.max_wei, "{fees:?}");
        let hash = keccak256(format!("{:?} {nonce} {fees:?}", Task::of(call)).as_bytes());
        answer(self, |node| {
            let is_raised = |old: u128, new: u128| new >= old + old / 10 && new > old;
            match node.pool.get(&nonce) {
                Some((known, ..)) if *known == hash => return Ok(hash),
                Some((.., old))
                    if !is_raised(old.max_wei, fees.max_wei)
                        || !is_raised(old.priority_wei, fees.priority_wei) =>
                {
                    return refusal("replacement transaction underpriced");
                }
                _ => {}
            }
            assert!(nonce >= node.head().mined.len() as u64);
            assert!(u128::from(gas_limit) * fees.max_wei <= node.head().ether_wei);
            node.pool.insert(nonce, (hash, call.clone(), fees));
            node.accepted.push(fees);
            if node.loses_replies {
                Err(ChainError::Unreachable("lost".to_owned()))
            } else {
                Ok(hash)
            }
        })
    }

    fn has_succeeded(&self, transaction: &Hash) -> Answer<Option<bool>> {
        answer(self, |node| {
            if node.refuses_receipts {
                return refusal("the receipt is missing");
            }
            Ok(node.head().mined.iter().find(|(hash, ..)| hash == transaction).map(|of| of.2))
        })
    }
}
