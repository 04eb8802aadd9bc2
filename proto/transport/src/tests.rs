//! Tests of TLS handshakes over loopback: which clients are accepted, connection limits, and
//! certificate renewal on a running server.
#![allow(clippy::unwrap_used)]

use crate::{
    Caller, Certificates, ConnectionSlots, Dialer, Incoming, NodeIdentityError, NodeTlsFiles,
    ServerIdentity, TlsFiles,
    accept::{HANDSHAKE_TIMEOUT, HANDSHAKES_MAX},
    authority::Authority,
    closed_gracefully,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _};
use std::{
    fs, io,
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpSocket, TcpStream},
};
use tokio_stream::StreamExt as _;
use tonic::{body::Body, transport::server::Connected as _};

const NODE: [u8; 32] = [1; 32];
const OTHER: [u8; 32] = [2; 32];
/// A connection limit that no test reaches.
const CONNECTIONS_MAX: usize = 1_000;
const DAY: Duration = Duration::from_secs(86_400);

/// A temporary directory with a test CA and the certificates that it has issued.
struct TestCa {
    dir: TempDir,
    authority: Authority,
}

impl TestCa {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (authority, ca) = Authority::create(10).unwrap();
        fs::write(dir.path().join("ca.pem"), ca.certificate).unwrap();
        // The certificate authority is reloaded from its private key alone, as in production.
        drop(authority);
        Self { dir, authority: Authority::from_key(&ca.key).unwrap() }
    }

    /// Issues a node's certificate, valid from the time `from`, replacing any earlier one.
    fn issue(&self, node: [u8; 32], from: SystemTime) -> TlsFiles {
        let issued = self.authority.issue_from(from, &node, &["127.0.0.1".to_owned()], 1).unwrap();
        let name = hex::encode(&node[..1]);
        let (certificate, key) = (
            self.dir.path().join(format!("{name}.pem")),
            self.dir.path().join(format!("{name}.key")),
        );
        fs::write(&certificate, issued.certificate).unwrap();
        write_private(&key, &issued.key, 0o600);
        TlsFiles { own: Some(NodeTlsFiles { certificate, key, node }), ..self.callers() }
    }

    fn callers(&self) -> TlsFiles {
        TlsFiles { ca: self.dir.path().join("ca.pem"), own: None }
    }
}

fn write_private(path: &Path, text: &str, mode: u32) {
    let _ = fs::remove_file(path);
    let mut file =
        fs::OpenOptions::new().write(true).create_new(true).mode(mode).open(path).unwrap();
    io::Write::write_all(&mut file, text.as_bytes()).unwrap();
}

fn read(files: TlsFiles) -> Arc<Certificates> {
    Certificates::read(files).unwrap()
}

/// Starts a loopback server that reports the identity of its clients.
async fn server(certificates: Option<Arc<Certificates>>) -> (String, Incoming) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    (
        listener.local_addr().unwrap().to_string(),
        Incoming::new(listener, certificates, ConnectionSlots::new(CONNECTIONS_MAX, 0)),
    )
}

/// Connects to the server and returns the client identity that it saw, or the error message if the
/// connection failed.
async fn call(
    server: &mut (String, Incoming),
    certificates: Option<Arc<Certificates>>,
    callee: ServerIdentity<'_>,
) -> Result<Caller, String> {
    let target = Dialer::new(certificates).target(&server.0, callee).unwrap();
    let dial = async { target.connector.connect().await.map_err(|error| error.to_string()) };
    let accept = async { server.1.next().await.unwrap().unwrap().connect_info() };
    tokio::pin!(accept);
    // In TLS 1.3 the client finishes before the server has checked its certificate, so the server's
    // result is decisive. If the client refuses the server, the server has nothing to accept.
    let dialled = tokio::select! {
        dialled = dial => dialled,
        seen = &mut accept => return Ok(seen),
    };
    match dialled {
        Ok(_stream) => Ok(accept.await),
        Err(error) => Err(error),
    }
}

#[tokio::test]
async fn a_client_without_a_certificate_is_accepted_as_anonymous() {
    let ca = TestCa::new();
    let mut server = server(Some(read(ca.issue(NODE, SystemTime::now())))).await;
    let seen = call(&mut server, Some(read(ca.callers())), ServerIdentity::Host).await.unwrap();
    assert_eq!(seen.is_node(&NODE), Err(NodeIdentityError::NoCertificate));
}

