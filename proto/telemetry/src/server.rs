//! A minimal HTTP server for `GET /metrics`, for processes that have no web server. The server
//! handles one request per connection and limits the number and duration of connections. Like all
//! other listeners, it requires TLS unless it is bound to loopback.

use rustls::{
    ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
};
use std::{io, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};
use tokio::{
    io::{
        AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _,
        BufReader,
    },
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::timeout,
};
use tokio_rustls::TlsAcceptor;

/// The maximum number of concurrent connections. Further connections wait in the listen backlog.
const CONNECTIONS_MAX: usize = 32;
/// The maximum lifetime of a connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum size of a request, in bytes.
const REQUEST_BYTES_MAX: u64 = 8 << 10;
/// The pause after `accept` fails, for example because the process has run out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The reason why the metrics server cannot start.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The listen address is invalid or already in use.
    #[error("cannot serve metrics at {0}: {1}")]
    Listen(String, #[source] io::Error),
    /// The listen address is not a loopback address, and TLS is not configured.
    #[error(
        "metrics at {0} could be read from other machines, which needs TLS: set \
         telemetry.metrics_cert and telemetry.metrics_key, or listen on 127.0.0.1"
    )]
    Plaintext(SocketAddr),
    /// The TLS certificate or its private key cannot be used.
    #[error("cannot serve metrics with the TLS file {}: {}", .0.display(), .1)]
    Tls(PathBuf, String),
}

/// The paths of a TLS certificate and its private key. The files are read for each connection, so a
/// renewed certificate takes effect immediately.
#[derive(Debug, Clone)]
pub struct PemFiles {
    /// The certificate chain file.
    pub cert: PathBuf,
    /// The private key file.
    pub key: PathBuf,
}

impl PemFiles {
    #[allow(
        deprecated,
        reason = "ring has no post-quantum key exchange, and is our only crypto library"
    )]
    fn acceptor(&self) -> Result<TlsAcceptor, ServeError> {
        let tls_error = |file: &PathBuf, reason: String| ServeError::Tls(file.clone(), reason);
        let chain = CertificateDer::pem_file_iter(&self.cert)
            .and_then(Iterator::collect::<Result<Vec<_>, _>>);
        let chain = chain.map_err(|error| tls_error(&self.cert, error.to_string()))?;
        // The parser's error is discarded because it could quote the private key.
        let key = PrivateKeyDer::from_pem_file(&self.key).map_err(|_| {
            tls_error(&self.key, "the file contains no readable private key".to_owned())
        })?;
        let config =
            ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
                .with_protocol_versions(&[&rustls::version::TLS13])
                .and_then(|config| config.with_no_client_auth().with_single_cert(chain, key))
                .map_err(|error| tls_error(&self.cert, error.to_string()))?;
        Ok(Arc::new(config).into())
    }
}

/// A metrics server that runs until it is dropped.
#[derive(Debug)]
pub struct MetricsServer {
    address: SocketAddr,
    _accepting: JoinSet<()>,
}

impl MetricsServer {
    /// Listens at `host:port` and answers each scrape with the text that `page` returns.
    ///
    /// # Errors
    /// Returns a [`ServeError`] that identifies the invalid setting.
    pub async fn start<F: Future<Output = String> + Send + 'static>(
        at: &str,
        tls: Option<PemFiles>,
        page: impl Fn() -> F + Send + Sync + 'static,
    ) -> Result<Self, ServeError> {
        let failed = |error| ServeError::Listen(at.to_owned(), error);
        let addresses: Vec<SocketAddr> =
            tokio::net::lookup_host(at).await.map_err(failed)?.collect();
        let outside = addresses.iter().find(|address| !address.ip().to_canonical().is_loopback());
        match (&tls, outside) {
            (Some(files), _) => drop(files.acceptor()?),
            (None, Some(address)) => return Err(ServeError::Plaintext(*address)),
            (None, None) => {}
        }
        let listener = TcpListener::bind(addresses.as_slice()).await.map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let mut accepting = JoinSet::new();
        accepting.spawn(accept(listener, tls, Arc::new(page)));
        Ok(Self { address, _accepting: accepting })
    }

    /// Returns the address on which the server listens.
    pub const fn address(&self) -> SocketAddr {
        self.address
    }
}

