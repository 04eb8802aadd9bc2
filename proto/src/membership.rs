//! The claim with which a caller shows that it belongs to a closed network, and a channel that adds it to every
//! request. Callers send it to open networks too, so they keep working when a network is closed.

use crate::envelope::{self, MEMBER, MEMBER_METADATA, Signer};
use prost::Message as _;
use std::{
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Poll},
    time::{SystemTime, UNIX_EPOCH},
};
use tonic::{
    body::Body,
    codegen::{Service, http},
    metadata::{BinaryMetadataValue, MetadataMap},
    transport::Channel,
};

/// The lifetime of a claim, in ms. It is half of the longest one, so the local clock may be wrong by hours.
const LIFETIME_MS: u64 = envelope::MEMBER_AHEAD_MS_MAX / 2;
/// The age at which a claim is replaced, in ms.
const RENEWAL_MS: u64 = 3_600_000;

#[derive(Debug)]
struct Identity {
    signer: Signer,
    cluster_id: [u8; 32],
    payload: Vec<u8>,
    /// The newest claim, and the local time at which it was signed.
    newest: Option<(BinaryMetadataValue, u64)>,
}

/// The source of a caller's claims. Clones share their key, which can be set once it is known.
#[derive(Debug, Clone, Default)]
pub struct Membership(Arc<Mutex<Option<Identity>>>);

impl Membership {
    /// Makes a key sign the claims. A recovery key has to name its account, and any other key names none.
    pub fn set(&self, signer: &Signer, cluster_id: [u8; 32], recovered_account: &[u8]) {
        let identity = Signer::from_seed(*signer.seed()).ok().map(|signer| Identity {
            signer,
            cluster_id,
            payload: recovered_account.into(),
            newest: None,
        });
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = identity;
    }

    fn claim(&self) -> Option<BinaryMetadataValue> {
        let mut identity = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Identity { signer, cluster_id, payload, newest } = identity.as_mut()?;
        let now_ms =
            u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).ok()?.as_millis()).ok()?;
        if newest.as_ref().is_none_or(|(_, at_ms)| now_ms.abs_diff(*at_ms) >= RENEWAL_MS) {
            let claim =
                signer.seal(*cluster_id, MEMBER, [0; 16], now_ms + LIFETIME_MS, payload.clone());
            *newest = Some((BinaryMetadataValue::from_bytes(&claim.encode_to_vec()), now_ms));
        }
        newest.as_ref().map(|(claim, _)| claim.clone())
    }

    /// Adds the claim to a request's metadata, if there is a key.
    pub fn attach(&self, metadata: &mut MetadataMap) {
        if let Some(claim) = self.claim() {
            metadata.insert_bin(MEMBER_METADATA, claim);
        }
    }

    /// Returns a channel whose requests all carry the claim.
    pub fn channel(&self, channel: Channel) -> MemberChannel {
        MemberChannel { channel, membership: self.clone() }
    }
}

/// A channel that adds a [`Membership`]'s claim to its requests.
#[derive(Debug, Clone)]
pub struct MemberChannel {
    channel: Channel,
    membership: Membership,
}

/// A plain channel sends no claim.
impl From<Channel> for MemberChannel {
    fn from(channel: Channel) -> Self {
        Membership::default().channel(channel)
    }
}

impl Service<http::Request<Body>> for MemberChannel {
    type Response = <Channel as Service<http::Request<Body>>>::Response;
    type Error = <Channel as Service<http::Request<Body>>>::Error;
    type Future = <Channel as Service<http::Request<Body>>>::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.channel.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let mut metadata = MetadataMap::from_headers(std::mem::take(request.headers_mut()));
        self.membership.attach(&mut metadata);
        *request.headers_mut() = metadata.into_headers();
        self.channel.call(request)
    }
}
