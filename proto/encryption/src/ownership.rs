//! Verifies which keys belong to an account, and which machines it has signed, without believing a coordinator.
//!
//! An account's id is the hash of its first key. Each later key was named in an envelope that an earlier key or a
//! recovery key has signed.

use crate::sealing::{KeyPurpose, open_secret, seal_secret};
use matrixai_proto::{
    bounded,
    envelope::{self, COMMANDS, Signer},
    v1::{self, command::Kind},
};
use matrixai_protocol::{
    Hash,
    access::delegation_consent,
    ids::{account_id, machine_id},
};
use prost::Message;
use ring::signature::{ED25519, UnparsedPublicKey};
use std::collections::{BTreeMap, BTreeSet};

/// Returns the signer and the commands of an envelope, if its signature is valid for this cluster.
fn signed_commands(cluster: &Hash, encoded: &[u8]) -> Option<(Vec<u8>, Vec<Kind>)> {
    let signed = v1::Envelope::decode(encoded)
        .ok()
        .filter(|of| of.cluster_id == cluster && of.method == COMMANDS)?;
    envelope::verify(&signed).ok()?;
    let batch: v1::Batch = bounded::decode(&signed.payload).ok()?;
    Some((signed.key, batch.commands.into_iter().filter_map(|command| command.kind).collect()))
}

/// The keys that have signed for an account, now or earlier.
#[derive(Debug, Clone)]
pub struct AccountKeys {
    cluster: Hash,
    /// The account's id, or one of its public keys, which the user has learned outside the cluster.
    anchor: Vec<u8>,
    keys: BTreeSet<Vec<u8>>,
}

impl AccountKeys {
    /// Follows the signed key changes of `account` from `anchor`, which is its id or one of its public keys.
    /// Envelopes that do not lead back to the anchor are ignored.
    pub fn verify(cluster: &Hash, anchor: &[u8], account: &[u8], key_changes: &[Vec<u8>]) -> Self {
        let mut known = Self { cluster: *cluster, anchor: anchor.into(), keys: BTreeSet::new() };
        let mut waiting: Vec<_> =
            key_changes.iter().filter_map(|of| signed_commands(cluster, of)).collect();
        let mut recovery_keys = BTreeSet::new();
        // Without the new key's consent, anybody could claim that a buyer's key belongs to its account.
        let consent = [b"MatrixAI/account-key/v1", &cluster[..], account].concat();
        let has_joined = |key: &[u8], proof: &[u8]| {
            UnparsedPublicKey::new(&ED25519, key).verify(&consent, proof).is_ok()
        };
        while let Some(at) =
            waiting.iter().position(|(key, _)| known.contains(key) || recovery_keys.contains(key))
        {
            let (signer, commands) = waiting.swap_remove(at);
            let (is_owner, is_recovery) =
                (known.contains(&signer), recovery_keys.contains(&signer));
            for command in commands {
                match command {
                    Kind::CreateAccount(creation) if is_owner => {
                        recovery_keys.extend([creation.recovery_key])
                    }
                    Kind::RotateKey(rotation)
                        if is_owner && has_joined(&rotation.new_key, &rotation.possession) =>
                    {
                        known.keys.extend([rotation.new_key])
                    }
                    // One recovery key may serve several accounts, and only an id says which of them is meant.
                    Kind::RecoverAccount(recovery)
                        if is_recovery
                            && recovery.account == anchor
                            && has_joined(&recovery.new_key, &recovery.possession) =>
                    {
                        known.keys.insert(recovery.new_key);
                        recovery_keys.insert(recovery.recovery_key);
                    }
                    _ => {}
                }
            }
        }
        known
    }

    /// Returns whether a public key is or was the account's.
    pub fn contains(&self, key: &[u8]) -> bool {
        let is_first =
            || key.try_into().is_ok_and(|key| account_id(&self.cluster, key)[..] == self.anchor);
        key == self.anchor || self.keys.contains(key) || is_first()
    }

    /// Adds keys that the caller knows to be the account's, because it holds them.
    pub fn extend(&mut self, keys: impl IntoIterator<Item = [u8; 32]>) {
        self.keys.extend(keys.into_iter().map(Vec::from));
    }

