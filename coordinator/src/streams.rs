//! Runs this coordinator's relay for streams (`docs/decisions/0046-streams.md`), and issues the
//! tickets that admit clients and workers to it.

use crate::{config, ingress, shared::Shared};
use matrixai_proto::{
    envelope::{self, RELAY},
    v1::{Envelope, RelayAccess, RelayTicket},
};
use matrixai_state::{State, ids::AccountId};
use matrixai_streams::{BYTES_PER_MBIT, Relay, RelayGrant, RelaySettings};
use matrixai_transport::{Certificates, HostPort};
use prost::Message as _;
use std::{io, net::TcpListener, num::NonZeroU32};
use tonic::Status;

/// The lifetime of a ticket in ledger ms. A connection that was admitted in time stays open.
const TICKET_LIFETIME_MS: u64 = 300_000;

/// Starts the relay, unless the settings disable it or name another one. It uses at most
/// `files_max` file descriptors.
///
/// # Errors
/// Fails if no port can be opened or no thread can be started.
pub(crate) async fn start_relay(shared: &Shared, files_max: usize) -> io::Result<Option<Relay>> {
    let config = shared.config();
    let bytes_per_s = config.relay.account_mbit_per_s.saturating_mul(BYTES_PER_MBIT);
    let rate = NonZeroU32::new(bytes_per_s).filter(|_| config.relay.address.is_empty());
    let Some(account_bytes_per_s) = rate else { return Ok(None) };
    let settings = RelaySettings {
        listener: listen(config)?,
        tls: shared.certificates().map(Certificates::web).transpose().map_err(io::Error::other)?,
        account_bytes_per_s,
        files_max,
    };
    let shared = shared.clone();
    Relay::start(settings, move |ticket| grant(&shared, ticket)).await.map(Some)
}

/// Listens on the gRPC server's interface. A busy port must not keep a coordinator from starting,
/// and clients learn the actual port with each ticket.
fn listen(config: &config::Config) -> io::Result<TcpListener> {
    let grpc = config::resolve("listen.grpc", &config.listen.grpc).map_err(io::Error::other)?;
    let port = if grpc.port() == 0 { 0 } else { config.relay.port };
    TcpListener::bind((grpc.ip(), port)).or_else(|error| {
        let listener = TcpListener::bind((grpc.ip(), 0))?;
        let address = listener.local_addr()?;
        tracing::info!(%error, port, %address, "relay.port is not available, so the relay uses \
            another port");
        Ok(listener)
    })
}

/// Returns the relay's address with a new ticket for one link of this account. Without a relay the
/// result is empty, and the two parties can only connect directly.
pub(crate) fn relay_access(
    shared: &Shared,
    state: &State,
    own_relay: Option<&Relay>,
    account: AccountId,
) -> Result<RelayAccess, Status> {
    let has_tls = shared.certificates().is_some();
    let (address, discovery_port) = match (own_relay, shared.config().relay.address.as_str()) {
        (Some(relay), _) => {
            let own = shared.peer(shared.node()?);
            let own = own.ok_or_else(|| Status::unavailable("this coordinator is not a member"))?;
            let host = own.grpc.rsplit_once(':').map_or(own.grpc.as_str(), |(host, _)| host);
            (format!("{host}:{}", relay.port()), relay.discovery_port())
        }
        (None, "") => return Ok(RelayAccess::default()),
        (None, address) => {
            let port = HostPort::parse(address, 0).filter(|_| has_tls).map_or(0, |at| at.port);
            (address.to_owned(), port)
        }
    };
    let scheme = if has_tls { "https" } else { "http" };
    let ticket = shared.node_signer().seal(
        *state.cluster_id(),
        RELAY,
        envelope::random().map_err(|error| Status::internal(error.to_string()))?,
        shared.ledger_ms(state).saturating_add(TICKET_LIFETIME_MS),
        RelayTicket { account: account.0.to_vec() }.encode_to_vec(),
    );
    Ok(RelayAccess {
        url: format!("{scheme}://{address}"),
        discovery_port: discovery_port.into(),
        ticket: hex::encode(ticket.encode_to_vec()),
    })
}

/// Returns what a ticket grants, if this coordinator has signed it and it has not expired.
fn grant(shared: &Shared, ticket: &str) -> Option<RelayGrant> {
    let ticket = Envelope::decode(hex::decode(ticket).ok()?.as_slice()).ok()?;
    if ticket.key != shared.node_signer().public_key() {
        return None;
    }
    let state = shared.stale_view().ok()?;
    let RelayTicket { account } = ingress::verify_claim(&ticket, RELAY, &state).ok()?;
    Some(RelayGrant {
        account: account.try_into().ok()?,
        ticket: ticket.command_id.try_into().ok()?,
    })
}
