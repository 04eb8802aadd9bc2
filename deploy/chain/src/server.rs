//! The JSON-RPC server. It passes the standard methods to ethrex, and handles the `local_` methods itself.
//!
//! The server does not start the peer-to-peer layer or the Engine API of ethrex, so its listener on 127.0.0.1 is its only socket.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use axum::extract::State;
use axum::{Json, Router};
use ethrex_p2p::types::{Node, NodeRecord};
use ethrex_rpc::utils::{RpcRequest, RpcRequestId};
use ethrex_rpc::{
    ClientVersion, DEFAULT_HTTP_API, GasTipEstimator, NodeData, RpcApiContext, RpcErr,
    RpcRequestWrapper, map_http_requests, rpc_response,
};
use serde_json::{Value, from_value, json};
use tokio::net::TcpListener;
use tokio::sync::RwLock;
use tokio::time::{Instant, MissedTickBehavior};

use crate::chain::{BLOCK_GAS_LIMIT, CHAIN_ID, Chain};
use crate::receipts;
use crate::token;
use crate::wallet::{Wallet, format_address};

pub(crate) struct Settings {
    pub(crate) data: PathBuf,
    pub(crate) port: u16,
    /// Without an interval, blocks are built only on request.
    pub(crate) block_interval: Option<Duration>,
    pub(crate) finality_blocks: u64,
    pub(crate) wallets: u64,
}

struct Server {
    /// Standard methods hold the read lock, so they never see a block or a reorganisation that is half applied.
    chain: RwLock<Chain>,
    context: RpcApiContext,
}

/// Runs the chain until the process is killed.
pub(crate) async fn run(settings: Settings) -> Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, settings.port))
        .await
        .with_context(|| format!("listen on port {}", settings.port))?;
    let wallets: Vec<_> = (0..settings.wallets)
        .map(|index| Wallet::development(&format!("wallet {index}")))
        .collect();
    let chain = Chain::new(&wallets, settings.finality_blocks).await?;
    let server = Arc::new(Server { context: rpc_context(&chain)?, chain: RwLock::new(chain) });
    println!(
        "{}",
        write_files(&settings.data, &format!("http://{}", listener.local_addr()?), &wallets)?
    );

    let router = Router::new().route("/", axum::routing::post(answer)).with_state(server.clone());
    tokio::select! {
        result = axum::serve(listener, router) => result.context("serve requests"),
        result = build_blocks(&server, settings.block_interval) => result,
    }
}

/// Writes the key files and chain.json, and returns the content of the latter.
fn write_files(data: &Path, url: &str, wallets: &[Wallet]) -> Result<Value> {
    std::fs::create_dir_all(data).with_context(|| format!("create {}", data.display()))?;
    let mut entries = Vec::new();
    for (index, wallet) in wallets.iter().enumerate() {
        let file = data.join(format!("wallet-{index}.key"));
        wallet.write(&file)?;
        entries.push(
            json!({"address": format_address(wallet.address()), "file": file.to_string_lossy()}),
        );
    }
    let description = json!({"url": url, "chain_id": CHAIN_ID, "token": format_address(token::address()), "wallets": entries});
    // A script may wait for this file, so it appears only when it is complete.
    let partial = data.join("chain.json.partial");
    std::fs::write(&partial, format!("{description}\n"))
        .and_then(|()| std::fs::rename(&partial, data.join("chain.json")))
        .context("write chain.json")?;
    Ok(description)
}

async fn build_blocks(server: &Server, interval: Option<Duration>) -> Result<()> {
    let Some(interval) = interval else { return std::future::pending().await };
    let mut ticks = tokio::time::interval_at(Instant::now() + interval, interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        server.chain.write().await.mine(1).await.context("build a block")?;
    }
}

