//! Finds the pay-in addresses that hold enough tokens for a sweep.
//!
//! Reading a million balances takes hours, so each balance is read once when its account becomes known, and
//! again when the token's `Transfer` logs suggest that it has reached the minimum. Dust therefore costs no
//! request, and other tokens are never seen. The logs are only hints: a slow cycle over all addresses finds
//! any payment that they have missed.

use crate::{
    chain::{Answer, Chain},
    plan::AccountId,
};
use matrixai_chain::{Address, ChainError, pay_in_address};
use std::collections::{BTreeMap, HashMap, VecDeque, hash_map::Entry};

/// The most coordinators whose lists are kept apart. Each has two bits in [`Watched::listed_by`].
pub(crate) const COORDINATORS_MAX: usize = 32;
/// The most accounts, and the most newcomers, that one coordinator can have watched. The oldest are forgotten.
const ACCOUNTS_MAX: usize = 2_000_000;
// Unoptimised tests need milliseconds to derive one address.
pub(crate) const NEWCOMERS_MAX: usize = if cfg!(test) { 256 } else { 16_384 };
/// The most balances that one round reads because of hints, and the most that it reads for the first time.
pub(crate) const READS_MAX: usize = 64;
/// The most receivers that a request for logs names. With more, the sender filters all transfers itself.
const FILTERED_RECEIVERS_MAX: usize = 500;
/// The most blocks in one request for logs, and the most requests of one cursor in a round.
const SPAN_BLOCKS_MAX: u64 = 1_000;
const LOG_REQUESTS_MAX: usize = 4;
/// The number of failed requests for the logs of a single block after which a cursor skips that block. A node
/// never serves a block that has more transfers than its limit, and that must not hide all later payments.
const BLOCK_FAILURES_MAX: usize = 12;
/// The number of blocks that are searched for payments that arrived while the sender was not running.
const LOOK_BACK_BLOCKS: u64 = 10_000;
/// The most balances that wait for the finality of the block at which they were read.
const RECHECKS_MAX: usize = 100_000;

pub(crate) struct PayIns {
    contract: Address,
    token: Address,
    minimum_tokens: u64,
    watched: HashMap<Address, Watched>,
    /// Each coordinator's accounts and newcomers. They are kept apart, so that a dishonest coordinator's
    /// invented ids can neither displace nor delay those of the others.
    lists: Vec<List>,
    next_list: usize,
    /// The addresses to read next, with whether to read them once more after finality.
    hinted: BTreeMap<Address, bool>,
    /// The addresses that were found empty at a block that a reorganisation may still replace.
    rechecks: VecDeque<(u64, Address)>,
    funded: BTreeMap<AccountId, u64>,
    /// The last blocks whose logs have been read, as latest and as finalised ones. Reading each block twice
    /// finds the transfers that a reorganisation has moved into blocks that were read before.
    scanned: Option<[u64; 2]>,
    /// For each cursor, the number of failed requests for its next block alone.
    block_failures: [usize; 2],
    span_blocks: u64,
    has_looked_back: bool,
}

struct Watched {
    account: AccountId,
    /// The balance when it was last read, plus the transfers since then, some of which count twice.
    tokens: u64,
    is_read: bool,
    listed_by: u64,
}

#[derive(Default)]
struct List {
    addresses: VecDeque<Address>,
    unread: VecDeque<Address>,
    /// The position of the slow cycle.
    position: usize,
}

impl PayIns {
    pub(crate) fn new(
        contract: Address,
        token: Address,
        minimum_tokens: u64,
        coordinators: usize,
    ) -> Self {
        assert!((1..=COORDINATORS_MAX).contains(&coordinators));
        Self {
            contract,
            token,
            minimum_tokens,
            watched: HashMap::new(),
            lists: (0..2 * coordinators).map(|_| List::default()).collect(),
            next_list: 0,
            hinted: BTreeMap::new(),
            rechecks: VecDeque::new(),
            funded: BTreeMap::new(),
            scanned: None,
            block_failures: [0; 2],
            span_blocks: SPAN_BLOCKS_MAX,
            has_looked_back: false,
        }
    }

    pub(crate) fn watch_accounts(&mut self, coordinator: usize, accounts: &[AccountId]) {
        self.watch(2 * coordinator, ACCOUNTS_MAX, accounts);
    }

    pub(crate) fn watch_newcomers(&mut self, coordinator: usize, accounts: &[AccountId]) {
        self.watch(2 * coordinator + 1, NEWCOMERS_MAX, accounts);
    }

    /// Searches recent blocks once. The caller waits until the accounts are known.
    pub(crate) fn look_back(&mut self) {
        if let Some([_, finalised]) = &mut self.scanned
            && !std::mem::replace(&mut self.has_looked_back, true)
        {
            *finalised = finalised.saturating_sub(LOOK_BACK_BLOCKS);
        }
    }

    /// Makes the next round read an account's balance, because a sweep was mined or rejected.
    pub(crate) fn read_again(&mut self, account: &AccountId) {
        self.funded.remove(account);
        self.hinted.insert(pay_in_address(self.contract, self.token, account), true);
    }

    pub(crate) const fn funded(&self) -> &BTreeMap<AccountId, u64> {
        &self.funded
    }

    pub(crate) fn watched_count(&self) -> usize {
        self.watched.len()
    }

