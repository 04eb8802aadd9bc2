//! Encodes and signs transactions of EIP-1559.

use crate::{
    Hash,
    address::Address,
    keccak::keccak256,
    key::{ChainKey, V_EVEN},
};
use alloy_rlp::{EMPTY_LIST_CODE, Encodable as _, Header};

const TRANSACTION_TYPE: u8 = 2;

/// A transaction without an access list. Its fees are prices for one unit of gas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transaction {
    pub chain_id: u64,
    pub nonce: u64,
    pub max_priority_fee_wei: u128,
    pub max_fee_wei: u128,
    pub gas_limit: u64,
    /// `None` creates a contract.
    pub to: Option<Address>,
    pub value_wei: u128,
    pub data: Vec<u8>,
}

/// A transaction in the form that a node accepts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SignedTransaction {
    pub hash: Hash,
    pub raw: Vec<u8>,
}

impl Transaction {
    pub fn sign(&self, key: &ChainKey) -> SignedTransaction {
        let mut fields = Vec::new();
        self.chain_id.encode(&mut fields);
        self.nonce.encode(&mut fields);
        self.max_priority_fee_wei.encode(&mut fields);
        self.max_fee_wei.encode(&mut fields);
        self.gas_limit.encode(&mut fields);
        self.to.map(Address::to_vec).unwrap_or_default().as_slice().encode(&mut fields);
        self.value_wei.encode(&mut fields);
        self.data.as_slice().encode(&mut fields);
        fields.push(EMPTY_LIST_CODE);

        let signature = key.sign(&keccak256(&envelope(&fields)));
        (signature[64] - V_EVEN).encode(&mut fields);
        for scalar in [&signature[..32], &signature[32..64]] {
            // RLP encodes a number without its leading zeros.
            let zeros = scalar.iter().take_while(|byte| **byte == 0).count();
            scalar[zeros..].encode(&mut fields);
        }
        let raw = envelope(&fields);
        SignedTransaction { hash: keccak256(&raw), raw }
    }
}

/// Wraps encoded fields in a list after the transaction's type (EIP-2718).
fn envelope(fields: &[u8]) -> Vec<u8> {
    let mut bytes = vec![TRANSACTION_TYPE];
    Header { list: true, payload_length: fields.len() }.encode(&mut bytes);
    bytes.extend_from_slice(fields);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The answers were computed with libsecp256k1. A scalar of the second one has a leading zero.
    #[test]
    fn transactions_have_known_encodings() {
        let raw = |nonce, to| {
            let transaction = Transaction {
                chain_id: 31_337,
                nonce,
                max_priority_fee_wei: 1_000_000_000,
                max_fee_wei: 1 << 70,
                gas_limit: 200_000,
                to,
                value_wei: 0,
                data: vec![1, 2, 3],
            };
            hex::encode(transaction.sign(&ChainKey::from_bytes(&[0x46; 32]).unwrap()).raw)
        };
        assert_eq!(
            raw(0, None),
            "02f861827a6980843b9aca008940000000000000000083030d40808083010203c080a015c6938179c03b\
             847113e1212508e6c4409e0330d52de7258895ed2741a951a0a04a76f7370917c807943ed53844f94b7a\
             08aaf356807e2a49d2994e01d3ad8807"
        );
        assert_eq!(
            raw(4, Some(Address([0x35; 20]))),
            "02f874827a6904843b9aca008940000000000000000083030d4094353535353535353535353535353535\
             35353535358083010203c0019f6465a537bcd359847017f0c13984be835d9992f5471cbd3168b548ae9e\
             b42ca03d8c366850c76d6578967bf757d3d17d69279848cbf2cbc36187867588d0be0e"
        );
    }
}
