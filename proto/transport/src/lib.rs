//! Opens and accepts connections: with TLS if certificates are configured, and otherwise in
//! plaintext on loopback only.
//!
//! Addresses have the form HOST:PORT without a scheme, so the configuration decides. A process with
//! a CA uses TLS for every connection, and a process without one uses plaintext and cannot reach
//! other machines. Certificate verification cannot be disabled, and there is no fallback to
//! plaintext. TLS is version 1.3, using rustls with ring.
//!
//! Every process trusts one CA, the cluster's. A coordinator's certificate contains its host names,
//! which clients verify, and a name derived from its node key ([`node_name`]), which coordinators
//! verify mutually.
//!
//! [`settings`] loads a process's layered configuration, including its addresses and certificates.

mod accept;
mod accepted;
mod address;
#[cfg(feature = "authority")]
pub mod authority;
mod certificates;
mod dial;
mod names;
mod pem;
mod presented;
mod probe;
mod proxy;
mod racing;
mod reserved_port;
mod runtime;
mod serve;
pub mod settings;
mod slots;
mod stream;
#[cfg(all(test, feature = "authority"))]
mod tests;
mod watchdog;
mod web_certificate;

pub use accept::{Caller, Incoming, NodeIdentityError};
pub use accepted::Accepted;
pub use address::HostPort;
pub use certificates::{Certificates, NodeTlsFiles, TlsError, TlsFiles};
pub use dial::{
    AddressError, DialTarget, Dialer, ServerIdentity, closed_gracefully, denied_by_proxy,
    refuses_http2, timed_out, untrusted_certificate, was_reset,
};
pub use names::{is_loopback, node_name};
pub use pem::certificate_pem;
pub use presented::presented_certificates;
pub use probe::{ServerKind, probe_server};
pub use proxy::{InvalidProxy, proxy_for_url};
pub use reserved_port::ReservedPort;
pub use runtime::with_runtime;
pub use serve::{GrpcHandler, PendingResponse, serve_grpc};
pub use slots::{ConnectionSlot, ConnectionSlots};
pub use stream::Stream;
pub use web_certificate::WebCertificate;