#[tokio::test]
async fn a_coordinator_is_known_by_its_key_and_no_other() {
    let ca = TestCa::new();
    let mut server = server(Some(read(ca.issue(NODE, SystemTime::now())))).await;
    let caller = read(ca.issue(OTHER, SystemTime::now()));
    let seen = call(&mut server, Some(caller.clone()), ServerIdentity::Node(&NODE)).await.unwrap();
    assert_eq!(seen.is_node(&OTHER), Ok(()));
    assert_eq!(seen.is_node(&NODE), Err(NodeIdentityError::WrongName));
    let refused =
        call(&mut server, Some(caller), ServerIdentity::Node(&[3; 32])).await.unwrap_err();
    assert!(refused.contains("not valid for name"), "{refused}");
}

#[tokio::test]
async fn another_ca_is_refused_by_both_sides() {
    let (ca, other_ca) = (TestCa::new(), TestCa::new());
    let mut server = server(Some(read(ca.issue(NODE, SystemTime::now())))).await;
    let refused =
        call(&mut server, Some(read(other_ca.callers())), ServerIdentity::Host).await.unwrap_err();
    assert!(refused.contains("UnknownIssuer"), "{refused}");

    // This client trusts the server but presents a certificate from another CA.
    let mut files = other_ca.issue(OTHER, SystemTime::now());
    let both = [other_ca.callers().ca, ca.callers().ca]
        .map(|path| fs::read_to_string(path).unwrap())
        .concat();
    files.ca = other_ca.dir.path().join("both.pem");
    fs::write(&files.ca, both).unwrap();
    let target = Dialer::new(Some(read(files))).target(&server.0, ServerIdentity::Host).unwrap();
    let dial = async {
        let mut stream = target.connector.connect().await?;
        // The server's rejection of the client certificate arrives with the first read.
        tokio::io::AsyncReadExt::read_u8(&mut stream).await
    };
    let error = tokio::select! {
        error = dial => error.unwrap_err().to_string(),
        _ = server.1.next() => panic!("a client of another CA was accepted"),
    };
    assert!(error.contains("UnknownCA"), "{error}");
}

#[tokio::test]
async fn an_expired_certificate_is_refused_at_the_start() {
    let ca = TestCa::new();
    let error =
        Certificates::read(ca.issue(NODE, SystemTime::now() - 3 * DAY)).unwrap_err().to_string();
    assert!(error.contains("expired") && error.contains("certs node 0101"), "{error}");
}

#[tokio::test]
async fn a_server_whose_certificate_has_expired_is_refused_by_callers() {
    let ca = TestCa::new();
    let own = ca.issue(NODE, SystemTime::now() - 3 * DAY).own.unwrap();
    // `Certificates` would refuse the expired certificate, so this server uses rustls directly.
    let chain =
        CertificateDer::pem_file_iter(own.certificate).unwrap().map(Result::unwrap).collect();
    #[allow(
        deprecated,
        reason = "ring has no post-quantum key exchange, and is our only crypto library"
    )]
    let config = rustls::ServerConfig::builder_with_provider(Arc::new(
        rustls::crypto::ring::default_provider(),
    ))
    .with_protocol_versions(&[&rustls::version::TLS13])
    .unwrap()
    .with_no_client_auth()
    .with_single_cert(chain, PrivateKeyDer::from_pem_file(own.key).unwrap())
    .unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let target =
        Dialer::new(Some(read(ca.callers()))).target(&address, ServerIdentity::Host).unwrap();
    let answer = async {
        let (stream, _) = listener.accept().await.unwrap();
        tokio_rustls::TlsAcceptor::from(Arc::new(config)).accept(stream).await
    };
    let (dialled, _) = tokio::join!(target.connector.connect(), answer);
    let refused = dialled.unwrap_err().to_string();
    assert!(refused.contains("expired"), "{refused}");
}

