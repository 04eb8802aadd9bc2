//! Tracks which coordinator is the leader, by following leader hints in refusals or by trying each
//! coordinator in turn.

use crate::{Result, cluster};
use std::sync::atomic::{AtomicUsize, Ordering};
use tonic::{Status, transport::Channel};

/// The gRPC metadata key in which a follower names the leader.
const LEADER: &str = "matrixai-leader";

/// The connections to every coordinator, and the index of the presumed leader.
#[derive(Debug)]
pub struct Route {
    addresses: Vec<String>,
    channels: Vec<Vec<Channel>>,
    leader: AtomicUsize,
}

impl Route {
    /// Creates `connections` lazily connected channels to each address.
    ///
    /// # Errors
    /// Fails if an address is invalid.
    pub fn new(addresses: Vec<String>, connections: usize, leader: usize) -> Result<Self> {
        let channels =
            |address: &String| (0..connections.max(1)).map(|_| cluster::channel(address)).collect();
        let channels = addresses.iter().map(channels).collect::<Result<_>>()?;
        Ok(Self { leader: AtomicUsize::new(leader % addresses.len().max(1)), addresses, channels })
    }

    /// Returns the index of the presumed leader and the client's channel to it.
    #[must_use]
    pub fn leader_channel(&self, client: usize) -> (usize, Channel) {
        let node = self.leader.load(Ordering::Relaxed);
        let channels = &self.channels[node];
        (node, channels[client % channels.len()].clone())
    }

    /// Updates the presumed leader after a coordinator refused a call. The route follows the leader
    /// hint if there is one and otherwise moves to the next coordinator, unless another client has
    /// already changed it.
    pub fn refused(&self, node: usize, status: &Status) {
        let named = status.metadata().get(LEADER).and_then(|value| value.to_str().ok());
        self.update_leader(node, named, status.code());
    }

    /// Updates the presumed leader like [`Route::refused`], but from the fields of a streamed
    /// response.
    pub fn update_leader(&self, node: usize, leader: Option<&str>, code: tonic::Code) {
        let known =
            leader.and_then(|leader| self.addresses.iter().position(|address| address == leader));
        let next = match (known, code) {
            (Some(leader), _) => leader,
            // The coordinator is overloaded but is still the leader.
            (None, tonic::Code::ResourceExhausted) => return,
            (None, _) => (node + 1) % self.channels.len(),
        };
        // If the compare-and-swap fails, another client has already updated the leader.
        let _ = self.leader.compare_exchange(node, next, Ordering::Relaxed, Ordering::Relaxed);
    }
}
