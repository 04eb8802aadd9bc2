//! The command that maintains the beacon, in the scenario language.

use super::Args;
use crate::common::{World, beacon_voter};
use matrixai_proto::v1::{self, command::Kind, update_beacon::Step};

/// Builds `beacon step=deal|complain|activate|era`. A dealing is that of the node `of`, which is the
/// signer by default. The other steps name the newest key, and a complaint has no valid proof.
pub(super) fn update(world: &World, signer: &str, args: &Args<'_>) -> Kind {
    let state = &world.state;
    let newest = state.next_beacon_key().or(state.beacon_key());
    let key_id = newest.map(|key| key.id).unwrap_or_default().to_vec();
    let own = signer.strip_prefix('n').and_then(|id| id.parse().ok()).unwrap_or(1);
    let node = args.number("of", own);
    let step = match args.get("step").unwrap_or("deal") {
        "deal" => beacon_voter(node)
            .dealing(state)
            .or(Some(Step::Deal(v1::BeaconDealing { key_id, dealing: Vec::new() }))),
        "complain" => {
            Some(Step::Complain(v1::BeaconComplaint { key_id, dealer: node, proof: vec![1; 80] }))
        }
        "activate" => Some(Step::Activate(key_id)),
        "era" => Some(Step::ReportEra(v1::BeaconEraReport {
            era: vec![args.number("era", 1) as u8; 32],
            nonce: args.number("nonce", 0).to_le_bytes().to_vec(),
        })),
        _ => None,
    };
    Kind::UpdateBeacon(v1::UpdateBeacon { step })
}