#[tokio::test]
async fn renewed_files_are_used_without_a_restart() {
    let ca = TestCa::new();
    let files = ca.issue(NODE, SystemTime::now());
    let certificates = read(files.clone());
    let mut server = server(Some(certificates.clone())).await;
    assert!(!certificates.refresh().unwrap(), "nothing has changed");

    // Clients that trust only the next CA are refused until the server has a certificate from it.
    let next = TestCa::new();
    let caller = read(next.callers());
    assert!(call(&mut server, Some(caller.clone()), ServerIdentity::Host).await.is_err());
    let renewed = next.issue(NODE, SystemTime::now());
    fs::copy(&renewed.ca, &files.ca).unwrap();
    let error = certificates.refresh().unwrap_err().to_string();
    assert!(error.contains("UnknownIssuer"), "half of a renewal is refused: {error}");
    let (new, old) = (renewed.own.unwrap(), files.own.unwrap());
    fs::copy(new.certificate, old.certificate).unwrap();
    fs::copy(new.key, old.key).unwrap();
    assert!(certificates.refresh().unwrap());
    call(&mut server, Some(caller), ServerIdentity::Host).await.unwrap();
}

#[tokio::test]
async fn plaintext_and_tls_do_not_mix() {
    let ca = TestCa::new();
    let mut plain = server(None).await;
    assert!(matches!(
        call(&mut plain, None, ServerIdentity::Host).await.unwrap(),
        Caller::Plaintext
    ));
    let mut tls = server(Some(read(ca.issue(NODE, SystemTime::now())))).await;
    let target = Dialer::default().target(&tls.0, ServerIdentity::Host).unwrap();
    let speak = async {
        let mut stream = target.connector.connect().await.unwrap();
        tokio::io::AsyncWriteExt::write_all(&mut stream, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
            .await
            .unwrap();
        let mut answer = Vec::new();
        // The server sends an alert and closes the connection, or closes it immediately.
        let _ = tokio::io::AsyncReadExt::read_to_end(&mut stream, &mut answer).await;
    };
    tokio::select! {
        () = speak => {}
        _ = tls.1.next() => panic!("plaintext was let in"),
    }
}

#[test]
fn files_that_cannot_be_used_are_named() {
    let ca = TestCa::new();
    let files = ca.issue(NODE, SystemTime::now());
    let own = files.own.clone().unwrap();
    let refused = |files: &TlsFiles| Certificates::read(files.clone()).unwrap_err().to_string();

    assert!(
        refused(&TlsFiles { ca: "/nowhere/ca.pem".into(), own: None }).contains("/nowhere/ca.pem")
    );
    let wrong =
        TlsFiles { own: Some(NodeTlsFiles { node: OTHER, ..own.clone() }), ..files.clone() };
    assert!(
        refused(&wrong).contains(&format!("certs node {}", hex::encode(OTHER))),
        "{}",
        refused(&wrong)
    );
    let other_key = ca.issue(OTHER, SystemTime::now()).own.unwrap().key;
    let wrong =
        TlsFiles { own: Some(NodeTlsFiles { key: other_key, ..own.clone() }), ..files.clone() };
    assert!(refused(&wrong).contains("02.key"), "{}", refused(&wrong));
    let exposed = ca.dir.path().join("exposed.key");
    write_private(&exposed, &fs::read_to_string(&own.key).unwrap(), 0o644);
    let wrong =
        TlsFiles { own: Some(NodeTlsFiles { key: exposed, ..own.clone() }), ..files.clone() };
    assert!(refused(&wrong).contains("chmod 600"));
    fs::write(&files.ca, "no certificate").unwrap();
    assert!(refused(&ca.callers()).contains("holds no certificate"));
}

#[test]
fn invalid_certificate_requests_are_refused() {
    let ca = TestCa::new();
    let host = || vec!["127.0.0.1".to_owned()];
    assert!(ca.authority.issue(&NODE, &[], 1).is_err());
    assert!(ca.authority.issue(&NODE, &["höst".to_owned()], 1).is_err());
    for days in [0, crate::authority::DAYS_MAX + 1] {
        assert!(ca.authority.issue(&NODE, &host(), days).unwrap_err().to_string().contains("days"));
    }
    assert!(ca.authority.issue(&NODE, &host(), crate::authority::DAYS_MAX).is_ok());
    assert!(Authority::from_key("no key").is_err());
}

/// Connects from another loopback address of this machine.
async fn from(host: &str, to: &str) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(format!("{host}:0").parse().unwrap()).unwrap();
    socket.connect(to.parse().unwrap()).await.unwrap()
}

