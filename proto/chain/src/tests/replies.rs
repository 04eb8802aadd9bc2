//! Replies that are erroneous, oversized, late or arbitrary.

use super::mock::{self, respond, serve};
use crate::{
    Address, Applied, Block, BlockTag, ChainError, ChainLog, ChainNode, Follower, ReserveReader,
    Transport, abi, decode_event, error::Result, transport::HttpTransport,
};
use alloy_sol_types::{Revert, SolError as _, SolEvent as _};
use matrixai_proto::v1;
use proptest::{collection::vec, prelude::*, sample::select};
use serde_json::{Value, json};
use std::{
    io::{Read as _, Write as _},
    ops::RangeInclusive,
    sync::{Arc, Mutex},
    time::Duration,
};

fn error_of(status: u16, body: String) -> ChainError {
    let url = serve(move |_, stream| respond(stream, status, &body));
    let url = url.replace("://", "://ann:hunter2@") + "/v2/path-secret?key=query-secret";
    let node = ChainNode::connect(&url).unwrap();
    let error = node.chain_id().unwrap_err();
    let shown = format!("{error} {error:?} {node:?}");
    assert!(!shown.contains("secret") && !shown.contains("hunter2"), "{shown}");
    assert!(shown.len() < 1_000 && !error.to_string().contains('\n'), "{shown}");
    error
}

#[test]
fn errors_are_classified_and_never_contain_the_urls_secrets() {
    let refusal =
        |code: i64, message: &str| json!({"error": {"code": code, "message": message}}).to_string();
    let leak = "invalid key\npath-secret, query-secret or hunter2 ".repeat(100);
    for (status, body, expected) in [
        (200, refusal(-32000, &leak), "refused"),
        (400, refusal(-32602, "the range is too long"), "refused"),
        (200, refusal(-32000, "execution reverted"), "reverted"),
        (200, refusal(-32005, "query returned more than 10000 results"), "refused"),
        (200, refusal(3, "execution reverted: rate limit"), "reverted"),
        (200, refusal(-32016, "over rate limit for path-secret"), "unreachable"),
        (503, refusal(-32005, &leak), "unreachable"),
        (302, leak.clone(), "unreachable"),
        (200, leak.clone(), "malformed"),
        (200, "[".repeat(100_000), "malformed"),
        (200, json!({"result": "0x10000000000000000"}).to_string(), "malformed"),
        (200, " ".repeat(17 << 20), "too_large"),
    ] {
        assert_eq!(error_of(status, body).kind(), expected, "{status}");
    }
    let data = format!("0x{}", hex::encode(Revert::from("not due").abi_encode()));
    let revert = json!({"error": {"code": 3, "message": "failed", "data": data}});
    assert_eq!(error_of(200, revert.to_string()), ChainError::Reverted("not due".to_owned()));
}

