//! Receipts and logs of blocks that have several transactions.
//!
//! ethrex 24 reads a block's receipts with an iterator that seeks to the first one. Its in-memory store takes that position for a
//! filter and returns no further receipt, so the request fails. This module answers such requests by reading each receipt by its key.

use ethrex_common::H256;
use ethrex_rpc::RpcErr;
use ethrex_rpc::types::block_identifier::BlockIdentifier;
use ethrex_rpc::types::receipt::{RpcReceipt, RpcReceiptBlockInfo, RpcReceiptTxInfo};
use ethrex_storage::Store;
use serde_json::{Value, from_value, to_value};

/// Answers `eth_getTransactionReceipt`.
pub(crate) async fn receipt(store: &Store, hash: &Value) -> Result<Value, RpcErr> {
    let hash: H256 = from_value(hash.clone())?;
    let Some((number, _, index)) = store.get_transaction_location(hash).await? else {
        return Ok(Value::Null);
    };
    Ok(to_value(of_block(store, number).await?.get(index as usize))?)
}

/// Answers `eth_getLogs` for a filter that ethrex has validated.
pub(crate) async fn logs(store: &Store, filter: &Value) -> Result<Value, RpcErr> {
    if !filter["blockHash"].is_null() {
        return Err(RpcErr::BadParams("give fromBlock and toBlock instead of blockHash".into()));
    }
    let first = block_number(store, &filter["fromBlock"]).await?;
    let last = block_number(store, &filter["toBlock"]).await?;
    let mut found = Vec::new();
    for number in first..=last {
        for log in of_block(store, number).await?.into_iter().flat_map(|receipt| receipt.logs) {
            let log = to_value(log)?;
            let mut topics = filter["topics"].as_array().into_iter().flatten().enumerate();
            if matches(&filter["address"], &log["address"])
                && topics.all(|(index, wanted)| matches(wanted, &log["topics"][index]))
            {
                found.push(log);
            }
        }
    }
    Ok(Value::Array(found))
}

/// Compares a hexadecimal value with one position of a filter, which is null, a value or a list of alternatives.
fn matches(wanted: &Value, value: &Value) -> bool {
    let Some(text) = value.as_str() else { return false };
    match wanted {
        Value::String(wanted) => wanted.eq_ignore_ascii_case(text),
        Value::Array(any) => any.is_empty() || any.iter().any(|wanted| matches(wanted, value)),
        _ => true,
    }
}

async fn block_number(store: &Store, tag: &Value) -> Result<u64, RpcErr> {
    let tag = if tag.is_null() { Value::from("latest") } else { tag.clone() };
    let block = BlockIdentifier::parse(tag, 0)?;
    block.resolve_block_number(store).await?.ok_or_else(|| missing("block"))
}

async fn of_block(store: &Store, number: u64) -> Result<Vec<RpcReceipt>, RpcErr> {
    let block = store.get_block_by_number(number).await?.ok_or_else(|| missing("block"))?;
    let base_fee = block.header.base_fee_per_gas;
    let block_info = RpcReceiptBlockInfo::from_block_header(block.header);
    let (mut receipts, mut gas_before, mut logs_before) = (Vec::new(), 0, 0);
    for (index, transaction) in (0_u64..).zip(block.body.transactions) {
        let receipt = store.get_receipt(number, index).await?.ok_or_else(|| missing("receipt"))?;
        let (gas, logs) = (receipt.cumulative_gas_used - gas_before, receipt.logs.len() as u64);
        let info = RpcReceiptTxInfo::from_transaction(transaction, index, gas, 0, base_fee)?;
        receipts.push(RpcReceipt::new(receipt, info, block_info.clone(), logs_before));
        gas_before += gas;
        logs_before += logs;
    }
    Ok(receipts)
}

fn missing(kind: &str) -> RpcErr {
    RpcErr::Internal(format!("the chain has no such {kind}"))
}
