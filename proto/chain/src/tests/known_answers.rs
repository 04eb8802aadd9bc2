//! Compares the encodings with `contracts/known-answers.json`, which records calls that the real
//! bytecode has accepted, with its logs and its return values.

use crate::{
    Address, BlockTag, Call, ChainKey, ChainLog, ChainNode, Domain, Message, Parameters, Reserve,
    ReserveStatus, Signature, Signers, Transport, Withdrawal, WithdrawalStatus, abi, decode_event,
    error::Result, pay_in_address,
};
use matrixai_proto::v1::{self, reserve_event::Kind};
use serde_json::{Value, json};
use std::sync::{Arc, LazyLock};

static KNOWN: LazyLock<Value> = LazyLock::new(|| {
    serde_json::from_str(include_str!("../../contracts/known-answers.json")).unwrap()
});

fn bytes(value: &Value) -> Vec<u8> {
    hex::decode(&value.as_str().unwrap()[2..]).unwrap()
}

fn array<const N: usize>(value: &Value) -> [u8; N] {
    bytes(value).try_into().unwrap()
}

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap()
}

fn signers(addresses: &Value, threshold: &Value) -> Signers {
    let addresses = list(addresses).iter().map(|address| Address(array(address))).collect();
    Signers { addresses, threshold: number(threshold) as u32 }
}

fn terms(values: &[Value]) -> Withdrawal {
    Withdrawal {
        id: array(&values[0]),
        account: array(&values[1]),
        receiver: Address(array(&values[2])),
        amount_tokens: number(&values[3]),
    }
}

fn domain() -> Domain {
    Domain { chain_id: number(&KNOWN["chain_id"]), contract: Address(array(&KNOWN["contract"])) }
}

fn key(address: &str) -> ChainKey {
    ChainKey::from_bytes(&array(&KNOWN["secret_keys"][address])).unwrap()
}

fn parameters() -> Parameters {
    let known = &KNOWN["parameters"];
    Parameters {
        token: Address(array(&known["token"])),
        signers: signers(&known["signers"], &known["threshold"]),
        guardians: signers(&known["guardians"], &known["guardian_threshold"]),
        delay_s: number(&known["delay"]),
        daily_cap_tokens: number(&known["daily_cap"]),
        sweep_fee_tokens: number(&known["sweep_fee"]),
        sweep_min_tokens: number(&known["sweep_min"]),
        withdrawal_fee_tokens: number(&known["withdrawal_fee"]),
    }
}

fn message(known: &Value) -> Message {
    let values = list(&known["values"]);
    let nonce = values[0].as_u64().unwrap_or_default();
    match known["type"].as_str().unwrap() {
        "Withdrawal" => Message::Withdrawal { terms: terms(values), era: array(&values[4]) },
        "Signers" => {
            let signers = signers(&values[1], &values[2]);
            Message::Signers { nonce, signers, era: array(&values[3]) }
        }
        "Pause" => Message::Pause { nonce },
        "Resume" => Message::Resume { nonce },
        "Cancel" => Message::Cancel { nonce, ids: list(&values[1]).iter().map(array).collect() },
        "CancelSigners" => Message::CancelSigners { nonce },
        "RemoveSigner" => Message::RemoveSigner { nonce, signer: Address(array(&values[1])) },
        other => panic!("there is no message {other}"),
    }
}

/// Checks a message's digest and signatures, and returns the call that submits them.
fn signed_call(known: &Value) -> Call {
    let (message, expires_s) = (message(known), number(&known["expires"]));
    assert_eq!(domain().digest(&message, expires_s), array::<32>(&known["digest"]), "{message:?}");
    let (mut allowed, mut candidates) = (Signers::default(), Vec::new());
    for (address, expected) in known["signatures"].as_object().unwrap() {
        let signature = domain().sign(&key(address), &message, expires_s);
        assert_eq!(signature.bytes, array::<65>(expected));
        candidates.insert(0, signature);
        allowed.addresses.push(address.parse().unwrap());
        allowed.threshold += 1;
    }
    let signatures = domain().select(&message, candidates, &allowed, expires_s).unwrap();
    match message {
        Message::Withdrawal { terms, era } => Call::Request { terms, era, signatures },
        Message::Signers { signers, era, .. } => Call::ProposeSigners { signers, era, signatures },
        Message::Pause { .. } => Call::Pause { signature: signatures[0] },
        Message::Resume { .. } => Call::Resume { signatures },
        Message::Cancel { ids, .. } => Call::Cancel { ids, signatures },
        Message::CancelSigners { .. } => Call::CancelSigners { signatures },
        Message::RemoveSigner { signer, .. } => Call::RemoveSigner { signer, signatures },
    }
}

fn event_kind(name: &str, values: &[Value]) -> Kind {
    match name {
        "Swept" => {
            let (account, amount_tokens) = (bytes(&values[0]), number(&values[1]));
            Kind::Swept(v1::TokensSwept { account, amount_tokens })
        }
        "Requested" => Kind::Requested(v1::WithdrawalRequested {
            terms: Some(terms(values).to_wire()),
            era: bytes(&values[4]),
            due_s: number(&values[5]),
        }),
        "Paid" => Kind::Paid(v1::WithdrawalPaid { id: bytes(&values[0]) }),
        "Voided" => {
            let (id, fee_tokens) = (bytes(&values[0]), number(&values[1]));
            Kind::Voided(v1::WithdrawalVoided { id, fee_tokens })
        }
        "SignersProposed" => Kind::SignersProposed(v1::SignersProposed {
            signers: Some(signers(&values[0], &values[1]).to_wire()),
            due_s: number(&values[2]),
        }),
        "SignersChanged" => Kind::SignersChanged(signers(&values[0], &values[1]).to_wire()),
        "SignersCancelled" => Kind::SignersCancelled(v1::SignersCancelled {}),
        "SignerRemoved" => Kind::SignerRemoved(v1::SignerRemoved { signer: bytes(&values[0]) }),
        "Paused" | "Resumed" => Kind::PauseChanged(v1::PauseChanged { paused: name == "Paused" }),
        other => panic!("there is no event {other}"),
    }
}

