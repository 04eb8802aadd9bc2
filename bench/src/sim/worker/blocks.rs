//! The block writing of simulated machines. Tickets and signatures are real, but a machine receives
//! a block's findings from a coordinator instead of replaying the log, which the simulator's
//! checkers already do often enough.

use crate::sim::{behaviour::Misbehaviour, drills};
use matrixai_proto::{
    envelope::Signer,
    v1::{self, command::Kind},
};
use matrixai_protocol::{
    Hash,
    blocks::{self, BlockHeader},
    lottery, vrf,
};
use matrixai_state::{blocks::BlockFindings, ids::MachineId};
use matrixai_worker::agent::BlockWork;

/// The block writer of a simulated machine that has a real key.
#[derive(Debug)]
pub(super) struct SimBlockWriter {
    pub(super) seed: Hash,
    pub(super) cluster_id: Hash,
    /// The findings for the latest block that the machine was asked to write.
    pub(super) findings: Option<BlockFindings>,
}

impl SimBlockWriter {
    /// Returns the machine's report on block work, if it has one. A machine without findings signs
    /// a wrong block.
    pub(super) fn report(&self, behaviour: Misbehaviour, work: &BlockWork) -> Option<Kind> {
        let key = vrf::public_key(&self.seed);
        match work {
            _ if behaviour.unresponsive => None,
            BlockWork::OwnUnit { number, size, .. } => {
                let seed = blocks::own_seed(&self.cluster_id, &key, *number);
                let digest = if behaviour.lies_about_drills { seed } else { drills::digest(&seed) };
                Some(Kind::CommitOwnUnit(v1::CommitOwnUnit {
                    number: *number,
                    size: *size,
                    digest: digest.to_vec(),
                }))
            }
            BlockWork::Ticket { block, alpha, weight, total_weight } => {
                let proof = vrf::prove(&self.seed, alpha);
                lottery::contenders(&key, &vrf::proof_to_output(&proof)?, *weight, *total_weight)
                    .iter()
                    .flatten()
                    .next()?;
                let machine = MachineId::of_key(&self.cluster_id, &key).0.to_vec();
                Some(Kind::EnterTicket(v1::EnterTicket {
                    block: *block,
                    machine,
                    proof: proof.to_vec(),
                }))
            }
            BlockWork::Write(drawn) => {
                let found = self.findings.filter(|_| !behaviour.lies_about_replays);
                let (log, root, secret) =
                    found.map_or_else(Default::default, |of| (of.log, of.root, of.secret));
                let signer = Signer::from_seed(self.seed).ok()?;
                Some(statement(
                    &signer,
                    &self.cluster_id,
                    &BlockHeader { log, root, ..**drawn },
                    &secret,
                ))
            }
        }
    }
}

/// Builds a writer's signed statement that it found this header and secret.
pub(crate) fn statement(
    writer: &Signer,
    cluster_id: &Hash,
    header: &BlockHeader,
    secret: &Hash,
) -> Kind {
    let (key, ticket) = (writer.public_key(), vrf::prove(writer.seed(), &header.alpha).to_vec());
    let checked = blocks::proof_of_checking(&key, secret);
    let signature =
        writer.sign_raw(&blocks::statement(&header.hash(cluster_id), &ticket, &checked)).to_vec();
    let (header, key, checked) = (Some(header.into()), key.to_vec(), checked.to_vec());
    Kind::WriteBlock(Box::new(v1::WriteBlock { header, key, ticket, checked, signature }))
}
