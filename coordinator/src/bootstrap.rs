//! Authorises bootstrapping a cluster on an uninitialised coordinator. Anyone who can read the
//! coordinator's data directory may do so.
//!
//! The directory holds a bootstrap key, which is created at the first start and deleted once a
//! cluster exists. A claim signed with it names the coordinator and the cluster id, so an
//! intercepted claim can only bootstrap the cluster that the operator intended. The key is never
//! sent, and a server that lies about its key's path cannot make a client sign anything else.

use matrixai_proto::{
    decode_strict,
    envelope::{self, FOUND, Signer},
    v1::{Envelope, FoundingClaim},
};
pub use matrixai_state::ids::cluster_id;
use prost::Message as _;
use std::path::PathBuf;
use tonic::Status;

/// The public details of a coordinator's bootstrap key.
#[derive(Debug, Clone)]
pub(crate) struct BootstrapKey {
    /// The public half of the bootstrap key.
    pub(crate) key: [u8; 32],
    /// The path of the private key file.
    pub(crate) path: PathBuf,
    /// The advertised `host:port` addresses of this coordinator's gRPC server and web server.
    pub(crate) servers: [String; 2],
}

/// Signs a claim, with the private bootstrap key, to bootstrap the cluster of `genesis` on the
/// coordinator with the node key `node`. The claim does not expire, because the key is deleted
/// after the bootstrap.
pub fn claim(operator: &Signer, node: &[u8], genesis: &[u8]) -> Envelope {
    let payload = FoundingClaim { node: node.to_vec() }.encode_to_vec();
    operator.seal(cluster_id(genesis), FOUND, [0; 16], 0, payload)
}

impl BootstrapKey {
    /// Verifies a claim to bootstrap the cluster of `genesis` on the coordinator with the node key
    /// `node`.
    ///
    /// # Errors
    /// Returns UNAUTHENTICATED, with the problem and the path of the key.
    pub(crate) fn check(
        &self,
        claim: Option<&Envelope>,
        node: &[u8; 32],
        genesis: &[u8],
    ) -> Result<(), Status> {
        let refused = |what: &str| {
            Status::unauthenticated(format!(
                "{what}: to bootstrap a cluster here, prove that you are the operator by signing \
                 with the key in {} on this coordinator's machine",
                self.path.display()
            ))
        };
        let claim = claim.ok_or_else(|| refused("the bootstrap claim is missing"))?;
        if claim.key != self.key || claim.method != FOUND {
            return Err(refused("the claim is not signed with this coordinator's founding key"));
        }
        envelope::verify(claim).map_err(|error| refused(&error.to_string()))?;
        if claim.cluster_id != cluster_id(genesis) {
            return Err(refused("the claim is for another genesis"));
        }
        match decode_strict::<FoundingClaim>(&claim.payload) {
            Ok(claimed) if claimed.node == node => Ok(()),
            _ => Err(refused("the claim is addressed to another coordinator")),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use matrixai_proto::envelope::TRANSFER_LEADER;

    const NODE: [u8; 32] = [7; 32];

    #[test]
    fn only_the_bootstrap_key_can_bootstrap_and_only_the_signed_genesis() {
        let operator = Signer::from_seed([1; 32]).unwrap();
        let other = Signer::from_seed([2; 32]).unwrap();
        let bootstrap_key = BootstrapKey {
            key: operator.public_key(),
            path: "/c1/founding.key".into(),
            servers: Default::default(),
        };
        let good = claim(&operator, &NODE, b"genesis");
        bootstrap_key.check(Some(&good), &NODE, b"genesis").unwrap();

        let refused = |claim: Option<&Envelope>, node: &[u8; 32], genesis: &[u8]| {
            let status = bootstrap_key.check(claim, node, genesis).unwrap_err();
            assert_eq!(status.code(), tonic::Code::Unauthenticated);
            assert!(status.message().contains("/c1/founding.key"), "{status:?}");
            status.message().to_owned()
        };
        assert!(refused(None, &NODE, b"genesis").contains("missing"));
        assert!(
            refused(Some(&claim(&other, &NODE, b"genesis")), &NODE, b"genesis")
                .contains("founding key")
        );
        assert!(refused(Some(&good), &NODE, b"another").contains("another genesis"));
        assert!(refused(Some(&good), &[8; 32], b"genesis").contains("another coordinator"));
        let method = operator.seal(
            cluster_id(b"genesis"),
            TRANSFER_LEADER,
            [0; 16],
            0,
            good.payload.clone(),
        );
        assert!(refused(Some(&method), &NODE, b"genesis").contains("founding key"));
        let forged = Envelope { cluster_id: cluster_id(b"another").to_vec(), ..good.clone() };
        assert!(refused(Some(&forged), &NODE, b"another").contains("signature"));
    }
}
