//! Generates commands that create, change and delete volumes, that delete the data of jobs, and that
//! concern keys.

use super::{BUYERS, SimulatedUsers};
use crate::sim::{bootstrap, client::Request};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_state::State;

impl SimulatedUsers {
    pub(super) fn managing_storage(&mut self, state: &State) -> Request {
        let signer = bootstrap::key("buyer", self.rng.below(BUYERS));
        let volume = state.volumes().nth(self.rng.below(2) as usize);
        let job = state.newest_job_ids().nth(self.rng.below(8) as usize).map(|id| id.0.to_vec());
        let command = match (self.rng.below(6), volume, job) {
            (4, _, Some(job)) => Kind::GrantKeys(v1::GrantKeys { job, keys: Vec::new() }),
            (5, ..) => Kind::ConfirmMachine(v1::ConfirmMachine {
                machine: state.machines().next().map_or([0; 20], |row| row.id.0).into(),
            }),
            (0, Some(row), _) => Kind::DeleteVolume(v1::DeleteVolume { volume: row.id.0.into() }),
            (1, Some(row), _) => Kind::CommitVolume(v1::CommitVolume {
                volume: row.id.0.into(),
                manifest: vec![self.rng.below(4) as u8; 32],
                version: row.version,
                ..Default::default()
            }),
            (2, _, Some(job)) if self.rng.one_in(2) => Kind::DeleteJob(v1::DeleteJob { job }),
            (2, _, Some(job)) => Kind::RenewUrls(v1::RenewUrls { job, signatures: vec![1; 32] }),
            _ => Kind::CreateVolume(v1::CreateVolume {
                name: format!("v{}", self.rng.below(2)),
                key: None,
            }),
        };
        Self::plain(signer, vec![command], state.now_ms())
    }
}