async fn accept<F: Future<Output = String> + Send + 'static>(
    listener: TcpListener,
    tls: Option<PemFiles>,
    page: Arc<impl Fn() -> F + Send + Sync + 'static>,
) {
    let mut open = JoinSet::new();
    loop {
        // Finished connections count towards the limit until they are joined.
        if open.len() >= CONNECTIONS_MAX {
            open.join_next().await;
        }
        match listener.accept().await {
            Ok((stream, _)) => drop(open.spawn(timeout(
                CONNECTION_TIMEOUT,
                handle_connection(stream, tls.clone(), page.clone()),
            ))),
            Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
        }
    }
}

async fn handle_connection<F: Future<Output = String>>(
    stream: TcpStream,
    tls: Option<PemFiles>,
    page: Arc<impl Fn() -> F>,
) -> io::Result<()> {
    let Some(files) = tls else { return respond(stream, &*page).await };
    let acceptor = tokio::task::spawn_blocking(move || files.acceptor()).await?;
    let acceptor = acceptor
        .inspect_err(|error| {
            tracing::warn!(%error, "cannot serve metrics because the TLS files \
            failed to load")
        })
        .map_err(io::Error::other)?;
    respond(acceptor.accept(stream).await?, &*page).await
}

async fn respond<F: Future<Output = String>>(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    page: &impl Fn() -> F,
) -> io::Result<()> {
    let mut head = String::new();
    let mut request = BufReader::new((&mut stream).take(REQUEST_BYTES_MAX));
    while !head.ends_with("\r\n\r\n") {
        if request.read_line(&mut head).await? == 0 {
            return Ok(());
        }
    }
    let (status, body) = if head.starts_with("GET /metrics ") || head.starts_with("GET /metrics?") {
        ("200 OK", page().await)
    } else {
        ("404 Not Found", "Not found. This server only answers GET /metrics.\n".to_owned())
    };
    let text = format!(
        "HTTP/1.1 {status}\r\ncontent-type: text/plain; version=0.0.4; \
         charset=utf-8\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(text.as_bytes()).await?;
    stream.shutdown().await
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    async fn start(at: &str, tls: Option<PemFiles>) -> Result<MetricsServer, ServeError> {
        MetricsServer::start(at, tls, || async { "a 1\n".to_owned() }).await
    }

    /// Sends a request and returns everything received until the connection closes or fails.
    async fn ask(server: &MetricsServer, request: &str) -> String {
        let mut stream = TcpStream::connect(server.address()).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.ok();
        response
    }

    #[tokio::test]
    async fn serves_more_requests_than_the_connection_limit() {
        let server = start("127.0.0.1:0", None).await.unwrap();
        let _silent = TcpStream::connect(server.address()).await.unwrap();
        for _ in 0..2 * CONNECTIONS_MAX {
            let page = ask(&server, "GET /metrics HTTP/1.1\r\nhost: here\r\n\r\n").await;
            assert!(page.starts_with("HTTP/1.1 200") && page.ends_with("\r\n\r\na 1\n"), "{page}");
        }
        for line in ["GET /", "GET /metricsx", "POST /metrics"] {
            assert!(
                ask(&server, &format!("{line} HTTP/1.1\r\n\r\n")).await.starts_with("HTTP/1.1 404"),
                "{line}"
            );
        }
        let long = format!("GET /metrics HTTP/1.1\r\na: {}\r\n\r\n", "a".repeat(9_000));
        assert_eq!(ask(&server, &long).await, "");
    }

    #[tokio::test]
    async fn other_machines_get_no_plaintext() {
        assert!(matches!(start("0.0.0.0:0", None).await, Err(ServeError::Plaintext(_))));
        let missing = PemFiles { cert: "/missing/cert.pem".into(), key: "/missing/key.pem".into() };
        assert!(
            start("127.0.0.1:0", Some(missing))
                .await
                .unwrap_err()
                .to_string()
                .contains("/missing/cert.pem")
        );
        assert!(matches!(start("no port", None).await, Err(ServeError::Listen(..))));
    }
}
