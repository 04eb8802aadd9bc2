//! The requests that the sender makes of its chain node.

use crate::fees::Fees;
use matrixai_chain::{
    Address, Block, BlockTag, Call, ChainError, ChainKey, Hash, Reserve, ReserveStatus,
    Transaction, WithdrawalStatus,
};
use matrixai_client::{Error, ErrorKind};
use matrixai_proto::v1;

pub(crate) type Answer<T> = Result<T, ChainError>;

/// The sender's own account on the chain.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WalletState {
    pub(crate) ether_wei: u128,
    /// The number of its transactions in the latest block and before.
    pub(crate) nonce: u64,
    /// That number, including the transactions in the node's pool.
    pub(crate) pool_nonce: u64,
}

/// A chain node together with the reserve contract and the sender's key. Every method blocks.
pub(crate) trait Chain {
    /// Checks that the node has the chain and the contract that the genesis names.
    fn verify(&self) -> Answer<()>;
    fn block(&self, tag: BlockTag) -> Answer<Block>;
    fn status(&self, block: u64) -> Answer<ReserveStatus>;
    fn withdrawal(&self, id: &Hash, block: u64) -> Answer<WithdrawalStatus>;
    fn token_balance(&self, owner: Address, block: u64) -> Answer<u64>;
    /// Returns the receivers and amounts of the token's transfers. An empty list selects all receivers.
    fn transfers(&self, receivers: &[Address], from: u64, to: u64) -> Answer<Vec<(Address, u64)>>;
    fn wallet(&self) -> Answer<WalletState>;
    fn priority_fee(&self) -> Answer<u128>;
    /// Runs a call without sending it, and returns the gas that it needs.
    fn simulate(&self, call: &Call) -> Answer<u64>;
    fn send(&self, call: &Call, nonce: u64, gas_limit: u64, fees: Fees) -> Answer<Hash>;
    /// Returns whether a transaction has succeeded, or `None` if it is in no block.
    fn has_succeeded(&self, transaction: &Hash) -> Answer<Option<bool>>;
}

pub(crate) struct RemoteChain {
    pub(crate) reserve: Reserve,
    pub(crate) backing: v1::Backing,
    pub(crate) key: ChainKey,
}

/// Converts the failure of a chain node into the client library's error.
pub fn chain_error(error: ChainError) -> Error {
    let (kind, name) = match &error {
        ChainError::InvalidUrl(_) => (ErrorKind::Usage, "usage"),
        ChainError::WrongChain { .. } | ChainError::WrongContract(_) => {
            (ErrorKind::Refused, "wrong_chain")
        }
        ChainError::Refused { .. } | ChainError::Reverted(_) => {
            (ErrorKind::Refused, "chain_refused")
        }
        ChainError::NotMined(_) => (ErrorKind::Unknown, "not_mined"),
        _ => (ErrorKind::Unreachable, "chain_unreachable"),
    };
    Error::new(kind, error.to_string()).named(name)
}

impl Chain for RemoteChain {
    fn verify(&self) -> Answer<()> {
        self.reserve.verify(&self.backing)
    }

    fn block(&self, tag: BlockTag) -> Answer<Block> {
        self.reserve.node.block(tag)
    }

    fn status(&self, block: u64) -> Answer<ReserveStatus> {
        self.reserve.status(BlockTag::Number(block))
    }

    fn withdrawal(&self, id: &Hash, block: u64) -> Answer<WithdrawalStatus> {
        self.reserve.withdrawal_status(id, BlockTag::Number(block))
    }

    fn token_balance(&self, owner: Address, block: u64) -> Answer<u64> {
        self.reserve.node.token_balance(self.reserve.token, owner, BlockTag::Number(block))
    }

    fn transfers(&self, receivers: &[Address], from: u64, to: u64) -> Answer<Vec<(Address, u64)>> {
        self.reserve.node.token_transfers(self.reserve.token, receivers, from, to)
    }

    fn wallet(&self) -> Answer<WalletState> {
        let (node, address) = (&self.reserve.node, self.key.address());
        // In the other order, a block between the two requests could look like a pending transaction.
        let pool_nonce = node.nonce(address, BlockTag::Pending)?;
        let nonce = node.nonce(address, BlockTag::Latest)?;
        let ether_wei = node.ether_balance(address, BlockTag::Latest)?;
        Ok(WalletState { ether_wei, nonce, pool_nonce })
    }

    fn priority_fee(&self) -> Answer<u128> {
        self.reserve.node.priority_fee()
    }

    fn simulate(&self, call: &Call) -> Answer<u64> {
        let Reserve { node, contract, .. } = &self.reserve;
        node.estimate_gas(self.key.address(), Some(*contract), &call.encode())
    }

    fn send(&self, call: &Call, nonce: u64, gas_limit: u64, fees: Fees) -> Answer<Hash> {
        let transaction = Transaction {
            chain_id: self.backing.chain_id,
            nonce,
            max_priority_fee_wei: fees.priority_wei,
            max_fee_wei: fees.max_wei,
            gas_limit,
            to: Some(self.reserve.contract),
            value_wei: 0,
            data: call.encode(),
        };
        let signed = transaction.sign(&self.key);
        match self.reserve.node.send(&signed) {
            Err(ChainError::Refused { message, .. })
                if message.to_lowercase().contains("already known") => {}
            sent => sent?,
        }
        Ok(signed.hash)
    }

    fn has_succeeded(&self, transaction: &Hash) -> Answer<Option<bool>> {
        Ok(self.reserve.node.receipt(transaction)?.map(|receipt| receipt.succeeded))
    }
}
