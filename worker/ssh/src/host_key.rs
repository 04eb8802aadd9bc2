//! The key with which an SSH server proves its identity.

use russh::keys::{PrivateKey, ssh_key::private::Ed25519Keypair};

/// An Ed25519 host key. Its `Debug` output omits the private part.
#[derive(Debug, Clone)]
pub struct HostKey(pub(crate) PrivateKey);

impl HostKey {
    /// Derives the key from a secret seed.
    pub fn from_seed(seed: &[u8; 32]) -> Self {
        Self(Ed25519Keypair::from_seed(seed).into())
    }

    /// Returns the public key as it appears in OpenSSH's `known_hosts`: `ssh-ed25519 AAAA…`.
    pub fn to_openssh(&self) -> String {
        self.0.public_key().to_openssh().expect("an Ed25519 key can always be encoded")
    }
}
