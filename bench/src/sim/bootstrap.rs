//! The genesis of a simulated cluster and the keys of all its participants.

use super::{clock::START_MS, people::ADMINS};
use matrixai_proto::v1;
use matrixai_protocol::{sha256, vrf};
use matrixai_state::money::MAI;
use prost::Message as _;

/// The beacon interval in milliseconds. The interval is long because each node verifies every
/// share, which is among the most expensive work in a simulation.
const BEAT_MS: u64 = 4_000;
/// The time without a session after which a machine is declared lost, in milliseconds.
const MACHINE_TIMEOUT_MS: u64 = 5_000;
/// The number of randomness beacon rounds in an epoch.
const EPOCH_BEATS: u32 = 3;
/// The fee on payments, in basis points.
const FEE_BP: u32 = 100;

/// Returns the seed of a node's key.
pub fn node_seed(id: u64) -> [u8; 32] {
    sha256(&[b"node", &id.to_le_bytes()])
}

/// Returns the addresses of a node's gRPC and web servers.
pub fn addresses(number: u64) -> (String, String) {
    (format!("127.0.0.1:{}", 1_000 + number), format!("127.0.0.1:{}", 2_000 + number))
}

/// Returns a node's public key.
pub fn node_key(id: u64) -> [u8; 32] {
    vrf::public_key(&node_seed(id))
}

/// Returns a participant's key. Most keys are placeholders, because signature checks are not
/// simulated, but machines have real keys for tickets and blocks.
pub fn key(kind: &str, number: u64) -> [u8; 32] {
    if kind == "machine" { vrf::public_key(&seed(kind, number)) } else { seed(kind, number) }
}

/// Returns the seed from which a participant's key is derived.
pub fn seed(kind: &str, number: u64) -> [u8; 32] {
    sha256(&[b"key", kind.as_bytes(), &number.to_le_bytes()])
}

/// Returns the encoded genesis (initial configuration) of a cluster with `nodes` coordinators.
pub fn genesis(nodes: u64) -> Vec<u8> {
    let node = |id| {
        let (grpc, web) = addresses(id);
        v1::GenesisNode { id, key: node_key(id).to_vec(), grpc, web }
    };
    v1::Genesis {
        format: 1,
        network: "simulated".into(),
        test_network: true,
        nodes: (1..=nodes).map(node).collect(),
        admin_keys: (0..ADMINS).map(|number| key("admin", number).to_vec()).collect(),
        faucet_daily: (1_000 * MAI).to_string(),
        faucet_total: (1_000_000 * MAI).to_string(),
        fee_bp: FEE_BP,
        beat_ms: BEAT_MS,
        r0: sha256(&[b"r0"]).to_vec(),
        machine_timeout_ms: MACHINE_TIMEOUT_MS,
        epoch_beats: EPOCH_BEATS,
        created_ms: START_MS,
        measures: true,
        // An epoch takes 12 s, so the emission halves about eight times per simulation.
        economy: Some(v1::Economy {
            emission: (100 * MAI + 1).to_string(),
            halving_epochs: 2,
            subsidy_bp: 2_500,
            campaign_bp: 3_333,
            burn_bp: 2_000,
            issuer: key("issuer", 0).to_vec(),
            issue_max: (300 * MAI).to_string(),
            dispute_s: 20,
            block_bp: 3_000,
            block_epochs: 1,
        }),
        ..Default::default()
    }
    .encode_to_vec()
}