    /// Reads new logs and a bounded number of balances. A later call repeats the requests that have failed.
    pub(crate) fn refresh(&mut self, chain: &impl Chain, head: u64, finalised: u64) -> Answer<()> {
        let scanned = self.scan(chain, 0, [head, finalised]);
        let scanned = scanned.and_then(|()| self.scan(chain, 1, [head, finalised]));
        while let Some((_, address)) = self.rechecks.pop_front_if(|(block, _)| *block <= finalised)
        {
            self.hinted.entry(address).or_insert(false);
        }
        self.read_hinted(chain, head)?;
        self.read_listed(chain, head)?;
        scanned
    }

    fn watch(&mut self, list: usize, limit: usize, accounts: &[AccountId]) {
        let (bit, list) = (1 << list, &mut self.lists[list]);
        for &account in accounts {
            let address = pay_in_address(self.contract, self.token, &account);
            let new = Watched { account, tokens: 0, is_read: false, listed_by: 0 };
            let watched = self.watched.entry(address).or_insert(new);
            if watched.listed_by & bit != 0 {
                continue;
            }
            watched.listed_by |= bit;
            list.addresses.push_back(address);
            if !watched.is_read {
                list.unread.push_back(address);
            }
            if list.unread.len() > limit {
                list.unread.pop_front();
            }
            if list.addresses.len() > limit
                && let Some(oldest) = list.addresses.pop_front()
                && let Entry::Occupied(mut entry) = self.watched.entry(oldest)
            {
                entry.get_mut().listed_by &= !bit;
                if entry.get().listed_by == 0 {
                    entry.remove();
                }
            }
        }
    }

    /// Advances one of the two cursors towards its end.
    fn scan(&mut self, chain: &impl Chain, cursor: usize, ends: [u64; 2]) -> Answer<()> {
        let (scanned, end) = (&mut self.scanned.get_or_insert(ends)[cursor], ends[cursor]);
        *scanned = end.min(*scanned);
        let receivers = match self.watched.len() {
            ..=FILTERED_RECEIVERS_MAX => Vec::from_iter(self.watched.keys().copied()),
            _ => Vec::new(),
        };
        let mut outcome = Ok(());
        for _ in 0..LOG_REQUESTS_MAX {
            if *scanned == end {
                break;
            }
            let to = end.min(scanned.saturating_add(self.span_blocks));
            let transfers = match chain.transfers(&receivers, *scanned + 1, to) {
                Ok(transfers) => transfers,
                Err(error) => {
                    // A large reply may also have caused a time-out, so every failure shortens the span.
                    let is_one_block = to - *scanned == 1;
                    self.span_blocks = (to - *scanned).div_ceil(2);
                    self.block_failures[cursor] += usize::from(is_one_block);
                    if self.block_failures[cursor] == BLOCK_FAILURES_MAX {
                        (*scanned, self.block_failures[cursor]) = (to, 0);
                    }
                    if matches!(error, ChainError::Unreachable(_)) {
                        return Err(error);
                    }
                    outcome = if is_one_block { Err(error) } else { Ok(()) };
                    continue;
                }
            };
            for (receiver, tokens) in transfers {
                if let Some(watched) = self.watched.get_mut(&receiver).filter(|_| tokens > 0) {
                    watched.tokens = watched.tokens.saturating_add(tokens);
                    if watched.tokens >= self.minimum_tokens {
                        self.hinted.insert(receiver, true);
                    }
                }
            }
            (*scanned, outcome) = (to, Ok(()));
            self.block_failures[cursor] = 0;
            self.span_blocks = SPAN_BLOCKS_MAX.min(self.span_blocks + self.span_blocks / 4 + 1);
        }
        outcome
    }

    fn read_hinted(&mut self, chain: &impl Chain, head: u64) -> Answer<()> {
        for _ in 0..READS_MAX {
            let Some((&address, &needs_recheck)) = self.hinted.first_key_value() else { break };
            let is_funded = self.read(chain, address, head)?;
            self.hinted.remove(&address);
            // If a reorganisation undoes a sweep, the tokens return without a new log.
            if needs_recheck && !is_funded && self.rechecks.len() < RECHECKS_MAX {
                self.rechecks.push_back((head, address));
            }
        }
        Ok(())
    }

    /// Reads the newest addresses that were never read, taking turns among the lists, and advances the slow
    /// cycle of one list by one address.
    fn read_listed(&mut self, chain: &impl Chain, head: u64) -> Answer<()> {
        let mut reads = 0;
        while reads < READS_MAX && self.lists.iter().any(|list| !list.unread.is_empty()) {
            for list in 0..self.lists.len() {
                let Some(&address) = self.lists[list].unread.back() else { continue };
                if self.watched.get(&address).is_some_and(|watched| !watched.is_read) {
                    self.read(chain, address, head)?;
                    reads += 1;
                }
                self.lists[list].unread.pop_back();
            }
        }
        self.next_list = (self.next_list + 1) % self.lists.len();
        let list = &mut self.lists[self.next_list];
        list.position = (list.position + 1) % list.addresses.len().max(1);
        match list.addresses.get(list.position).copied() {
            Some(address) => self.read(chain, address, head).map(drop),
            None => Ok(()),
        }
    }

    /// Reads one balance, and returns whether it is enough for a sweep.
    fn read(&mut self, chain: &impl Chain, address: Address, head: u64) -> Answer<bool> {
        let Some(watched) = self.watched.get_mut(&address) else { return Ok(false) };
        (watched.tokens, watched.is_read) = (chain.token_balance(address, head)?, true);
        let is_funded = watched.tokens >= self.minimum_tokens;
        if is_funded {
            self.funded.insert(watched.account, watched.tokens);
        } else {
            self.funded.remove(&watched.account);
        }
        Ok(is_funded)
    }
}