    /// Returns whether the account has signed that this machine is its own.
    pub fn owns(&self, machine: &v1::OwnedMachine) -> bool {
        let names_it = |command: &Kind| match command {
            Kind::EnrolMachine(enrolment) => enrolment.machine_key == machine.key,
            Kind::ConfirmMachine(confirmation) => {
                confirmation.machine == machine_id(&self.cluster, &machine.key)
            }
            _ => false,
        };
        signed_commands(&self.cluster, &machine.envelope).is_some_and(|(signer, commands)| {
            self.contains(&signer) && commands.iter().any(names_it)
        })
    }
}

/// Returns whether a key has signed that it acts for an account.
pub fn has_consented(cluster: &Hash, account: &[u8], key: &v1::DelegatedKey) -> bool {
    UnparsedPublicKey::new(&ED25519, &key.key)
        .verify(&delegation_consent(cluster, account), &key.possession)
        .is_ok()
}

/// The rights that a delegated key was granted.
#[derive(Debug, Clone, Copy)]
pub struct Delegation {
    /// Whether the key may submit jobs.
    pub submits: bool,
    /// The ledger time at which the key expires, in ms, or `u64::MAX`.
    pub expires_ms: u64,
}

/// Returns the keys that these envelopes delegate, as far as their signatures lead back to a key that `is_owner`.
/// Signatures cannot show that a key has not been revoked since.
pub fn delegations(
    cluster: &Hash,
    is_owner: impl Fn(&[u8]) -> bool,
    envelopes: &[Vec<u8>],
) -> BTreeMap<Vec<u8>, Delegation> {
    let mut waiting: Vec<_> =
        envelopes.iter().filter_map(|of| signed_commands(cluster, of)).collect();
    let (mut found, mut admins) = (BTreeMap::<Vec<u8>, Delegation>::new(), BTreeSet::new());
    while let Some(at) = waiting.iter().position(|(key, _)| is_owner(key) || admins.contains(key)) {
        for command in waiting.swap_remove(at).1 {
            let Kind::GrantAccess(grant) = command else { continue };
            let role = grant.terms.unwrap_or_default().role;
            for key in grant.keys {
                if role == "admin" {
                    admins.insert(key.key.clone());
                }
                // A chain can have several grants of one key, and the envelopes have no order.
                let known =
                    found.entry(key.key).or_insert(Delegation { submits: false, expires_ms: 0 });
                known.submits |= matches!(role.as_str(), "submit" | "admin");
                known.expires_ms = known.expires_ms.max(if key.expires_ms == 0 {
                    u64::MAX
                } else {
                    key.expires_ms
                });
            }
        }
    }
    found
}

/// Seals a key that is being replaced to its successor, for `RotateKey.former_key`. The successor is also the
/// sender, so that nobody else can make it accept a key as its predecessor.
pub fn seal_former_key(cluster: &Hash, former: &Signer, next: &Signer) -> Option<v1::SealedKey> {
    seal_secret(former.seed(), KeyPurpose::FormerKey(cluster), next, &next.public_key())
}

/// Returns the keys that `current` has replaced by rotations, newest first.
pub fn former_keys(cluster: &Hash, current: &Signer, key_changes: &[Vec<u8>]) -> Vec<Signer> {
    let commands = key_changes
        .iter()
        .filter_map(|of| signed_commands(cluster, of))
        .flat_map(|(_, commands)| commands);
    let mut sealed: Vec<_> = commands
        .filter_map(|command| {
            if let Kind::RotateKey(rotation) = command { rotation.former_key } else { None }
        })
        .collect();
    let mut found: Vec<Signer> = Vec::new();
    loop {
        let newer = found.last().unwrap_or(current);
        let own = sealed
            .iter()
            .position(|of| of.sender == newer.public_key())
            .map(|at| sealed.swap_remove(at));
        match own.and_then(|of| {
            Signer::from_seed(open_secret(&of, KeyPurpose::FormerKey(cluster), newer).ok()?).ok()
        }) {
            Some(former) => found.push(former),
            None => return found,
        }
    }
}
