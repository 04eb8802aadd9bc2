//! Starts the portal's two halves and its HTTP server.

use crate::{
    Settings,
    health::Health,
    http,
    metrics::Metrics,
    notify::Notifications,
    shared::{PortalLog, Shared},
    sso::SignOn,
    store::{Store, private_file},
};
use actix_web::dev::Server;
use matrixai_client::rpc;
use matrixai_client::{Client, Error, Result, keys};
use matrixai_transport::{WebCertificate, is_loopback};
use std::{
    fmt,
    fs::File,
    net::{SocketAddr, TcpListener},
    sync::Arc,
    time::Duration,
};

/// The pause between two checks for revoked people, unless `notifications.poll_interval` sets it.
const POLL_INTERVAL_MS: u64 = 5_000;

/// A portal that has claimed its directory and its port.
pub struct Portal {
    /// The URL at which users reach the portal.
    pub url: String,
    pub address: SocketAddr,
    server: Server,
    _lock: File,
}

impl Portal {
    /// Checks the teams' keys, and starts to listen and to send notifications.
    ///
    /// # Errors
    /// Fails if a file, a key or the address is unusable, or if another portal uses the directory.
    pub async fn start(settings: &Settings, client: Client, log: PortalLog) -> Result<Self> {
        let store = Store::open(&settings.data)?;
        let lock = private_file(&settings.data.join("lock"))
            .map_err(|error| Error::local("lock the data directory", error))?;
        lock.try_lock().map_err(|_| {
            Error::refused(format!("another portal is running with {}", settings.data.display()))
                .named("already_running")
        })?;
        store.bind_to(&client.cluster_id())?;
        let unusable = |error| Error::local(&format!("listen at {}", settings.listen), error);
        let listener = TcpListener::bind(&settings.listen).map_err(unusable)?;
        let address = listener.local_addr().map_err(unusable)?;
        let tls = tls(settings)?;
        let url = match &settings.public_url {
            Some(url) => url.clone(),
            None if is_loopback(address.ip()) && tls.is_none() => format!("http://{address}"),
            None => {
                return Err(Error::usage(
                    "the portal needs the setting public_url, which is the URL at which users reach it",
                ));
            }
        };
        if tls.is_none() && !is_loopback(address.ip()) {
            log(
                "The portal's connections are not encrypted. Set tls_cert and tls_key, unless a reverse proxy with TLS is its only client.",
            );
        }
        let client = with_reader(settings, client).await?;
        // In a closed network, a portal without a member's key would start and then fail at every request.
        client.policy().await.map_err(|error| match rpc::is_denied(&error) {
            true => Error::refused(format!(
                "the closed network does not accept the portal's key ({}): set reader_key_file to the key of a member with the role read",
                error.name()
            ))
            .named(error.name().to_owned()),
            false => error,
        })?;
        let shared =
            Arc::new(Shared { client, store, url: url.clone(), log, metrics: Metrics::new() });
        let poll_interval = Duration::from_millis(
            settings.notifications.as_ref().map_or(POLL_INTERVAL_MS, |of| of.poll_interval_ms),
        );
        let sign_on = match &settings.sso {
            Some(sso) => {
                Some(SignOn::new(Arc::clone(&shared), sso, &settings.teams, poll_interval).await?)
            }
            None => None,
        };
        let notifications = Notifications::start(Arc::clone(&shared), settings)?;
        let handlers = http::Handlers { shared, sign_on, notifications, health: Health::default() };
        let server = http::serve((listener, tls), handlers).map_err(unusable)?;
        Ok(Self { url, address, server, _lock: lock })
    }

    /// Answers requests until `stop` completes. A delivery that is under way may be repeated after a restart.
    ///
    /// # Errors
    /// Fails if the server's threads cannot be started.
    pub async fn run(self, stop: impl Future<Output = ()>) -> Result<()> {
        let (handle, mut server) = (self.server.handle(), self.server);
        let ended = tokio::select! {
            ended = &mut server => ended,
            () = stop => tokio::join!(server, handle.stop(true)).0,
        };
        ended.map_err(|error| Error::local("serve the portal", error))
    }
}

impl fmt::Debug for Portal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Portal").field("url", &self.url).finish_non_exhaustive()
    }
}

/// Lets the client read a closed network with the configured key, or else with the first valid key of a team.
pub(crate) async fn with_reader(settings: &Settings, client: Client) -> Result<Client> {
    if let Some(file) = &settings.reader_key_file {
        return Ok(client.with_reader(&keys::read(file)?));
    }
    let mut first = None;
    for rule in &settings.teams {
        let signer = keys::read(&rule.key_file)?;
        let reader = client.clone().with_reader(&signer);
        if crate::ledger::account_of_key(&reader, &signer.public_key()).await.is_ok() {
            return Ok(reader);
        }
        first.get_or_insert(reader);
    }
    Ok(first.unwrap_or(client))
}

fn tls(settings: &Settings) -> Result<Option<rustls::ServerConfig>> {
    let Some((chain, key)) = settings.tls_cert.as_ref().zip(settings.tls_key.as_ref()) else {
        return Ok(None);
    };
    let unusable = |error| Error::local("use the TLS files", error);
    let certificate = WebCertificate::read(chain, key).map_err(unusable)?;
    tokio::spawn(Arc::clone(&certificate).watch());
    certificate.server_config().map(Some).map_err(unusable)
}
