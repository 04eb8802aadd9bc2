//! The `relay` subcommand: runs a relay for streams on a machine without a coordinator. The relay
//! stores nothing, and learns the coordinators' keys and the ledger time from the cluster.

use super::{CliContext, ssh::termination_signal};
use crate::{args::RelayArgs, output};
use matrixai_client::{Error, Result};
use matrixai_proto::{
    envelope::{self, RELAY},
    v1,
};
use matrixai_streams::{BYTES_PER_MBIT, Relay, RelayGrant, RelaySettings};
use matrixai_transport::{WebCertificate, is_loopback};
use prost::Message as _;
use serde_json::json;
use std::{net::TcpListener, num::NonZeroU32, time::Duration};
use tokio::{sync::watch, time::Instant};

/// The interval at which the list of coordinators is read again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// Implements `relay`, which runs until it is interrupted.
pub(crate) async fn run(context: &CliContext, args: RelayArgs) -> Result<()> {
    if args.exit_with_parent {
        crate::stdin::exit_when_stdin_closes();
    }
    let tls = match args.tls_cert.as_ref().zip(args.tls_key.as_ref()) {
        Some((certificate, key)) => {
            let certificate = WebCertificate::read(certificate, key).map_err(unusable)?;
            tokio::spawn(certificate.clone().watch());
            Some(certificate.server_config().map_err(unusable)?)
        }
        None if is_loopback(args.listen.ip()) => None,
        None => {
            return Err(Error::usage(
                "a relay that is not on loopback needs --tls-cert and --tls-key: `matrixai certs \
                 relay --host HOST` creates them",
            ));
        }
    };
    let failed = |error| Error::local(&format!("listen on {}", args.listen), error);
    let listener = TcpListener::bind(args.listen).map_err(failed)?;
    let address = listener.local_addr().map_err(failed)?;
    let files = matrixai_platform::process::open_files_max().unwrap_or(u64::MAX);
    let bytes_per_s = NonZeroU32::new(args.account_mbit_per_s * BYTES_PER_MBIT);
    let settings = RelaySettings {
        listener,
        tls,
        account_bytes_per_s: bytes_per_s.unwrap_or(NonZeroU32::MIN),
        files_max: usize::try_from(files / 8 * 7).unwrap_or(usize::MAX),
    };
    let client = context.client().await?;
    let (cluster, known) = watch::channel((client.status().await?, Instant::now()));
    let authorise = move |ticket: &str| {
        let (status, read_at) = &*known.borrow();
        let elapsed_ms = u64::try_from(read_at.elapsed().as_millis()).unwrap_or(u64::MAX);
        grant(ticket, status, status.now_ms.saturating_add(elapsed_ms))
    };
    let relay = Relay::start(settings, authorise).await.map_err(failed)?;
    let interrupted = termination_signal()?;
    let has_udp = relay.discovery_port() != 0;
    output::show(
        context.format,
        &json!({ "event": "ready", "listen": address, "udp": has_udp }),
        || {
            let protocols = if has_udp { "TCP and UDP" } else { "TCP only" };
            format!(
                "The relay listens on {address} ({protocols}). Set relay.address on the \
                 coordinators."
            )
        },
    );
    let refresh = async {
        loop {
            tokio::time::sleep(REFRESH_INTERVAL).await;
            // The last known keys stay valid while the coordinators cannot be reached.
            if let Some(status) = client.status().await.ok().filter(|status| !status.behind) {
                cluster.send_replace((status, Instant::now()));
            }
        }
    };
    tokio::select! {
        never = refresh => never,
        _ = interrupted => Ok(()),
    }
}

fn unusable(error: matrixai_transport::TlsError) -> Error {
    Error::usage(format!("cannot set up TLS: {error}"))
}

/// Returns what a ticket grants, if a coordinator of the cluster has signed it and it has not
/// expired at the ledger time `now_ms`.
fn grant(ticket: &str, cluster: &v1::GetStatusReply, now_ms: u64) -> Option<RelayGrant> {
    let ticket = v1::Envelope::decode(hex::decode(ticket).ok()?.as_slice()).ok()?;
    let is_valid = ticket.method == RELAY
        && ticket.cluster_id == cluster.cluster_id
        && ticket.expires_ms >= now_ms
        && cluster.nodes.iter().any(|node| node.key == ticket.key)
        && envelope::verify(&ticket).is_ok();
    let account = v1::RelayTicket::decode(ticket.payload.as_slice()).ok()?.account;
    let (account, ticket) = (account.try_into().ok()?, ticket.command_id.try_into().ok()?);
    is_valid.then_some(RelayGrant { account, ticket })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use matrixai_proto::envelope::Signer;

    #[test]
    fn only_a_coordinators_current_ticket_for_this_cluster_is_valid() {
        let [node, stranger] = [1, 2].map(|seed| Signer::from_seed([seed; 32]).unwrap());
        let nodes = vec![v1::NodeStatus { key: node.public_key().into(), ..Default::default() }];
        let cluster = v1::GetStatusReply { cluster_id: vec![7; 32], nodes, ..Default::default() };
        let seal = |signer: &Signer, cluster, method| {
            let payload = v1::RelayTicket { account: vec![3; 20] }.encode_to_vec();
            signer.seal([cluster; 32], method, [4; 16], 1_000, payload)
        };
        let granted =
            |ticket: &v1::Envelope, ms| grant(&hex::encode(ticket.encode_to_vec()), &cluster, ms);
        let valid = seal(&node, 7, RELAY);
        assert_eq!(granted(&valid, 1_000), Some(RelayGrant { account: [3; 20], ticket: [4; 16] }));
        assert_eq!(granted(&valid, 1_001), None);
        let extended = v1::Envelope { expires_ms: 2_000, ..valid };
        for forged in
            [seal(&stranger, 7, RELAY), seal(&node, 8, RELAY), seal(&node, 7, "peer"), extended]
        {
            assert_eq!(granted(&forged, 0), None);
        }
    }
}
