//! Derives an account's pay-in address, which needs no request to a node.

use crate::{abi, address::Address, keccak::keccak256};
use matrixai_proto::v1;

/// Returns the address at which the reserve contract creates the account's forwarder (EIP-1014).
/// Nobody has a key for it, and only that contract can move this token from it.
pub fn pay_in_address(contract: Address, token: Address, account: &[u8; 20]) -> Address {
    let code_hash = keccak256(&[abi::FORWARDER_CREATION.as_slice(), &token.to_topic()].concat());
    let mut salt = [0; 32];
    salt[..20].copy_from_slice(account);
    Address::from_abi(contract.to_abi().create2(salt, code_hash))
}

/// Works like [`pay_in_address`] for a genesis. Returns `None` if an address or the account's id has
/// a wrong length.
pub fn pay_in_address_of(backing: &v1::Backing, account: &[u8]) -> Option<Address> {
    let contract = Address::from_slice(&backing.contract)?;
    Some(pay_in_address(contract, Address::from_slice(&backing.token)?, account.try_into().ok()?))
}

/// Returns a URI that makes a wallet transfer the network's token on its chain (EIP-681). The payer
/// enters the amount.
pub fn payment_uri(backing: &v1::Backing, pay_in: Address) -> String {
    let token = Address::from_slice(&backing.token).unwrap_or_default();
    format!("ethereum:{token}@{}/transfer?address={pay_in}", backing.chain_id)
}
