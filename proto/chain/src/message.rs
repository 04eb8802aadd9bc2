//! The messages that signers and guardians sign (EIP-712), and their signatures.

use crate::{
    Hash,
    abi::{self, narrow, word},
    address::Address,
    key::{ChainKey, recover},
};
use alloy_primitives::{B256, U256};
use alloy_sol_types::{Eip712Domain, SolStruct as _};
use matrixai_proto::v1::{self, reserve_signature::Subject};
use std::collections::BTreeMap;

/// The chain and the contract for which a signature is valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Domain {
    pub chain_id: u64,
    pub contract: Address,
}

/// The terms of a withdrawal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Withdrawal {
    pub id: Hash,
    pub account: [u8; 20],
    pub receiver: Address,
    /// The amount that leaves the contract, including the fee.
    pub amount_tokens: u64,
}

/// The signers or the guardians, in ascending order, and the number of them that must agree.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Signers {
    pub addresses: Vec<Address>,
    pub threshold: u32,
}

/// A statement that the contract acts on. The signers sign the first three kinds, and the guardians
/// the others. A nonce is the contract's count of proposals, of pauses or of guardians' actions.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Message {
    Withdrawal { terms: Withdrawal, era: Hash },
    Signers { nonce: u64, signers: Signers, era: Hash },
    Pause { nonce: u64 },
    Resume { nonce: u64 },
    Cancel { nonce: u64, ids: Vec<Hash> },
    CancelSigners { nonce: u64 },
    RemoveSigner { nonce: u64, signer: Address },
}

/// One key's signature of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Signature {
    /// The chain's time after which the contract refuses the signature.
    pub expires_s: u64,
    /// The values r, s and v.
    pub bytes: [u8; 65],
}

impl Domain {
    /// Returns `None` if the contract's address is malformed.
    pub fn of(backing: &v1::Backing) -> Option<Self> {
        Some(Self { chain_id: backing.chain_id, contract: Address::from_slice(&backing.contract)? })
    }

    pub fn digest(&self, message: &Message, expires_s: u64) -> Hash {
        let domain = &Eip712Domain::new(
            Some("MatrixAI Reserve".into()),
            Some("1".into()),
            Some(word(self.chain_id)),
            Some(self.contract.to_abi()),
            None,
        );
        let expires = word(expires_s);
        let digest = match message {
            Message::Withdrawal { terms, era } => abi::Withdrawal {
                id: terms.id.into(),
                account: terms.account.into(),
                receiver: terms.receiver.to_abi(),
                amount: word(terms.amount_tokens),
                era: B256::new(*era),
                expires,
            }
            .eip712_signing_hash(domain),
            Message::Signers { nonce, signers, era } => {
                let (signers, threshold) = signers.to_abi();
                let (nonce, era) = (word(*nonce), B256::new(*era));
                abi::Signers { nonce, signers, threshold, era, expires }.eip712_signing_hash(domain)
            }
            Message::Pause { nonce } => {
                abi::Pause { nonce: word(*nonce), expires }.eip712_signing_hash(domain)
            }
            Message::Resume { nonce } => {
                abi::Resume { nonce: word(*nonce), expires }.eip712_signing_hash(domain)
            }
            Message::Cancel { nonce, ids } => {
                let ids = ids.iter().copied().map(B256::new).collect();
                abi::Cancel { nonce: word(*nonce), ids, expires }.eip712_signing_hash(domain)
            }
            Message::CancelSigners { nonce } => {
                abi::CancelSigners { nonce: word(*nonce), expires }.eip712_signing_hash(domain)
            }
            Message::RemoveSigner { nonce, signer } => {
                abi::RemoveSigner { nonce: word(*nonce), signer: signer.to_abi(), expires }
                    .eip712_signing_hash(domain)
            }
        };
        digest.0
    }

    pub fn sign(&self, key: &ChainKey, message: &Message, expires_s: u64) -> Signature {
        Signature { expires_s, bytes: key.sign(&self.digest(message, expires_s)) }
    }

    /// Signs a message in the form that a coordinator publishes with `SignReserve`. The guardians'
    /// messages have no such form.
    pub fn sign_subject(
        &self,
        key: &ChainKey,
        message: &Message,
        expires_s: u64,
    ) -> Option<v1::ReserveSignature> {
        let subject = Some(message.subject()?);
        let signature = self.sign(key, message, expires_s).bytes.to_vec();
        Some(v1::ReserveSignature { subject, expires_s, signature })
    }

