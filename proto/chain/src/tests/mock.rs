//! A mock node with one reserve contract, and an HTTP server on loopback.

use crate::{
    Address, BlockTag, ChainNode, Parameters, Reserve, Signers,
    abi::{self, word},
};
use alloy_sol_types::{SolCall as _, SolEvent as _, SolValue as _};
use matrixai_proto::v1;
use serde_json::{Value, json};
use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
};

pub(super) const CHAIN_ID: u64 = 31_337;
pub(super) const FIRST_BLOCK: u64 = 10;
pub(super) const ACCOUNT: [u8; 20] = [0xac; 20];
const DEPLOYER: Address = Address([0xde; 20]);
const TOKEN: Address = Address([0x70; 20]);

/// A node's deviation from complete replies to `eth_getLogs`.
#[derive(Debug, Clone, Copy)]
pub(super) enum Limit {
    None,
    RefusesBlocksAbove(u64),
    RefusesLogsAbove(usize),
    /// The node's gateway answers a longer query with the HTTP status of a time-out.
    TimesOutAboveBlocks(u64),
    IgnoresBlocksAbove(u64),
    KeepsFirst(usize),
    KeepsLast(usize),
    Omits(u64),
}

/// The state of the mock node. Every event is a sweep whose amount is its number.
#[derive(Debug)]
pub(super) struct Chain {
    pub(super) id: u64,
    pub(super) finalized: u64,
    pub(super) latest: u64,
    /// The block of each event.
    pub(super) events: Vec<u64>,
    pub(super) code: Vec<u8>,
    pub(super) creation_code: Vec<u8>,
    pub(super) limit: Limit,
    pub(super) is_down: bool,
    pub(super) log_queries: usize,
}

pub(super) fn parameters() -> Parameters {
    let keys = |bytes: &[u8], threshold| Signers {
        addresses: bytes.iter().map(|byte| Address([*byte; 20])).collect(),
        threshold,
    };
    Parameters {
        token: TOKEN,
        signers: keys(&[1, 2, 3, 4], 3),
        guardians: keys(&[9], 1),
        delay_s: 60,
        daily_cap_tokens: 1_000,
        sweep_fee_tokens: 1,
        sweep_min_tokens: 5,
        withdrawal_fee_tokens: 2,
    }
}

pub(super) fn backing() -> v1::Backing {
    v1::Backing { chain_id: CHAIN_ID, first_block: FIRST_BLOCK, ..Default::default() }
}

/// Starts a node whose events are all finalised.
pub(super) fn start(events: Vec<u64>, limit: Limit) -> (Reserve, Arc<Mutex<Chain>>) {
    let latest = events.last().map_or(FIRST_BLOCK, |block| block + 5);
    let chain = Arc::new(Mutex::new(Chain {
        id: CHAIN_ID,
        finalized: latest,
        latest,
        events,
        code: [abi::RESERVE_RUNTIME.as_slice(), &[0; 64]].concat(),
        creation_code: parameters().deployment_data(),
        limit,
        is_down: false,
        log_queries: 0,
    }));
    let shared = chain.clone();
    let url = serve(move |request, stream| {
        let mut chain = shared.lock().unwrap();
        if chain.is_down {
            return respond(stream, 503, "");
        }
        let reply = match chain.answer(request["method"].as_str().unwrap(), &request["params"]) {
            Some(result) => json!({"result": result}),
            None if matches!(chain.limit, Limit::TimesOutAboveBlocks(_)) => {
                return respond(stream, 504, "");
            }
            None => json!({"error": {"code": -32005, "message": "the query exceeds a limit"}}),
        };
        respond(stream, 200, &reply.to_string());
    });
    (reserve_at(ChainNode::connect(&url).unwrap()), chain)
}

pub(super) fn reserve_at(node: ChainNode) -> Reserve {
    Reserve { node, contract: Address::created_by(DEPLOYER, 3), token: TOKEN }
}

/// Passes each request to a handler, and returns the server's URL.
pub(super) fn serve(mut handler: impl FnMut(Value, &mut TcpStream) + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for stream in listener.incoming() {
            let mut reader = BufReader::new(stream.unwrap());
            let head = reader.by_ref().lines().map(Result::unwrap).take_while(|it| !it.is_empty());
            let lengths: Vec<usize> =
                head.filter_map(|it| it.strip_prefix("content-length: ")?.parse().ok()).collect();
            let mut body = vec![0; lengths[0]];
            reader.read_exact(&mut body).unwrap();
            handler(serde_json::from_slice(&body).unwrap(), reader.get_mut());
        }
    });
    url
}

pub(super) fn respond(stream: &mut TcpStream, status: u16, body: &str) {
    let head =
        format!("HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {}", body.len());
    // The client closes the connection if the reply is too large.
    let _ = stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes());
}

