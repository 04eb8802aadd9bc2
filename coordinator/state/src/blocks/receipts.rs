//! Receipts of closed training jobs, which blocks contain as Merkle leaves.

use crate::{ids::JobId, money::Money, state::State};
use matrixai_protocol::blocks::TrainingReceipt;

impl State {
    /// Returns the receipt of a closed training job.
    pub fn training_receipt(&self, job: JobId) -> Option<TrainingReceipt> {
        let row = self.jobs.get(&job).filter(|row| row.state.closed())?;
        let hold = self.ledger.job_holds().get(&job)?;
        let last = self.jobs.rounds().range((job, 0)..=(job, u32::MAX)).next_back();
        let members =
            row.members.iter().map(|member| (member.machine, member.tasks, member.paid()));
        let outsiders =
            row.external_verifiers.iter().map(|outsider| (outsider.machine, 0, outsider.paid));
        let shares = members
            .chain(outsiders)
            .map(|(machine, tasks, paid)| (machine.0.to_vec(), tasks, paid.units()));
        Some(TrainingReceipt {
            job: job.0.to_vec(),
            owner: row.owner.0.to_vec(),
            state: row.state.as_str().to_owned(),
            closed_ms: row.closed_ms,
            dataset: row.spec.dataset.to_vec(),
            model: last.map(|(_, round)| round.model.weights.to_vec()).unwrap_or_default(),
            proof_root: row.root.map(Vec::from).unwrap_or_default(),
            escrow: [hold.held, hold.paid, hold.fees, hold.refunded].map(Money::units),
            accuracy: row
                .accuracy
                .map_or([0; 3], |of| [of.first_correct, of.last_correct, of.total]),
            shares: shares.collect(),
        })
    }
}

/// Records the receipt of a training job that has closed and whose payments are complete.
pub(crate) fn job_closed(state: &mut State, job: JobId) {
    let Some(receipt) = state.has_blocks().then(|| state.training_receipt(job)).flatten() else {
        return;
    };
    let Some(chain) = state.blocks.chain_mut() else { return };
    let number = chain.receipts;
    chain.receipts = number.saturating_add(1);
    state.blocks.receipts.insert(number, (job, receipt.leaf()));
}