    /// Returns the address that has signed. A signature of another message yields an unrelated one.
    pub fn signer_of(&self, message: &Message, signature: &Signature) -> Option<Address> {
        recover(&self.digest(message, signature.expires_s), &signature.bytes)
    }

    /// Returns as many signatures as the threshold requires, in the contract's order, or `None` if
    /// there are too few. The contract refuses a list with one bad signature, so forged, foreign and
    /// repeated ones are dropped, as are those that expire before `valid_until_s`.
    pub fn select(
        &self,
        message: &Message,
        candidates: impl IntoIterator<Item = Signature>,
        allowed: &Signers,
        valid_until_s: u64,
    ) -> Option<Vec<Signature>> {
        let mut valid = BTreeMap::new();
        for signature in candidates.into_iter().filter(|it| it.expires_s >= valid_until_s) {
            if let Some(signer) = self.signer_of(message, &signature)
                && allowed.addresses.contains(&signer)
            {
                valid.insert(signer, signature);
                if valid.len() >= allowed.threshold as usize {
                    return Some(valid.into_values().collect());
                }
            }
        }
        None
    }
}

impl Message {
    /// Returns the subject under which the ledger stores the signers' signatures of this message.
    pub fn subject(&self) -> Option<Subject> {
        match self {
            Self::Withdrawal { terms, .. } => Some(Subject::Withdrawal(terms.id.to_vec())),
            Self::Signers { nonce, signers, .. } => {
                let signers = Some(signers.to_wire());
                Some(Subject::SignerChange(v1::SignerChange { nonce: *nonce, signers }))
            }
            Self::Pause { nonce } => Some(Subject::Pause(*nonce)),
            Self::Resume { .. }
            | Self::Cancel { .. }
            | Self::CancelSigners { .. }
            | Self::RemoveSigner { .. } => None,
        }
    }
}

impl Withdrawal {
    /// Returns `None` if a field has a wrong length.
    pub fn from_wire(terms: &v1::WithdrawalTerms) -> Option<Self> {
        Some(Self {
            id: terms.id.as_slice().try_into().ok()?,
            account: terms.account.as_slice().try_into().ok()?,
            receiver: Address::from_slice(&terms.receiver)?,
            amount_tokens: terms.amount_tokens,
        })
    }

    pub fn to_wire(&self) -> v1::WithdrawalTerms {
        v1::WithdrawalTerms {
            id: self.id.to_vec(),
            account: self.account.to_vec(),
            receiver: self.receiver.to_vec(),
            amount_tokens: self.amount_tokens,
        }
    }
}

impl Signers {
    /// Returns `None` if an address has a wrong length.
    pub fn from_wire(set: &v1::SignerSet) -> Option<Self> {
        let addresses = set.signers.iter().map(|signer| Address::from_slice(signer));
        Some(Self { addresses: addresses.collect::<Option<_>>()?, threshold: set.threshold })
    }

    pub fn to_wire(&self) -> v1::SignerSet {
        let signers = self.addresses.iter().map(|address| address.to_vec()).collect();
        v1::SignerSet { signers, threshold: self.threshold }
    }

    pub(crate) fn from_abi(addresses: Vec<alloy_primitives::Address>, threshold: U256) -> Self {
        Self {
            addresses: addresses.into_iter().map(Address::from_abi).collect(),
            threshold: narrow(threshold).try_into().unwrap_or(u32::MAX),
        }
    }

    pub(crate) fn to_abi(&self) -> (Vec<alloy_primitives::Address>, U256) {
        (self.addresses.iter().map(|it| it.to_abi()).collect(), word(self.threshold.into()))
    }
}

impl Signature {
    /// Returns `None` if the signature has a wrong length.
    pub fn from_wire(signature: &v1::ReserveSignature) -> Option<Self> {
        let bytes = signature.signature.as_slice().try_into().ok()?;
        Some(Self { expires_s: signature.expires_s, bytes })
    }

    pub(crate) fn to_abi(self) -> abi::Signature {
        abi::Signature {
            expires: word(self.expires_s),
            v: self.bytes[64],
            r: B256::from_slice(&self.bytes[..32]),
            s: B256::from_slice(&self.bytes[32..64]),
        }
    }
}