#[tokio::test]
async fn silent_clients_do_not_block_others() {
    let ca = TestCa::new();
    let mut server = server(Some(read(ca.issue(NODE, SystemTime::now())))).await;
    let begun = Instant::now();
    let slow = from("127.0.0.2", &server.0).await;
    let connect = async {
        let mut silent = Vec::new();
        for _ in 0..HANDSHAKES_MAX + 9 {
            silent.push(TcpStream::connect(&server.0).await.unwrap());
        }
        silent
    };
    let mut silent = tokio::select! {
        silent = connect => silent,
        _ = server.1.next() => panic!("a silent client was served"),
    };
    call(&mut server, Some(read(ca.callers())), ServerIdentity::Host).await.unwrap();
    // The oldest handshakes were aborted first.
    assert!(matches!(silent[0].read(&mut [0]).await, Ok(0) | Err(_)));
    let open = slow.try_read(&mut [0]).map_err(|error| error.kind());
    assert_eq!(
        open,
        Err(io::ErrorKind::WouldBlock),
        "an address with one handshake is not evicted for one with hundreds"
    );
    assert!(begun.elapsed() < HANDSHAKE_TIMEOUT, "none of them had to give up first");
}

#[tokio::test]
async fn connections_are_counted() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let mut incoming = Incoming::new(listener, None, ConnectionSlots::new(1, 0));
    let _first = TcpStream::connect(address).await.unwrap();
    let served = incoming.next().await.unwrap().unwrap();
    let mut second = TcpStream::connect(address).await.unwrap();
    let mut nothing = [0];
    tokio::select! {
        _ = incoming.next() => panic!("one too many was served"),
        end = second.read(&mut nothing) => assert!(matches!(end, Ok(0) | Err(_)), "{end:?}"),
    }
    drop(served);
    let _third = TcpStream::connect(address).await.unwrap();
    incoming.next().await.unwrap().unwrap();
}

#[tokio::test]
async fn one_address_does_not_take_every_slot() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let mut incoming = Incoming::new(listener, None, ConnectionSlots::new(4, 0));
    let mut greedy = Vec::new();
    for _ in 0..3 {
        greedy.push((from("127.0.0.2", &address).await, incoming.next().await.unwrap().unwrap()));
    }
    let mut fourth = from("127.0.0.2", &address).await;
    let mut nothing = [0];
    tokio::select! {
        _ = incoming.next() => panic!("an address exceeded its share"),
        end = fourth.read(&mut nothing) => assert!(matches!(end, Ok(0) | Err(_)), "{end:?}"),
    }
    let _other = from("127.0.0.3", &address).await;
    incoming.next().await.unwrap().unwrap();
}

/// A service that answers every request with the client identity that it sees.
#[derive(Clone)]
struct Mirror;

impl tower_service::Service<http::Request<Body>> for Mirror {
    type Response = http::Response<Body>;
    type Error = std::convert::Infallible;
    type Future = std::future::Ready<Result<Self::Response, Self::Error>>;

