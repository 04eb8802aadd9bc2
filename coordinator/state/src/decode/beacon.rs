//! Decodes the command that maintains the beacon from its wire form.

use crate::{
    command::beacon::UpdateBeacon,
    genesis::NODES_MAX,
    ids::NodeId,
    outcome::{Detail, Refusal},
    rows::beacon::EraReport,
};
use matrixai_proto::{
    convert::bytes,
    v1::{self, update_beacon::Step},
};
use matrixai_protocol::vrf::dkg;

pub(super) fn update(c: v1::UpdateBeacon) -> Result<UpdateBeacon, Refusal> {
    let malformed = |reason| Refusal::Malformed(Detail::new(reason));
    Ok(match c.step.ok_or_else(|| malformed("the update of the beacon has no step"))? {
        Step::Deal(c) if c.dealing.len() > dkg::dealing_bytes(NODES_MAX) => {
            return Err(malformed("the dealing is too long for any cluster"));
        }
        Step::Deal(c) => {
            UpdateBeacon::Deal { key_id: bytes("key_id", &c.key_id)?, dealing: c.dealing }
        }
        Step::Complain(c) => UpdateBeacon::Complain {
            key_id: bytes("key_id", &c.key_id)?,
            dealer: NodeId(c.dealer),
            proof: bytes("proof", &c.proof)?,
        },
        Step::Activate(key_id) => UpdateBeacon::Activate(bytes("activate", &key_id)?),
        Step::ReportEra(c) => UpdateBeacon::ReportEra(EraReport {
            era: bytes("era", &c.era)?,
            nonce: bytes("nonce", &c.nonce)?,
        }),
    })
}
