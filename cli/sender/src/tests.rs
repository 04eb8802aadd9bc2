//! Tests of the planner, and of whole rounds against a model of a chain node.

mod fake;
mod finding;
mod planning;
mod sending;

use crate::{AccountId, LedgerView};
use matrixai_chain::{
    Address, ChainKey, Domain, Hash, Message, ReserveStatus, Signers, Withdrawal,
};
use matrixai_proto::v1;
use std::sync::LazyLock;

const CONTRACT: Address = Address([0xc0; 20]);
const TOKEN: Address = Address([0x70; 20]);
const DOMAIN: Domain = Domain { chain_id: 5, contract: CONTRACT };
const ERA: Hash = [0; 32];
const MINIMUM: u64 = 1_000;
const DELAY_S: u64 = 50;
const START_S: u64 = 10_000;
const FAR_S: u64 = 1_000_000;

/// The contract's signers are the keys 0 to 3.
static KEYS: LazyLock<[ChainKey; 6]> =
    LazyLock::new(|| [1, 2, 3, 4, 5, 6].map(|byte| ChainKey::from_bytes(&[byte; 32]).unwrap()));

fn backing() -> v1::Backing {
    v1::Backing {
        chain_id: DOMAIN.chain_id,
        contract: CONTRACT.to_vec(),
        token: TOKEN.to_vec(),
        sweep_min_tokens: MINIMUM,
        sweep_fee_tokens: 100,
        withdrawal_fee_tokens: 200,
        signature_lifetime_s: 3_600,
        ..Default::default()
    }
}

fn signers(keys: &[usize]) -> Signers {
    let mut addresses = Vec::from_iter(keys.iter().map(|key| KEYS[*key].address()));
    addresses.sort();
    Signers { addresses, threshold: 3 }
}

fn status() -> ReserveStatus {
    let (cap_left_tokens, balance_tokens) = (100_000, 1_000_000);
    let signers = signers(&[0, 1, 2, 3]);
    ReserveStatus { signers, cap_left_tokens, balance_tokens, ..Default::default() }
}

fn account(number: usize) -> AccountId {
    let mut id = [0xaa; 20];
    id[..4].copy_from_slice(&(number as u32).to_be_bytes());
    id
}

fn terms(id: u8, amount_tokens: u64) -> Withdrawal {
    Withdrawal { id: [id; 32], account: account(0), receiver: Address([7; 20]), amount_tokens }
}

fn sign(keys: &[usize], message: &Message, expires_s: u64) -> Vec<v1::ReserveSignature> {
    keys.iter().map(|key| DOMAIN.sign_subject(&KEYS[*key], message, expires_s).unwrap()).collect()
}

/// Returns the ledger's row of a withdrawal that these keys have signed.
fn row(terms: Withdrawal, status: &str, keys: &[usize]) -> v1::Withdrawal {
    v1::Withdrawal {
        terms: Some(terms.to_wire()),
        status: status.to_owned(),
        signatures: sign(keys, &Message::Withdrawal { terms, era: ERA }, FAR_S),
        ..Default::default()
    }
}

fn ledger(withdrawals: Vec<v1::Withdrawal>) -> LedgerView {
    let reserve = v1::GetReserveReply { era: ERA.to_vec(), ..Default::default() };
    LedgerView { reserve, withdrawals }
}
