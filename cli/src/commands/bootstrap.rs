//! Bootstraps a cluster on running coordinators. The operator proves authority with the bootstrap
//! (founding) key from each coordinator's data directory, read in place on the same machine or from
//! a copy.

use crate::{keys, output};
use matrixai_client::{
    Error, ErrorKind, Result,
    rpc::{channel, refused},
};
use matrixai_coordinator::bootstrap;
use matrixai_proto::{
    envelope::Signer,
    v1::{self, cluster_client::ClusterClient},
};
use matrixai_transport::Dialer;
use std::{
    io::{self, Read as _},
    net::SocketAddr,
    path::{Path, PathBuf},
};

/// The maximum number of bytes read from standard input, which is enough keys for any cluster.
const KEYS_BYTES_MAX: u64 = 64 << 10;

/// Reads the bootstrap keys that the operator names. `-` is standard input, with one key per line.
///
/// # Errors
/// Fails if a key cannot be read or is invalid.
pub(crate) fn read_keys(files: &[PathBuf]) -> Result<Vec<Signer>> {
    let mut signers = Vec::new();
    for file in files {
        if file == Path::new("-") {
            let mut text = String::new();
            let read = io::stdin().lock().take(KEYS_BYTES_MAX).read_to_string(&mut text);
            read.map_err(|error| Error::local("read the bootstrap keys", error))?;
            let lines = text.lines().filter(|line| !line.trim().is_empty());
            let parsed = lines.map(|line| keys::parse(line, Path::new("standard input")));
            signers.extend(parsed.collect::<Result<Vec<_>>>()?);
        } else {
            signers.push(keys::read(file)?);
        }
    }
    Ok(signers)
}

/// Queries coordinators that belong to no cluster for their node keys and addresses, and prints
/// them. Returns each as `NODE_KEY@GRPC@WEB`.
///
/// # Errors
/// Fails if a coordinator is unreachable, belongs to a cluster, is waiting to join one, or is
/// listed twice.
pub(crate) async fn discover(addresses: &[String], dialer: &Dialer) -> Result<Vec<String>> {
    let mut nodes: Vec<String> = Vec::new();
    for address in addresses {
        let status =
            ClusterClient::new(channel(dialer, address)?).get_status(v1::GetStatusRequest {}).await;
        let status = status.map_err(|status| {
            let reason = refused(&status).message_with_hint();
            Error::new(
                ErrorKind::Unreachable,
                format!(
                    "no coordinator answers at {address} ({reason}): name all of them with \
                     --cluster HOST:PORT,…"
                ),
            )
        })?;
        let node = node_address(address, &status.into_inner())?;
        if nodes.contains(&node) {
            return Err(Error::usage(format!(
                "--cluster names one coordinator twice: {address} is {node}"
            )));
        }
        output::note(&format!("coordinator {}: {node}", nodes.len() + 1));
        nodes.push(node);
    }
    if nodes.len() == 1 {
        output::note(
            "a cluster of one coordinator is lost if its disk fails: bootstrap it on several with \
             --cluster HOST:PORT,…, or add more later with `cluster add`",
        );
    }
    Ok(nodes)
}

/// Returns `NODE_KEY@GRPC@WEB` for the coordinator that answered at `address`.
fn node_address(address: &str, status: &v1::GetStatusReply) -> Result<String> {
    let Some(folder) = &status.founding else {
        return Err(Error::refused(if status.cluster_id.is_empty() {
            format!("{address} waits to join another cluster, as it was started with `--join`")
        } else {
            format!(
                "{address} is part of cluster {} already: use `cluster add` to add coordinators \
                 to it",
                hex::encode(&status.cluster_id)
            )
        }));
    };
    if folder.grpc.is_empty() {
        return Err(Error::usage(format!(
            "{address} runs an older version: specify it with --node, as printed in its ready line"
        )));
    }
    Ok(format!(
        "{}@{}@{}",
        hex::encode(&folder.node),
        reachable_address(address, &folder.grpc),
        reachable_address(address, &folder.web)
    ))
}

/// Returns the address at which a server that listens on `own` can be reached. A wildcard host is
/// replaced by the host that it was contacted at.
fn reachable_address(found_at: &str, own: &str) -> String {
    let wildcard = own.parse::<SocketAddr>().ok().filter(|address| address.ip().is_unspecified());
    match (wildcard, found_at.rsplit_once(':')) {
        (Some(address), Some((host, _))) => format!("{host}:{}", address.port()),
        _ => own.to_owned(),
    }
}

/// Sends the genesis to each of its nodes. All claims are prepared first, so that a missing key
/// leaves no node bootstrapped.
///
/// # Errors
/// Fails if a coordinator is unreachable or refuses, or its bootstrap key is not available.
pub(crate) async fn bootstrap(
    nodes: &[v1::GenesisNode],
    genesis: &[u8],
    keys: &[Signer],
    dialer: &Dialer,
) -> Result<Vec<u8>> {
    let mut requests = Vec::new();
    for node in nodes {
        let mut client = ClusterClient::new(channel(dialer, &node.grpc)?);
        let status = client
            .get_status(v1::GetStatusRequest {})
            .await
            .map_err(|status| node_error(node, &status))?
            .into_inner();
        // A coordinator that already belongs to a cluster or is waiting to join one needs no claim;
        // its reply to `Init` explains its state.
        let claim =
            status.founding.map(|folder| claim(node, &folder, genesis, keys)).transpose()?;
        requests.push((node, client, v1::InitRequest { genesis: genesis.to_vec(), claim }));
    }
    let mut cluster_id = Vec::new();
    for (node, mut client, request) in requests {
        cluster_id = client
            .init(request)
            .await
            .map_err(|status| node_error(node, &status))?
            .into_inner()
            .cluster_id;
    }
    Ok(cluster_id)
}

