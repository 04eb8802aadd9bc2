//! Admits connections to a relay, and limits them by account. Each account has a relay service of
//! its own, so its endpoints can send packets only to each other.

use iroh::EndpointId;
use iroh_relay::{
    KeyCache,
    server::{
        Access, AccessControl, ClientRateLimit, ClientRequest, ConnectionId, Handlers, RelayService,
    },
};
use std::{
    collections::HashMap,
    fmt,
    num::NonZeroU32,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::{Duration, Instant},
};

/// The maximum number of connections of one account, which is two for each stream.
const ACCOUNT_CONNECTIONS_MAX: usize = 256;
/// The maximum number of connections with one ticket. Each of the two parties may have a connection
/// that has failed unnoticed.
const TICKET_CONNECTIONS_MAX: usize = 4;
/// The time for which a service without connections is kept, which exceeds that of any handshake.
const IDLE_SERVICE_LIFETIME: Duration = Duration::from_secs(60);
/// The size of the largest packet that a relay forwards, in bytes.
const PACKET_BYTES_MAX: u32 = 64 << 10;
/// The lowest rate of a connection in bytes per second, which keeps a terminal usable.
const CONNECTION_BYTES_PER_S_MIN: NonZeroU32 = NonZeroU32::new(16 << 10).expect("it is not zero");
/// The number of parsed public keys that each service caches.
const CACHED_KEYS: usize = 64;

/// The right to use a relay for one link, which a valid ticket grants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RelayGrant {
    /// The account whose limits apply.
    pub account: [u8; 20],
    /// The ticket's unique id.
    pub ticket: [u8; 16],
}

pub(super) type Authoriser = Box<dyn Fn(&str) -> Option<RelayGrant> + Send + Sync>;

/// The accounts that use a relay.
pub(super) struct Accounts {
    authorise: Authoriser,
    account_bytes_per_s: NonZeroU32,
    connections_max: usize,
    usage: Mutex<Usage>,
}

#[derive(Default)]
struct Usage {
    /// Each account's service, and the time at which it was last handed out.
    services: HashMap<[u8; 20], (RelayService, Instant)>,
    connections: HashMap<ConnectionId, RelayGrant>,
}

impl Usage {
    fn count(&self, matches: impl Fn(&RelayGrant) -> bool) -> usize {
        self.connections.values().filter(|grant| matches(grant)).count()
    }
}

impl Accounts {
    pub(super) fn new(
        authorise: Authoriser,
        account_bytes_per_s: NonZeroU32,
        connections_max: usize,
    ) -> Arc<Self> {
        Arc::new(Self { authorise, account_bytes_per_s, connections_max, usage: Mutex::default() })
    }

    /// Returns the service of a ticket's account, or `None` if the ticket is invalid.
    pub(super) fn service_for(self: &Arc<Self>, ticket: &str) -> Option<RelayService> {
        let grant = (self.authorise)(ticket)?;
        let Usage { services, connections } = &mut *self.usage();
        if !services.contains_key(&grant.account) {
            services.retain(|account, (_, used)| {
                used.elapsed() < IDLE_SERVICE_LIFETIME
                    || connections.values().any(|grant| grant.account == *account)
            });
        }
        let (service, used) = services.entry(grant.account).or_insert_with(|| {
            let service = RelayService::new(
                Handlers::default(),
                hyper::HeaderMap::new(),
                None,
                KeyCache::new(CACHED_KEYS),
                Arc::new(Gate(Arc::downgrade(self))),
                Arc::default(),
            );
            (service, Instant::now())
        });
        *used = Instant::now();
        Some(service.clone())
    }

    fn connect(&self, request: &ClientRequest) -> Result<(), &'static str> {
        let grant = request.auth_token().and_then(|ticket| (self.authorise)(&ticket));
        let grant = grant.ok_or("the ticket is not valid")?;
        let mut usage = self.usage();
        if usage.connections.len() >= self.connections_max
            || usage.count(|other| other.account == grant.account) >= ACCOUNT_CONNECTIONS_MAX
            || usage.count(|other| *other == grant) >= TICKET_CONNECTIONS_MAX
        {
            return Err("the relay has too many connections");
        }
        usage.connections.insert(request.connection_id(), grant);
        self.divide_rate(&usage, grant.account);
        Ok(())
    }

    fn disconnect(&self, connection: ConnectionId) {
        let mut usage = self.usage();
        if let Some(grant) = usage.connections.remove(&connection) {
            self.divide_rate(&usage, grant.account);
        }
    }

    /// Divides an account's rate equally among its streams. The library limits each connection
    /// separately, and a connection sends one direction of one stream.
    fn divide_rate(&self, usage: &Usage, account: [u8; 20]) {
        let streams = usage.count(|grant| grant.account == account).div_ceil(2).max(1);
        let share = self.account_bytes_per_s.get() / u32::try_from(streams).unwrap_or(u32::MAX);
        let share = NonZeroU32::new(share).unwrap_or(NonZeroU32::MIN);
        let mut limit = ClientRateLimit::new(share.max(CONNECTION_BYTES_PER_S_MIN));
        limit.max_burst_bytes = NonZeroU32::new((share.get() / 4).max(2 * PACKET_BYTES_MAX));
        if let Some((service, _)) = usage.services.get(&account) {
            service.set_client_rate_limit(Some(limit));
        }
    }

    fn usage(&self) -> MutexGuard<'_, Usage> {
        self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The hook through which a relay service reports its connections.
struct Gate(Weak<Accounts>);

impl fmt::Debug for Gate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Gate")
    }
}

impl AccessControl for Gate {
    async fn on_connect(&self, request: &ClientRequest) -> Access {
        let accounts = self.0.upgrade().ok_or("the relay is stopping");
        match accounts.and_then(|accounts| accounts.connect(request)) {
            Ok(()) => Access::Allow,
            Err(reason) => Access::Deny { reason: Some(reason.to_owned()) },
        }
    }

    fn on_disconnect(&self, _: EndpointId, connection: ConnectionId) {
        if let Some(accounts) = self.0.upgrade() {
            accounts.disconnect(connection);
        }
    }
}
