//! Keys, addresses and signed transactions.

use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::{Context, Result};
use ethrex_common::types::{EIP1559Transaction, Transaction, TxKind};
use ethrex_common::utils::keccak;
use ethrex_common::{Address, U256};
use ethrex_rlp::encode::PayloadRLPEncode;
use secp256k1::{Message, SECP256K1, SecretKey};

use crate::chain::CHAIN_ID;

const GWEI: u64 = 1_000_000_000;
/// This is enough for every transaction of this program. The largest one creates the token.
const GAS_LIMIT: u64 = 700_000;

pub(crate) struct Wallet(SecretKey);

impl Wallet {
    /// Derives a key from a public name, so that every run has the same addresses. Anybody can compute these keys.
    pub(crate) fn development(name: &str) -> Self {
        Self(
            SecretKey::from_byte_array(&keccak(format!("matrixai-local-chain {name}")).0)
                .expect("a hash is almost surely a valid key"),
        )
    }

    pub(crate) fn read(path: &Path) -> Result<Self> {
        let text =
            std::fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
        let key = text.trim().parse().ok().with_context(|| {
            format!("{} must contain a secp256k1 key as 64 hex digits", path.display())
        })?;
        Ok(Self(key))
    }

    pub(crate) fn write(&self, path: &Path) -> Result<()> {
        let file = std::fs::OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(path);
        file.and_then(|mut file| writeln!(file, "{}", self.0.display_secret()))
            .with_context(|| format!("write {}", path.display()))
    }

    pub(crate) fn address(&self) -> Address {
        Address::from(keccak(&self.0.public_key(SECP256K1).serialize_uncompressed()[1..]))
    }

    pub(crate) fn sign(&self, nonce: u64, to: TxKind, value: U256, data: Vec<u8>) -> Transaction {
        let mut transaction = EIP1559Transaction {
            chain_id: CHAIN_ID,
            nonce,
            max_priority_fee_per_gas: GWEI,
            max_fee_per_gas: 100 * GWEI,
            gas_limit: GAS_LIMIT,
            to,
            value,
            data: data.into(),
            ..Default::default()
        };
        // The signed payload starts with the transaction's type (EIP-2718).
        let mut payload = vec![2];
        transaction.encode_payload(&mut payload);
        let (parity, signature) = SECP256K1
            .sign_ecdsa_recoverable(&Message::from_digest(keccak(payload).0), &self.0)
            .serialize_compact();
        transaction.signature_y_parity = i32::from(parity) == 1;
        transaction.signature_r = U256::from_big_endian(&signature[..32]);
        transaction.signature_s = U256::from_big_endian(&signature[32..]);
        Transaction::EIP1559Transaction(transaction)
    }
}

pub(crate) fn parse_address(text: &str) -> Result<Address> {
    text.parse().ok().context("an address is 0x followed by 40 hex digits")
}

/// Formats an address with the mixed-case checksum of EIP-55.
pub(crate) fn format_address(address: Address) -> String {
    let digits = hex::encode(address);
    let hash = hex::encode(keccak(&digits));
    let digits = digits
        .chars()
        .zip(hash.chars())
        .map(|(digit, nibble)| if nibble >= '8' { digit.to_ascii_uppercase() } else { digit });
    format!("0x{}", digits.collect::<String>())
}