async fn answer(State(server): State<Arc<Server>>, body: String) -> Json<Value> {
    // The task outlives a client that disconnects, so a change of the chain is never abandoned halfway.
    let reply = tokio::spawn(async move {
        match serde_json::from_str(&body) {
            Ok(RpcRequestWrapper::Single(request)) => server.respond(request).await,
            Ok(RpcRequestWrapper::Multiple(requests)) => {
                let mut replies = Vec::new();
                for request in requests {
                    replies.push(server.respond(request).await);
                }
                Value::Array(replies)
            }
            Err(error) => response(
                RpcRequestId::String(String::new()),
                Err(RpcErr::InvalidRequest(error.to_string())),
            ),
        }
    });
    Json(reply.await.expect("a request does not panic"))
}

impl Server {
    async fn respond(&self, request: RpcRequest) -> Value {
        let result = if request.method.starts_with("local_") {
            let parameters = request.params.unwrap_or_default();
            control(&mut *self.chain.write().await, &request.method, &parameters)
                .await
                .map_err(|error| RpcErr::BadParams(format!("{error:#}")))
        } else {
            let _chain = self.chain.read().await;
            let result = map_http_requests(&request, self.context.clone()).await;
            let first = request.params.as_ref().and_then(|parameters| parameters.first());
            match (result, request.method.as_str(), first) {
                (Err(RpcErr::Internal(_)), "eth_getLogs", Some(filter)) => {
                    receipts::logs(&self.context.storage, filter).await
                }
                (Err(RpcErr::Internal(_)), "eth_getTransactionReceipt", Some(hash)) => {
                    receipts::receipt(&self.context.storage, hash).await
                }
                (result, ..) => result,
            }
        };
        response(request.id, result)
    }
}

async fn control(chain: &mut Chain, method: &str, parameters: &[Value]) -> Result<Value> {
    let parameter = |index: usize| parameters.get(index).cloned().unwrap_or_default();
    match method {
        "local_fund" => chain.fund(from_value(parameter(0))?).await?,
        "local_mine" => chain.mine(from_value::<Option<u64>>(parameter(0))?.unwrap_or(1)).await?,
        "local_setFinality" => chain.finalises = from_value(parameter(0))?,
        "local_holdTransactions" => chain.holds_transactions = from_value(parameter(0))?,
        "local_setMinTip" => chain.min_tip_wei = from_value(parameter(0))?,
        "local_reorganise" => return Ok(chain.reorganise(from_value(parameter(0))?).await?.into()),
        "local_setBlocked" => {
            chain.set_blocked(from_value(parameter(0))?, from_value(parameter(1))?).await?
        }
        "local_advanceTime" => chain.advance(from_value(parameter(0))?).await?,
        _ => bail!("there is no method {method}"),
    }
    Ok(Value::Null)
}

fn response(id: RpcRequestId, result: Result<Value, RpcErr>) -> Value {
    rpc_response(id, result).expect("a JSON value can be serialised")
}

fn rpc_context(chain: &Chain) -> Result<RpcApiContext> {
    // ethrex requires an identity on the peer-to-peer network, although none of the methods that are served uses it.
    let node = Node::new(Ipv4Addr::LOCALHOST.into(), 0, 0, Default::default());
    let record =
        NodeRecord::from_node(&node, 1, &secp256k1::SecretKey::from_byte_array(&[1; 32])?)?;
    let client_version = ClientVersion::new(
        "ethrex".into(),
        "24".into(),
        "local".into(),
        "0".into(),
        std::env::consts::ARCH.into(),
        "1".into(),
    );
    Ok(RpcApiContext {
        storage: chain.blockchain.store().clone(),
        blockchain: chain.blockchain.clone(),
        active_filters: Default::default(),
        syncer: None,
        peer_handler: None,
        node_data: NodeData {
            jwt_secret: Default::default(),
            local_p2p_node: node,
            local_node_record: record,
            client_version,
            extra_data: Default::default(),
        },
        gas_tip_estimator: Arc::new(GasTipEstimator::new().into()),
        log_filter_handler: None,
        gas_ceil: BLOCK_GAS_LIMIT,
        // Only the Engine API sends to this channel.
        block_worker_channel: tokio::sync::mpsc::unbounded_channel().0,
        ws: None,
        allowed_namespaces: Arc::new(DEFAULT_HTTP_API.iter().copied().collect()),
    })
}