impl Chain {
    fn answer(&mut self, method: &str, params: &Value) -> Option<Value> {
        Some(match method {
            "eth_chainId" => quantity(self.id),
            "eth_getCode" => data(&self.code),
            "eth_getBlockByNumber" => {
                let number = self.block(&params[0]);
                let creation = json!({
                    "from": data(&DEPLOYER.0), "nonce": "0x3", "input": data(&self.creation_code)
                });
                let transactions = if number == FIRST_BLOCK { vec![creation] } else { Vec::new() };
                let (number, timestamp) = (quantity(number), quantity(number * 12));
                json!({"number": number, "timestamp": timestamp, "transactions": transactions})
            }
            "eth_call" => {
                let input = hex::decode(&params[0]["data"].as_str().unwrap()[2..]).unwrap();
                data(&self.view(input[..4].try_into().unwrap(), self.block(&params[1])))
            }
            "eth_getLogs" => self.logs(&params[0])?.into(),
            _ => panic!("the mock node has no method {method}"),
        })
    }

    fn block(&self, tag: &Value) -> u64 {
        match parse_tag(tag.as_str().unwrap()) {
            BlockTag::Finalized => self.finalized,
            BlockTag::Latest | BlockTag::Pending => self.latest,
            BlockTag::Number(number) => number,
        }
    }

    fn view(&self, selector: [u8; 4], block: u64) -> Vec<u8> {
        let number = match selector {
            abi::tokenCall::SELECTOR => return TOKEN.to_abi().abi_encode(),
            abi::guardiansCall::SELECTOR => return parameters().guardians.to_abi().0.abi_encode(),
            abi::symbolCall::SELECTOR => return "US\u{1b}DC".to_owned().abi_encode(),
            // The balance exceeds 64 bits.
            abi::balanceOfCall::SELECTOR => return vec![0xff; 32],
            abi::event_countCall::SELECTOR => self.events.partition_point(|it| *it <= block) as u64,
            abi::first_blockCall::SELECTOR => FIRST_BLOCK,
            abi::decimalsCall::SELECTOR => 6,
            abi::delayCall::SELECTOR => parameters().delay_s,
            abi::daily_capCall::SELECTOR => parameters().daily_cap_tokens,
            abi::sweep_feeCall::SELECTOR => parameters().sweep_fee_tokens,
            abi::sweep_minCall::SELECTOR => parameters().sweep_min_tokens,
            abi::withdrawal_feeCall::SELECTOR => parameters().withdrawal_fee_tokens,
            abi::guardian_thresholdCall::SELECTOR => 1,
            _ => panic!("the mock contract has no view {selector:?}"),
        };
        word(number).abi_encode()
    }

    fn logs(&mut self, filter: &Value) -> Option<Vec<Value>> {
        self.log_queries += 1;
        let (from, to) = (self.block(&filter["fromBlock"]), self.block(&filter["toBlock"]));
        let is_wanted = |number: u64| {
            let topic = data(&word(number).abi_encode());
            filter["topics"][1].as_array().is_none_or(|wanted| wanted.contains(&topic))
        };
        let events = (1..).zip(self.events.iter().copied());
        let mut events: Vec<(u64, u64)> =
            events.filter(|(number, at)| (from..=to).contains(at) && is_wanted(*number)).collect();
        match self.limit {
            Limit::RefusesBlocksAbove(limit) | Limit::TimesOutAboveBlocks(limit)
                if to - from >= limit =>
            {
                return None;
            }
            Limit::RefusesLogsAbove(limit) if events.len() > limit => return None,
            Limit::IgnoresBlocksAbove(limit) if to - from >= limit => events.clear(),
            Limit::KeepsFirst(limit) => events.truncate(limit),
            Limit::KeepsLast(limit) => {
                events = events.split_off(events.len().saturating_sub(limit))
            }
            Limit::Omits(omitted) => events.retain(|(number, _)| *number != omitted),
            _ => {}
        }
        let log = |(number, block): (u64, u64)| {
            let event =
                abi::Swept { number: word(number), account: ACCOUNT.into(), amount: word(number) };
            let log = event.encode_log_data();
            json!({
                "address": filter["address"],
                "topics": log.topics().iter().map(|it| data(it.as_slice())).collect::<Vec<_>>(),
                "data": data(&log.data),
                "blockNumber": quantity(block),
                "transactionHash": data(&[7; 32]),
            })
        };
        Some(events.into_iter().map(log).collect())
    }
}

fn parse_tag(tag: &str) -> BlockTag {
    match tag {
        "finalized" => BlockTag::Finalized,
        "latest" => BlockTag::Latest,
        number => BlockTag::Number(u64::from_str_radix(&number[2..], 16).unwrap()),
    }
}

fn quantity(number: u64) -> Value {
    format!("{number:#x}").into()
}

fn data(bytes: &[u8]) -> Value {
    format!("0x{}", hex::encode(bytes)).into()
}