    fn poll_ready(
        &mut self,
        _: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Result<(), Self::Error>> {
        std::task::Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let seen = match request.extensions().get::<Caller>() {
            None => "nothing",
            Some(Caller::Plaintext) => "plaintext",
            Some(Caller::Tls(None, _)) => "anybody",
            Some(Caller::Tls(Some(_), _)) => "certificate",
        };
        let answer = http::Response::builder().header("seen", seen).body(Body::empty());
        std::future::ready(Ok(answer.unwrap()))
    }
}

#[tokio::test]
async fn requests_know_their_caller() {
    let ca = TestCa::new();
    let node = read(ca.issue(NODE, SystemTime::now()));
    let cases = [
        (None, None, "plaintext"),
        (Some(node.clone()), Some(read(ca.callers())), "anybody"),
        (Some(node), Some(read(ca.issue(OTHER, SystemTime::now()))), "certificate"),
    ];
    for (serving, calling, wanted) in cases {
        let (address, incoming) = server(serving).await;
        let serve = tonic::transport::Server::builder().serve_with_incoming(Mirror, incoming);
        let serve = tokio::spawn(serve);
        let target = Dialer::new(calling).target(&address, ServerIdentity::Host).unwrap();
        for mut channel in [target.lazy(), target.connect().await.unwrap()] {
            std::future::poll_fn(|context| {
                tower_service::Service::poll_ready(&mut channel, context)
            })
            .await
            .unwrap();
            let request = http::Request::post("/a.B/C").body(Body::empty()).unwrap();
            let answer = tower_service::Service::call(&mut channel, request).await.unwrap();
            assert_eq!(answer.headers()["seen"], wanted);
        }
        serve.abort();
    }
}

#[tokio::test]
async fn a_server_that_stops_during_a_call_has_closed_gracefully() {
    /// The HTTP/2 frame types (RFC 9113, section 6).
    const HEADERS: u8 = 1;
    const SETTINGS: u8 = 4;
    const GOAWAY: u8 = 7;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    // The server is hand-written because a library server accepts every call that it has read, and
    // an accepted call fails differently.
    let stops = tokio::spawn(async move {
        let mut connection = listener.accept().await.unwrap().0;
        connection.write_all(&[0, 0, 0, SETTINGS, 0, 0, 0, 0, 0]).await.unwrap();
        let mut preface = [0; 24];
        connection.read_exact(&mut preface).await.unwrap();
        let mut head = [0; 9];
        while head[3] != HEADERS {
            connection.read_exact(&mut head).await.unwrap();
            let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
            connection.read_exact(&mut vec![0; length as usize]).await.unwrap();
        }
        // The GOAWAY frame has a last stream id of 0 and the error code NO_ERROR.
        connection
            .write_all(&[0, 0, 8, GOAWAY, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0])
            .await
            .unwrap();
        let _ = connection.read_to_end(&mut Vec::new()).await;
    });
    let mut channel = Dialer::new(None).target(&address, ServerIdentity::Host).unwrap().lazy();
    let request = http::Request::post("/any").body(Body::empty()).unwrap();
    std::future::poll_fn(|context| tower_service::Service::poll_ready(&mut channel, context))
        .await
        .unwrap();
    let error = tower_service::Service::call(&mut channel, request).await.unwrap_err();
    assert!(closed_gracefully(&error), "{error:?}");
    assert!(!closed_gracefully(&io::Error::from(io::ErrorKind::ConnectionReset)));
    stops.await.unwrap();
}

#[test]
fn a_half_renewed_web_certificate_is_refused_until_its_key_follows() {
    let ca = TestCa::new();
    let NodeTlsFiles { certificate, key, .. } = ca.issue(NODE, SystemTime::now()).own.unwrap();
    let web = crate::WebCertificate::read(&certificate, &key).unwrap();
    assert!(!web.refresh().unwrap());

    let renewed = ca.authority.issue(&OTHER, &["example.org".to_owned()], 1).unwrap();
    fs::write(&certificate, renewed.certificate).unwrap();
    assert!(web.refresh().unwrap_err().to_string().contains("not a usable key"));
    write_private(&key, &renewed.key, 0o600);
    assert!(web.refresh().unwrap() && !web.refresh().unwrap());
}

#[test]
fn a_group_may_read_the_key_of_a_web_server_but_not_that_of_a_node() {
    let ca = TestCa::new();
    let files = ca.issue(NODE, SystemTime::now());
    let NodeTlsFiles { certificate, key, .. } = files.own.clone().unwrap();
    // ACME clients name the current key with a symbolic link.
    let link = ca.dir.path().join("privkey.pem");
    std::os::unix::fs::symlink(&key, &link).unwrap();
    for (mode, for_web, for_node) in [
        (0o600, true, true),
        (0o640, true, false),
        (0o440, true, false),
        (0o660, false, false),
        (0o644, false, false),
    ] {
        fs::set_permissions(&key, std::os::unix::fs::PermissionsExt::from_mode(mode)).unwrap();
        match crate::WebCertificate::read(&certificate, &link) {
            Ok(_) => assert!(for_web, "{mode:o}"),
            Err(error) => assert!(!for_web && error.to_string().contains("chmod 640"), "{mode:o}"),
        }
        assert_eq!(Certificates::read(files.clone()).is_ok(), for_node, "{mode:o}");
    }
}