/// Signs the claim that proves to one coordinator the operator's authority to bootstrap a cluster.
fn claim(
    node: &v1::GenesisNode,
    required: &v1::FoundingKey,
    genesis: &[u8],
    keys: &[Signer],
) -> Result<v1::Envelope> {
    if required.node != node.key {
        let reason = format!(
            "{} is the coordinator {}, not {}",
            node.grpc,
            hex::encode(&required.node),
            hex::encode(&node.key)
        );
        return Err(Error::usage(reason));
    }
    let sign = |founder: &Signer| bootstrap::claim(founder, &node.key, genesis);
    if let Some(founder) = keys.iter().find(|founder| founder.public_key() == *required.key) {
        return Ok(sign(founder));
    }
    // On the same machine and as the same user, the key can be read in place. Reading a path chosen
    // by the server is safe, because only a bootstrap claim is signed, and only with a key whose
    // public half the server already knows.
    match keys::read(Path::new(&required.path)) {
        Ok(founder) if founder.public_key() == *required.key => Ok(sign(&founder)),
        Ok(_) | Err(_) => Err(Error::new(
            ErrorKind::Usage,
            format!(
                "only its operator can bootstrap {}: copy its founding key from {} on its \
                 machine, and give the copy with --bootstrap-key",
                node.grpc, required.path
            ),
        )),
    }
}

fn node_error(node: &v1::GenesisNode, status: &tonic::Status) -> Error {
    let error = refused(status);
    let kind = error.kind();
    error.with_kind(kind).context(&node.grpc)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_listen_address_is_replaced_by_the_contacted_host() {
        let folder = |grpc: &str, web: &str| v1::GetStatusReply {
            founding: Some(v1::FoundingKey {
                node: vec![7; 32],
                grpc: grpc.to_owned(),
                web: web.to_owned(),
                ..v1::FoundingKey::default()
            }),
            ..v1::GetStatusReply::default()
        };
        let key = "07".repeat(32);
        for (grpc, web, wanted) in [
            ("c1.example:7600", "c1.example:7601", "c1.example:7600@c1.example:7601"),
            ("0.0.0.0:7600", "[::]:7601", "host:7600@host:7601"),
            ("[::1]:7600", "127.0.0.1:7601", "[::1]:7600@127.0.0.1:7601"),
        ] {
            assert_eq!(
                node_address("host:1", &folder(grpc, web)).unwrap(),
                format!("{key}@{wanted}")
            );
        }
        assert!(
            node_address("host:1", &folder("", ""))
                .unwrap_err()
                .message_with_hint()
                .contains("--node")
        );
        let member =
            v1::GetStatusReply { cluster_id: vec![1; 32], ..v1::GetStatusReply::default() };
        assert!(
            node_address("host:1", &member)
                .unwrap_err()
                .message_with_hint()
                .contains("cluster add")
        );
        assert!(
            node_address("host:1", &v1::GetStatusReply::default())
                .unwrap_err()
                .message_with_hint()
                .contains("--join")
        );
    }

    #[test]
    fn a_claim_uses_the_required_key_and_names_the_expected_node() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("founding.key");
        let founder = keys::create(&path).unwrap();
        let other = Signer::from_seed([2; 32]).unwrap();
        let node = v1::GenesisNode {
            id: 1,
            key: vec![7; 32],
            grpc: "host:1".to_owned(),
            web: "host:2".to_owned(),
        };
        let required = |key: &Signer, path: &Path, node: u8| v1::FoundingKey {
            key: key.public_key().to_vec(),
            path: path.display().to_string(),
            node: vec![node; 32],
            ..v1::FoundingKey::default()
        };
        let nowhere = Path::new("/nowhere/founding.key");
        let made = claim(&node, &required(&founder, &path, 7), b"genesis", &[]).unwrap();
        assert_eq!(made, bootstrap::claim(&founder, &[7; 32], b"genesis"), "read where it is");
        let made =
            claim(&node, &required(&other, nowhere, 7), b"genesis", &[founder, other]).unwrap();
        assert_eq!(made.key, Signer::from_seed([2; 32]).unwrap().public_key(), "one of the copies");

        let other = Signer::from_seed([2; 32]).unwrap();
        let refused =
            |required| claim(&node, &required, b"genesis", &[]).unwrap_err().message_with_hint();
        assert!(refused(required(&other, nowhere, 7)).contains("/nowhere/founding.key"));
        // A malicious server could name any of this user's files as the bootstrap key.
        assert!(refused(required(&other, &path, 7)).contains("--bootstrap-key"));
        assert!(refused(required(&other, &path, 8)).contains("is the coordinator 0808"));
    }
}
