//! Looks up the tokens that are on their way to an account, and remembers the newcomers who have asked.
//!
//! Anybody may ask about any account, and a chain node's provider often charges for each request. Answers are
//! therefore cached, and the rate and the number of concurrent lookups are limited, so that callers cannot use up the
//! node that this coordinator needs for its reports.

use super::detached::detached;
use crate::{config::UnknownKeyLimits, new_keys::TokenBucket};
use matrixai_chain::ChainError;
use matrixai_proto::v1::{GetPayInReply, ListNewcomersReply};
use matrixai_state::{State, ids::AccountId};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};
use tokio::{sync::Semaphore, time::timeout};

/// The sustained rate and the burst of lookups at the chain node.
const RATE: UnknownKeyLimits = UnknownKeyLimits { per_s: 10, burst: 100 };
const CONCURRENT_MAX: usize = 8;
/// The time for which a caller waits for the node. A later answer still enters the cache.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The number of cached answers above which the expired ones are removed. The rate bounds the others.
const CACHED_MAX: usize = 1_024;
const NEWCOMERS_MAX: usize = ListNewcomersReply::ACCOUNTS_MAX;

// The replies do not quote the node's errors, which name its host.
pub(super) const UNREADABLE: &str = "this coordinator cannot read the chain at the moment";
const BUSY: &str = "this coordinator is answering too many requests about pay-ins";

/// The cache and the limits of the lookups, and the list of newcomers.
#[derive(Debug)]
pub(super) struct PayIns {
    tables: Mutex<Tables>,
    lookups: Arc<Semaphore>,
    begun: Instant,
}

#[derive(Debug)]
struct Tables {
    cache: BTreeMap<AccountId, Cached>,
    rate: TokenBucket,
    newcomers: Newcomers,
}

#[derive(Debug)]
struct Cached {
    reply: GetPayInReply,
    until: Instant,
    /// The ledger's number of applied events. A later event may have credited the amounts.
    event_count: u64,
}

/// The accounts that do not exist yet, whose pay-in addresses a transaction sender cannot otherwise know.
#[derive(Debug, Default)]
struct Newcomers {
    ranks: BTreeMap<AccountId, Rank>,
    /// The same accounts, starting with the one to forget first.
    ranked: BTreeSet<(Rank, AccountId)>,
    requests: u64,
}

/// Funded addresses rank above all others, so that free requests cannot displace them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_funded: bool,
    request: u64,
}

/// The inputs of one lookup that come from the ledger and the settings.
#[derive(Debug, Clone, Copy)]
pub(super) struct Query {
    pub(super) account: AccountId,
    pub(super) event_count: u64,
    pub(super) sweep_min_tokens: u64,
    pub(super) cached_for: Duration,
}

impl Default for PayIns {
    fn default() -> Self {
        let (cache, newcomers) = Default::default();
        Self {
            tables: Mutex::new(Tables { cache, rate: TokenBucket::new(&RATE), newcomers }),
            lookups: Arc::new(Semaphore::new(CONCURRENT_MAX)),
            begun: Instant::now(),
        }
    }
}

impl PayIns {
    /// Returns the newcomers, starting with the funded ones, and forgets those whose accounts exist by now.
    pub(super) fn newcomers(&self, state: &State) -> Vec<AccountId> {
        self.tables().newcomers.list(|account| state.account(account).is_some())
    }

    pub(super) fn remember_newcomer(&self, account: AccountId) {
        self.tables().newcomers.remember(account);
    }

    /// Returns the cached answer, or else that of `ask_node` if the limits allow a lookup.
    pub(super) async fn look_up(
        self: &Arc<Self>,
        query: Query,
        ask_node: impl FnOnce() -> Result<GetPayInReply, ChainError> + Send + 'static,
    ) -> GetPayInReply {
        {
            let (mut tables, now) = (self.tables(), Instant::now());
            if let Some(cached) = tables.cache.get(&query.account)
                && now < cached.until
                && cached.event_count == query.event_count
            {
                return cached.reply.clone();
            }
            let now_ms = u64::try_from((now - self.begun).as_millis()).unwrap_or(u64::MAX);
            if !tables.rate.take(now_ms) {
                return unavailable(BUSY);
            }
        }
        let answer = async {
            let permit = Arc::clone(&self.lookups).acquire_owned().await.ok()?;
            let pay_ins = Arc::clone(self);
            let lookup = detached(move || {
                let _permit = permit;
                let reply = ask_node()
                    .inspect_err(|error| tracing::debug!(%error, "could not look up a pay-in"))
                    .unwrap_or_else(|_| unavailable(UNREADABLE));
                pay_ins.store(query, &reply);
                reply
            });
            lookup.await.ok()
        };
        timeout(TIMEOUT, answer).await.ok().flatten().unwrap_or_else(|| unavailable(UNREADABLE))
    }

