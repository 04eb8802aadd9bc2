//! Limits web connections per client address, in the same way as for the gRPC server.

use actix_tls::accept::rustls_0_23::TlsStream;
use actix_web::{dev::Extensions, rt::net::TcpStream};
use matrixai_transport::ConnectionSlots;
use socket2::SockRef;
use std::{any::Any, net::Shutdown, sync::Arc};

/// Returns the hook for new connections. Each connection holds a slot while it is open, and is
/// closed immediately if its address already has its share.
pub(super) fn limit_connections(
    slots: Arc<ConnectionSlots>,
) -> impl Fn(&dyn Any, &mut Extensions) + Send + Sync {
    move |connection, extensions| {
        let tls =
            connection.downcast_ref::<TlsStream<TcpStream>>().map(|stream| stream.get_ref().0);
        let Some(stream) = tls.or_else(|| connection.downcast_ref()) else { return };
        match stream.peer_addr().ok().and_then(|from| slots.try_acquire(from.ip())) {
            Some(slot) => drop(extensions.insert(slot)),
            // actix serves every accepted connection, so the socket is shut down and the server
            // sees it end. An already closed socket is not an error.
            None => drop(SockRef::from(stream).shutdown(Shutdown::Both)),
        }
    }
}
