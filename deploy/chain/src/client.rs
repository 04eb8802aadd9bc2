//! The JSON-RPC client behind the subcommands that use a running chain.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use ethrex_common::types::TxKind;
use ethrex_common::{Address, H256, U256};
use serde_json::{Value, json};

use crate::token;
use crate::wallet::Wallet;

const TIMEOUT: Duration = Duration::from_secs(120);
const RECEIPT_POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct Client {
    http: reqwest::Client,
    url: String,
}

impl Client {
    pub(crate) fn new(url: &str) -> Result<Self> {
        Ok(Self {
            http: reqwest::Client::builder().no_proxy().timeout(TIMEOUT).build()?,
            url: url.to_owned(),
        })
    }

    pub(crate) fn from_directory(data: &Path) -> Result<Self> {
        let path = data.join("chain.json");
        let text = std::fs::read_to_string(&path).with_context(|| {
            format!("read {}, which `matrixai-local-chain run` writes", path.display())
        })?;
        let description: Value =
            serde_json::from_str(&text).with_context(|| format!("parse {}", path.display()))?;
        Self::new(
            description["url"]
                .as_str()
                .with_context(|| format!("{} has no URL", path.display()))?,
        )
    }

    pub(crate) async fn call(&self, method: &str, parameters: Value) -> Result<Value> {
        let request = self
            .http
            .post(&self.url)
            .json(&json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": parameters}));
        let response = request.send().await.with_context(|| {
            format!("reach the chain at {}, which `matrixai-local-chain run` starts", self.url)
        })?;
        let mut reply: Value = response.json().await.context("read the chain's reply")?;
        if let Some(message) = reply["error"]["message"].as_str() {
            bail!("{method} failed: {message}");
        }
        Ok(reply["result"].take())
    }

    pub(crate) async fn balance(&self, holder: Address) -> Result<U256> {
        let data =
            format!("0x{}", hex::encode(token::calldata("balanceOf(address)", holder, None)));
        Ok(serde_json::from_value(
            self.call("eth_call", json!([{"to": token::address(), "data": data}, "latest"]))
                .await?,
        )?)
    }

    /// Sends an ERC-20 transfer through the mempool, as any wallet would, and waits for its receipt.
    pub(crate) async fn transfer(
        &self,
        wallet: &Wallet,
        receiver: Address,
        units: u64,
    ) -> Result<H256> {
        let nonce: U256 = serde_json::from_value(
            self.call("eth_getTransactionCount", json!([wallet.address(), "pending"])).await?,
        )?;
        let data = token::calldata("transfer(address,uint256)", receiver, Some(units));
        let transaction =
            wallet.sign(nonce.low_u64(), TxKind::Call(token::address()), U256::zero(), data);
        let raw = format!("0x{}", hex::encode(transaction.encode_canonical_to_vec()));
        let hash: H256 =
            serde_json::from_value(self.call("eth_sendRawTransaction", json!([raw])).await?)?;
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            let receipt = self.call("eth_getTransactionReceipt", json!([hash])).await?;
            if !receipt.is_null() {
                ensure!(
                    receipt["status"] == "0x1",
                    "the token refused the transfer, because the wallet has too few tokens or an address is blocked"
                );
                return Ok(hash);
            }
            tokio::time::sleep(RECEIPT_POLL_INTERVAL).await;
        }
        bail!(
            "the transfer {hash:#x} is still in the mempool; check that the chain builds blocks and does not hold transactions"
        )
    }
}