/// Answers with the recorded return values of the contract's views. The token's balance is 7.
#[derive(Debug)]
struct RecordedViews;

impl Transport for RecordedViews {
    fn request(&self, _: &str, params: Value) -> Result<Value> {
        if params[0]["to"] == KNOWN["parameters"]["token"] {
            return Ok(json!(format!("0x{:064x}", 7)));
        }
        let mut views = list(&KNOWN["views_after_three_calls"]).iter();
        Ok(views.find(|view| view["calldata"] == params[0]["data"]).unwrap()["returns"].clone())
    }
}

#[test]
fn the_deployment_and_a_pay_in_address_are_those_of_the_contract() {
    let mut reversed = parameters();
    reversed.signers.addresses.reverse();
    let data = reversed.deployment_data();
    assert_eq!(data[abi::RESERVE_CREATION.len()..], bytes(&KNOWN["constructor_arguments"]));
    assert_eq!(Parameters::from_deployment_data(&data), Some(parameters()));
    let address = pay_in_address(domain().contract, reversed.token, &array(&KNOWN["account"]));
    assert_eq!(address, Address(array(&KNOWN["pay_in_address"])));
}

#[test]
fn calls_and_events_are_those_of_the_contract() {
    for known in list(&KNOWN["calls"]) {
        let call = match known["function"].as_str().unwrap() {
            "sweep" => Call::Sweep { account: array(&KNOWN["account"]) },
            "pay" => Call::Pay { id: array(&known["logs"][0]["event"][2]) },
            "apply_signers" => Call::ApplySigners,
            _ => signed_call(&known["message"]),
        };
        assert_eq!(call.encode(), bytes(&known["calldata"]), "{call:?}");
        for log in list(&known["logs"]) {
            let (topics, data) =
                (list(&log["topics"]).iter().map(array).collect(), bytes(&log["data"]));
            let raw = ChainLog {
                address: domain().contract,
                topics,
                data,
                block: 5,
                transaction: [6; 32],
            };
            let event = list(&log["event"]);
            let expected = v1::ReserveEvent {
                number: number(&event[1]),
                block: 5,
                transaction: vec![6; 32],
                kind: Some(event_kind(event[0].as_str().unwrap(), &event[2..])),
            };
            assert_eq!(decode_event(&raw), Ok(expected));
        }
    }
}

#[test]
fn views_are_those_of_the_contract() {
    let node = ChainNode::with_transport(Arc::new(RecordedViews));
    let reserve = Reserve { node, contract: domain().contract, token: parameters().token };
    let proposal = &KNOWN["calls"][2]["logs"][0]["event"];
    let (at, due_s) = (BlockTag::Number(1), number(&proposal[4]));
    let expected = ReserveStatus {
        event_count: 3,
        signers: parameters().signers,
        proposed: Some((signers(&proposal[2], &proposal[3]), due_s)),
        proposal_nonce: 1,
        cap_left_tokens: parameters().daily_cap_tokens,
        balance_tokens: 7,
        ..Default::default()
    };
    assert_eq!(reserve.status(at), Ok(expected));
    assert_eq!(reserve.guardians(), Ok(parameters().guardians));
    let Withdrawal { id, receiver, amount_tokens, .. } =
        terms(list(&KNOWN["calls"][1]["message"]["values"]));
    let requested = WithdrawalStatus::Requested { receiver, amount_tokens, due_s };
    assert_eq!(reserve.withdrawal_status(&id, at), Ok(requested));
}

#[test]
fn only_valid_signatures_of_distinct_signers_are_selected() {
    let keys: Vec<_> =
        list(&KNOWN["parameters"]["signers"]).iter().map(|it| key(it.as_str().unwrap())).collect();
    let (message, allowed) = (Message::Pause { nonce: 0 }, parameters().signers);
    let valid: Vec<_> = keys.iter().map(|key| domain().sign(key, &message, 100)).collect();
    let bad = [
        valid[0],
        domain().sign(&keys[0], &message, 101),
        domain().sign(&keys[2], &message, 99),
        domain().sign(&keys[2], &Message::Pause { nonce: 1 }, 100),
        Domain { chain_id: 1, ..domain() }.sign(&keys[2], &message, 100),
        domain().sign(&ChainKey::from_node_seed(&[1; 32]), &message, 100),
        Signature { expires_s: 101, ..valid[2] },
        Signature { expires_s: 100, bytes: [0; 65] },
    ];
    let select =
        |good: &[Signature]| domain().select(&message, [&bad, good].concat(), &allowed, 100);
    assert_eq!(select(&[valid[1], valid[0]]), None);
    assert_eq!(select(&[valid[1], valid[0], valid[3]]), Some(vec![valid[0], valid[1], valid[3]]));
}
