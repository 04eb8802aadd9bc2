//! The test token: its bytecode, its calls and its amounts.

use anyhow::{Context, Result};
use ethrex_common::utils::keccak;
use ethrex_common::{Address, H256, U256};

use crate::wallet::Wallet;

const DECIMALS: usize = 6;
/// The number of smallest units in one token.
pub(crate) const UNITS: u64 = 10_u64.pow(DECIMALS as u32);

/// Returns the wallet that creates the token with its first transaction.
pub(crate) fn owner() -> Wallet {
    Wallet::development("owner")
}

pub(crate) fn address() -> Address {
    ethrex_common::evm::calculate_create_address(owner().address(), 0)
}

pub(crate) fn creation_code() -> Vec<u8> {
    hex::decode(include_str!("../../../proto/chain/contracts/token.bin").trim())
        .expect("the committed bytecode is hex")
}

/// Encodes a call whose arguments are an address and, optionally, a number or a boolean.
pub(crate) fn calldata(signature: &str, address: Address, number: Option<u64>) -> Vec<u8> {
    let mut data = keccak(signature)[..4].to_vec();
    data.extend(H256::from(address).0);
    data.extend(number.into_iter().flat_map(|number| U256::from(number).to_big_endian()));
    data
}

/// Parses a decimal number of tokens into smallest units.
pub(crate) fn parse_amount(text: &str) -> Result<u64> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let units = (!whole.is_empty() && fraction.len() <= DECIMALS)
        .then(|| format!("{whole}{fraction:0<DECIMALS$}").parse().ok());
    units.flatten().with_context(|| {
        format!("an amount is a number of tokens with at most {DECIMALS} decimals, such as 12.5")
    })
}

pub(crate) fn format_amount(units: U256) -> String {
    format!("{}.{:0DECIMALS$}", units / UNITS, (units % UNITS).as_u64())
}