    fn store(&self, query: Query, reply: &GetPayInReply) {
        let (mut tables, now) = (self.tables(), Instant::now());
        if tables.cache.len() >= CACHED_MAX {
            tables.cache.retain(|_, cached| now < cached.until);
        }
        let Query { account, event_count, sweep_min_tokens, cached_for } = query;
        let cached = Cached { reply: reply.clone(), until: now + cached_for, event_count };
        tables.cache.insert(account, cached);
        if reply.unavailable.is_empty() {
            tables.newcomers.set_funded(account, reply.waiting_tokens >= sweep_min_tokens);
        }
    }

    fn tables(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Newcomers {
    fn remember(&mut self, account: AccountId) {
        let is_funded = self.ranks.get(&account).is_some_and(|rank| rank.is_funded);
        if !self.ranks.contains_key(&account)
            && self.ranks.len() >= NEWCOMERS_MAX
            && let Some((_, forgotten)) = self.ranked.pop_first()
        {
            self.ranks.remove(&forgotten);
        }
        self.requests += 1;
        self.rank(account, Rank { is_funded, request: self.requests });
    }

    /// Records whether a remembered account's address holds enough for a sweep.
    fn set_funded(&mut self, account: AccountId, is_funded: bool) {
        if let Some(rank) = self.ranks.get(&account).copied() {
            self.rank(account, Rank { is_funded, ..rank });
        }
    }

    fn rank(&mut self, account: AccountId, rank: Rank) {
        if let Some(former) = self.ranks.insert(account, rank) {
            self.ranked.remove(&(former, account));
        }
        self.ranked.insert((rank, account));
    }

    fn list(&mut self, exists: impl Fn(AccountId) -> bool) -> Vec<AccountId> {
        self.ranks.retain(|account, _| !exists(*account));
        self.ranked.retain(|(_, account)| self.ranks.contains_key(account));
        self.ranked.iter().rev().map(|(_, account)| *account).collect()
    }
}

pub(super) fn unavailable(reason: &str) -> GetPayInReply {
    GetPayInReply { unavailable: reason.to_owned(), ..GetPayInReply::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn account(number: usize) -> AccountId {
        let mut id = [0; 20];
        id[..8].copy_from_slice(&(number as u64).to_be_bytes());
        AccountId(id)
    }

    fn query(number: usize, event_count: u64) -> Query {
        let cached_for = Duration::from_secs(3_600);
        Query { account: account(number), event_count, sweep_min_tokens: 5, cached_for }
    }

    fn waiting(waiting_tokens: u64) -> impl FnOnce() -> Result<GetPayInReply, ChainError> {
        move || Ok(GetPayInReply { waiting_tokens, ..GetPayInReply::default() })
    }

    #[tokio::test]
    async fn an_answer_is_cached_until_the_ledger_applies_an_event() {
        let pay_ins = Arc::new(PayIns::default());
        assert_eq!(pay_ins.look_up(query(1, 0), waiting(7)).await.waiting_tokens, 7);
        assert_eq!(pay_ins.look_up(query(1, 0), waiting(8)).await.waiting_tokens, 7);
        assert_eq!(pay_ins.look_up(query(1, 1), waiting(9)).await.waiting_tokens, 9);
    }

    #[tokio::test]
    async fn a_flood_is_refused_and_an_error_does_not_name_the_node() {
        let pay_ins = Arc::new(PayIns::default());
        let down = || Err(ChainError::Unreachable("secret.node.test".to_owned()));
        assert_eq!(pay_ins.look_up(query(0, 0), down).await, unavailable(UNREADABLE));
        let mut answered = 1;
        while pay_ins.look_up(query(answered, 0), waiting(1)).await != unavailable(BUSY) {
            answered += 1;
            assert!(answered < 1_000, "the rate is not limited");
        }
        assert!(answered >= 100);
    }

    #[tokio::test]
    async fn empty_addresses_do_not_displace_a_funded_newcomer() {
        let pay_ins = Arc::new(PayIns::default());
        for (number, tokens) in [(0, 5), (1, 4)] {
            pay_ins.remember_newcomer(account(number));
            pay_ins.look_up(query(number, 0), waiting(tokens)).await;
        }
        let newcomers = &mut pay_ins.tables().newcomers;
        (2..=NEWCOMERS_MAX).for_each(|number| newcomers.remember(account(number)));
        let listed = newcomers.list(|_| false);
        assert_eq!((listed.len(), listed[0]), (NEWCOMERS_MAX, account(0)));
        assert!(!listed.contains(&account(1)));
        assert_eq!(newcomers.list(|of| of != account(2)), [account(2)]);
    }
}
