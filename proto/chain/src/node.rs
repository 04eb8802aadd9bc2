//! The methods of Ethereum's JSON-RPC interface that a backed network uses. No reply is trusted to
//! be well-formed.

use crate::{
    Hash,
    address::Address,
    error::{ChainError, Result, malformed},
    key::ChainKey,
    transaction::{SignedTransaction, Transaction},
    transport::{HttpTransport, Transport},
};
use serde_json::{Value, json};
use std::{
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

const RECEIPT_INTERVAL: Duration = Duration::from_millis(200);

/// A client of one node. Its methods block, each request for at most 20 s. They fail if the node
/// cannot be reached, refuses the request or sends a malformed reply.
#[derive(Debug, Clone)]
pub struct ChainNode {
    transport: Arc<dyn Transport>,
}

/// Selects the block whose state a request reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BlockTag {
    Latest,
    /// The latest block, followed by the transactions that the node has waiting.
    Pending,
    Finalized,
    Number(u64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Block {
    pub number: u64,
    pub time_s: u64,
    pub base_fee_wei: u128,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChainLog {
    pub address: Address,
    pub topics: Vec<Hash>,
    pub data: Vec<u8>,
    pub block: u64,
    pub transaction: Hash,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Receipt {
    pub block: u64,
    pub succeeded: bool,
    pub gas_used: u64,
    pub gas_price_wei: u128,
    /// The contract that the transaction has created.
    pub contract: Option<Address>,
}

impl ChainNode {
    /// Creates a client for a URL without contacting it. The client uses the proxy that the
    /// environment names, and follows no redirect.
    pub fn connect(url: &str) -> Result<Self> {
        Ok(Self::with_transport(Arc::new(HttpTransport::new(url)?)))
    }

    pub fn with_transport(transport: Arc<dyn Transport>) -> Self {
        Self { transport }
    }

    /// Calls any method, and returns its result.
    pub fn request(&self, method: &str, params: Value) -> Result<Value> {
        self.transport.request(method, params)
    }

    pub fn chain_id(&self) -> Result<u64> {
        number(&self.request("eth_chainId", json!([]))?)
    }

    pub fn block(&self, at: BlockTag) -> Result<Block> {
        let block = self.block_json(at, false)?;
        let base_fee = &block["baseFeePerGas"];
        Ok(Block {
            number: number(&block["number"])?,
            time_s: number(&block["timestamp"])?,
            base_fee_wei: if base_fee.is_null() { 0 } else { quantity(base_fee)? },
        })
    }

    /// Returns the hash of a block, which changes if the chain is reorganised up to that block.
    pub fn block_hash(&self, at: BlockTag) -> Result<Hash> {
        array(&self.block_json(at, false)?["hash"])
    }

    pub fn code(&self, address: Address, at: BlockTag) -> Result<Vec<u8>> {
        bytes(&self.request("eth_getCode", json!([to_hex(&address.0), at.to_json()]))?)
    }

    pub fn ether_balance(&self, address: Address, at: BlockTag) -> Result<u128> {
        quantity(&self.request("eth_getBalance", json!([to_hex(&address.0), at.to_json()]))?)
    }

    /// Returns the number of an address's transactions, which is the nonce of its next one.
    pub fn nonce(&self, address: Address, at: BlockTag) -> Result<u64> {
        number(&self.request("eth_getTransactionCount", json!([to_hex(&address.0), at.to_json()]))?)
    }

    /// Returns the priority fee for one unit of gas that the node recommends.
    pub fn priority_fee(&self) -> Result<u128> {
        quantity(&self.request("eth_maxPriorityFeePerGas", json!([]))?)
    }

    /// Executes a call without a transaction, and returns its output.
    pub fn call(
        &self,
        from: Option<Address>,
        to: Address,
        data: &[u8],
        at: BlockTag,
    ) -> Result<Vec<u8>> {
        bytes(&self.request("eth_call", json!([call_json(from, Some(to), data), at.to_json()]))?)
    }

    pub fn estimate_gas(&self, from: Address, to: Option<Address>, data: &[u8]) -> Result<u64> {
        number(&self.request("eth_estimateGas", json!([call_json(Some(from), to, data)]))?)
    }

    pub fn send(&self, transaction: &SignedTransaction) -> Result<()> {
        self.request("eth_sendRawTransaction", json!([to_hex(&transaction.raw)])).map(drop)
    }

    /// Returns `None` while no block includes the transaction.
    pub fn receipt(&self, transaction: &Hash) -> Result<Option<Receipt>> {
        let receipt = self.request("eth_getTransactionReceipt", json!([to_hex(transaction)]))?;
        if receipt["blockNumber"].is_null() {
            return Ok(None);
        }
        Ok(Some(Receipt {
            block: number(&receipt["blockNumber"])?,
            succeeded: number(&receipt["status"])? == 1,
            gas_used: number(&receipt["gasUsed"])?,
            gas_price_wei: quantity(&receipt["effectiveGasPrice"])?,
            contract: array(&receipt["contractAddress"]).ok().map(Address),
        }))
    }

    /// Returns a contract's logs in the blocks `from..=to`. Each position of `topics` lists the values
    /// that a log may have there, and an empty list matches every value. Logs that the node returns
    /// although they do not match are dropped.
    pub fn logs(
        &self,
        address: Address,
        topics: &[&[Hash]],
        from: u64,
        to: u64,
    ) -> Result<Vec<ChainLog>> {
        let position = |values: &&[Hash]| {
            if values.is_empty() {
                Value::Null
            } else {
                values.iter().map(|it| to_hex(it)).collect()
            }
        };
        let filter = json!({
            "address": to_hex(&address.0),
            "topics": topics.iter().map(position).collect::<Vec<Value>>(),
            "fromBlock": BlockTag::Number(from).to_json(),
            "toBlock": BlockTag::Number(to).to_json(),
        });
        let reply = self.request("eth_getLogs", json!([filter]))?;
        let logs = list(&reply)?.iter().filter(|log| log["removed"].as_bool() != Some(true));
        let mut logs = logs.map(parse_log).collect::<Result<Vec<_>>>()?;
        logs.retain(|log| {
            let matches = |(index, values): (usize, &&[Hash])| {
                values.is_empty() || log.topics.get(index).is_some_and(|it| values.contains(it))
            };
            log.address == address
                && (from..=to).contains(&log.block)
                && topics.iter().enumerate().all(matches)
        });
        Ok(logs)
    }

    /// Sends one transaction at the current fees, and waits until a block includes it. It never
    /// replaces a transaction that is stuck, so it suits only commands that a person runs.
    pub fn transact(
        &self,
        key: &ChainKey,
        to: Option<Address>,
        data: Vec<u8>,
        timeout: Duration,
    ) -> Result<Receipt> {
        let gas = self.estimate_gas(key.address(), to, &data)?;
        let max_priority_fee_wei = self.priority_fee()?;
        // Twice the base fee lasts for five full blocks, each of which raises it by an eighth.
        let base_fee_wei = self.block(BlockTag::Latest)?.base_fee_wei.saturating_mul(2);
        let transaction = Transaction {
            chain_id: self.chain_id()?,
            nonce: self.nonce(key.address(), BlockTag::Pending)?,
            max_priority_fee_wei,
            max_fee_wei: base_fee_wei.saturating_add(max_priority_fee_wei),
            gas_limit: gas.saturating_add(gas / 4),
            to,
            value_wei: 0,
            data,
        };
        let (signed, started) = (transaction.sign(key), Instant::now());
        self.send(&signed)?;
        loop {
            match self.receipt(&signed.hash) {
                Ok(Some(receipt)) if receipt.succeeded => return Ok(receipt),
                Ok(Some(_)) => {
                    let reason = format!("transaction {} failed", to_hex(&signed.hash));
                    return Err(ChainError::Reverted(reason));
                }
                // After any other error, the caller would not know that the transaction was sent.
                _ if started.elapsed() >= timeout => return Err(ChainError::NotMined(signed.hash)),
                _ => thread::sleep(RECEIPT_INTERVAL),
            }
        }
    }

    /// Returns the creation code with which a transaction in this block has created a contract.
    /// There is none if another contract has created it.
    pub(crate) fn creation_code(&self, contract: Address, block: u64) -> Result<Option<Vec<u8>>> {
        let block = self.block_json(BlockTag::Number(block), true)?;
        for transaction in list(&block["transactions"])? {
            let creates = transaction["to"].is_null()
                && match (array(&transaction["from"]), number(&transaction["nonce"])) {
                    (Ok(from), Ok(nonce)) => Address::created_by(Address(from), nonce) == contract,
                    _ => false,
                };
            if creates {
                return bytes(&transaction["input"]).map(Some);
            }
        }
        Ok(None)
    }

    fn block_json(&self, at: BlockTag, with_transactions: bool) -> Result<Value> {
        let block =
            self.request("eth_getBlockByNumber", json!([at.to_json(), with_transactions]))?;
        if !block.is_null() {
            return Ok(block);
        }
        Err(ChainError::Behind(match at {
            BlockTag::Number(number) => format!("it does not have block {number}"),
            BlockTag::Finalized => "it has no finalised block yet".to_owned(),
            BlockTag::Latest | BlockTag::Pending => "it has no block yet".to_owned(),
        }))
    }
}

impl BlockTag {
    fn to_json(self) -> Value {
        match self {
            Self::Latest => "latest".into(),
            Self::Pending => "pending".into(),
            Self::Finalized => "finalized".into(),
            Self::Number(number) => format!("{number:#x}").into(),
        }
    }
}

fn call_json(from: Option<Address>, to: Option<Address>, data: &[u8]) -> Value {
    // Older nodes know only the name `data`, and newer ones accept it as well as `input`.
    let mut call = json!({"data": to_hex(data)});
    for (name, address) in [("from", from), ("to", to)] {
        if let Some(address) = address {
            call[name] = to_hex(&address.0).into();
        }
    }
    call
}

fn parse_log(log: &Value) -> Result<ChainLog> {
    Ok(ChainLog {
        address: Address(array(&log["address"])?),
        topics: list(&log["topics"])?.iter().map(array).collect::<Result<_>>()?,
        data: bytes(&log["data"])?,
        block: number(&log["blockNumber"])?,
        transaction: array(&log["transactionHash"])?,
    })
}

fn to_hex(bytes: &[u8]) -> String {
    format!("0x{}", hex::encode(bytes))
}

fn digits(value: &Value) -> Option<&str> {
    value.as_str()?.strip_prefix("0x")
}

/// Parses a number of up to 256 bits, which saturates at 128 bits.
fn quantity(value: &Value) -> Result<u128> {
    let is_number = |digits: &&str| {
        (1..=64).contains(&digits.len()) && digits.bytes().all(|digit| digit.is_ascii_hexdigit())
    };
    let digits =
        digits(value).filter(is_number).ok_or_else(|| malformed("a hexadecimal number"))?;
    Ok(u128::from_str_radix(digits, 16).unwrap_or(u128::MAX))
}

fn number(value: &Value) -> Result<u64> {
    quantity(value)?.try_into().map_err(|_| malformed("a number of at most 64 bits"))
}

fn bytes(value: &Value) -> Result<Vec<u8>> {
    let bytes = digits(value).and_then(|digits| hex::decode(digits).ok());
    bytes.ok_or_else(|| malformed("hexadecimal bytes"))
}

fn array<const N: usize>(value: &Value) -> Result<[u8; N]> {
    bytes(value)?.try_into().map_err(|_| malformed(&format!("{N} bytes")))
}

fn list(value: &Value) -> Result<&Vec<Value>> {
    value.as_array().ok_or_else(|| malformed("a list"))
}
