//! Finds out which kind of server listens at an address, so that a user who has confused a
//! coordinator's two addresses, or has left out its CA, can be told so. Nothing but handshakes is
//! sent.

use crate::{
    address::HostPort,
    dial::{Dialer, refuses_http2},
    presented::presented_certificates,
    racing,
};
use std::{io, time::Duration};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// The limit for the plaintext exchange.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The bytes with which a client opens an HTTP/2 connection (RFC 9113, section 3.4).
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The result of [`probe_server`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerKind {
    /// The server uses TLS, and does not refuse HTTP/2.
    Tls,
    /// The server speaks only HTTP/1, with or without TLS, so it cannot serve gRPC.
    Web,
    /// The server is of another kind, such as gRPC in plaintext, or it cannot be reached.
    Other,
}

/// Classifies a server within ten seconds. Only the proxy settings of `dialer` are used.
pub async fn probe_server(dialer: &Dialer, server: &HostPort) -> ServerKind {
    match presented_certificates(dialer, server).await {
        Ok(_) => ServerKind::Tls,
        Err(error) if refuses_http2(&error) => ServerKind::Web,
        // Plaintext is never sent to another machine.
        Err(_) if !server.is_loopback() => ServerKind::Other,
        Err(_) => match tokio::time::timeout(TIMEOUT, answers_with_http1(server)).await {
            Ok(Ok(true)) => ServerKind::Web,
            Ok(Ok(false) | Err(_)) | Err(_) => ServerKind::Other,
        },
    }
}

async fn answers_with_http1(server: &HostPort) -> io::Result<bool> {
    let mut stream = racing::connect(&server.host, server.port).await?;
    stream.write_all(HTTP2_PREFACE).await?;
    let mut start = [0; 7];
    stream.read_exact(&mut start).await?;
    Ok(&start == b"HTTP/1.")
}