#[test]
fn a_request_is_repeated_after_a_rate_limit() {
    for (status, error) in [
        (429, Value::Null),
        (200, json!({"code": 429, "message": "the capacity is exhausted"})),
        (200, json!({"code": -32005, "message": "project ID request rate exceeded"})),
    ] {
        let mut limit = Some(json!({"error": error}).to_string());
        let url = serve(move |_, stream| match limit.take() {
            Some(body) => respond(stream, status, &body),
            None => respond(stream, 200, r#"{"result": "0x5"}"#),
        });
        assert_eq!(ChainNode::connect(&url).unwrap().chain_id(), Ok(5), "{error}");
    }
}

#[test]
fn an_invalid_url_is_refused_without_being_quoted() {
    for url in
        ["", "secret", "wss://localhost/secret", "http:///secret", "http://localhost/ secret"]
    {
        let error = ChainNode::connect(url).unwrap_err();
        assert!(error.kind() == "invalid_url" && !error.to_string().contains("secret"), "{url}");
    }
}

#[test]
fn a_reply_that_is_cut_off_or_never_ends_is_an_outage() {
    for keeps_connection in [false, true] {
        let url = serve(move |_, stream| {
            stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 99\r\n\r\n{\"res").unwrap();
            if keeps_connection {
                // This returns when the client has given up.
                let _ = stream.read(&mut [0]);
            }
        });
        let transport = HttpTransport::with_timeout(&url, Duration::from_millis(200)).unwrap();
        assert_eq!(transport.request("eth_chainId", json!([])).unwrap_err().kind(), "unreachable");
    }
}

/// Answers every request with the same result.
#[derive(Debug)]
struct Constant(Value);

impl Transport for Constant {
    fn request(&self, _: &str, _: Value) -> Result<Value> {
        Ok(self.0.clone())
    }
}

/// Answers the follower with the next of these numbers, whatever it asks.
struct Arbitrary(Mutex<Vec<u64>>);

impl Arbitrary {
    fn next(&self) -> Result<u64> {
        self.0.lock().unwrap().pop().ok_or(ChainError::TooLarge)
    }
}

impl ReserveReader for Arbitrary {
    fn chain_id(&self) -> Result<u64> {
        Ok(mock::CHAIN_ID)
    }

    fn finalized(&self) -> Result<Block> {
        Ok(Block { number: self.next()?, time_s: 0, base_fee_wei: 0 })
    }

    fn check_code(&self, _: u64) -> Result<()> {
        Ok(())
    }

    fn count_and_balance(&self, _: u64) -> Result<(u64, u64)> {
        Ok((self.next()?, 0))
    }

    fn numbered_events(
        &self,
        _: RangeInclusive<u64>,
        _: RangeInclusive<u64>,
    ) -> Result<Vec<v1::ReserveEvent>> {
        let event = |_| {
            Ok(v1::ReserveEvent { number: self.next()?, block: self.next()?, ..Default::default() })
        };
        (0..self.next()? % 5).map(event).collect()
    }
}

fn replies() -> impl Strategy<Value = Value> {
    let names = ["number", "timestamp", "address", "topics", "data", "blockNumber", "status"];
    let text = "0x(|[0-9a-f+é]{1,3}|[0f]{40}|([0f]{64}){1,4})".prop_map(Value::from);
    prop_oneof![Just(Value::Null), Just(json!(-1.5)), text].prop_recursive(3, 24, 6, move |inner| {
        let fields = vec((select(names.to_vec()), inner.clone()), 0..8);
        prop_oneof![vec(inner, 0..3).prop_map(Value::from), fields.prop_map(Value::from_iter)]
    })
}

fn extremes() -> impl Strategy<Value = u64> {
    prop_oneof![0..4u64, 9..14u64, u64::MAX - 2..=u64::MAX]
}

proptest! {
    #![proptest_config(crate::seeded())]
    #[test]
    fn no_result_causes_a_panic(result in replies()) {
        let reserve = mock::reserve_at(ChainNode::with_transport(Arc::new(Constant(result))));
        let _ = reserve.node.receipt(&[0; 32]);
        let _ = reserve.node.token_symbol(reserve.token);
        let _ = reserve.guardians();
        let _ = reserve.status(BlockTag::Number(1));
        let _ = reserve.withdrawal_status(&[0; 32], BlockTag::Latest);
        let _ = reserve.events(0, u64::MAX);
        let _ = reserve.pending_pay_in(&[0; 20], Applied::default());
        assert!(reserve.read_backing().is_err());
    }

    #[test]
    fn no_log_causes_a_panic(
        first in select(vec![
            abi::Swept::SIGNATURE_HASH.0,
            abi::Requested::SIGNATURE_HASH.0,
            abi::SignersProposed::SIGNATURE_HASH.0,
            abi::SignersChanged::SIGNATURE_HASH.0,
        ]),
        topics in vec(any::<[u8; 32]>(), 0..3),
        words in vec(select(vec![0, 1, 0x40, 0x60, 1 << 32, u64::MAX]), 0..7),
    ) {
        let data = words.into_iter().flat_map(|it| abi::word(it).to_be_bytes::<32>()).collect();
        let topics = [vec![first], topics].concat();
        let log = ChainLog { address: Address::ZERO, topics, data, block: 1, transaction: [0; 32] };
        let _ = decode_event(&log);
    }

    #[test]
    fn whatever_a_node_says_the_events_are_consecutive_and_finalised(
        answers in vec(extremes(), 0..200),
        cursors in vec((extremes(), extremes()), 8),
    ) {
        let (node, mut follower) = (Arbitrary(answers.into()), Follower::new(&mock::backing()));
        for (event_count, event_block) in cursors {
            let applied = Applied { event_count, event_block };
            let Ok(reading) = follower.poll(&node, applied) else { continue };
            for (index, event) in (1..).zip(&reading.events) {
                assert_eq!(event.number, event_count + index);
                assert!(event.number <= reading.observation.event_count);
                assert!((event_block..=reading.observation.block).contains(&event.block));
            }
        }
    }
}
