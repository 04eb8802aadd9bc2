//! Drives the work that coordinators do outside their replicas: every voter compares reruns and judges
//! hearings. Buyers also open and play their challenges here.

use super::{Event, Requester, World};
use crate::sim::{checks::CheckResult, client::waiting, clock::Micros, referee};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_state::{State, ids::Key};
use prost::Message as _;

/// The interval at which voters look for work, and buyers for their turns.
const STEP_US: Micros = 400_000;
/// The range of the duration of a comparison or a hearing.
const FINDING_US: (Micros, Micros) = (1_000, 600_000);
/// The time after which a sender repeats a command whose effect its state still lacks.
const RETRY_US: Micros = 5_000_000;

impl World {
    pub(super) fn step_disputes(&mut self) -> CheckResult {
        self.after(STEP_US, Event::Disputes);
        self.step_mishaps();
        if !self.are_stores_full() {
            for request in self.users.challenges(&self.newest, self.healing) {
                self.schedule_request(request, 0);
            }
        }
        let now = self.now;
        self.submitted.retain(|_, started| now < *started + RETRY_US);
        for node in self.running() {
            // A voter that lags behind also reports, from its outdated view.
            let host = self.host(node);
            let process = host.process.as_ref().filter(|_| host.stopped_until <= now);
            let Some((view, leader)) = process.map(|of| (of.view().clone(), of.leader())) else {
                continue;
            };
            if leader == 0 || self.net.is_cut(node, leader) {
                continue;
            }
            let Some(voter) = view.voters().find(|row| row.id.0 == node) else { continue };
            let space = self.space_report(&view, voter.id);
            for command in referee::findings(&view, &self.aggregator).into_iter().chain(space) {
                self.submit_once(&view, leader, voter.key, command);
            }
        }
        Ok(())
    }

    /// Sends a command to the leader, unless the same key has just sent it.
    pub(super) fn submit_once(&mut self, view: &State, leader: u64, key: Key, command: Kind) {
        let commands = vec![v1::Command { kind: Some(command) }];
        let payload = v1::Batch { commands, linked: false, project: String::new() }.encode_to_vec();
        if *self.submitted.entry((key, payload.clone())).or_insert(self.now) != self.now {
            return;
        }
        let envelope = v1::Envelope {
            cluster_id: view.cluster_id().to_vec(),
            key: key.to_vec(),
            method: "commands".to_owned(),
            command_id: self.rng.word().to_le_bytes().repeat(2),
            expires_ms: view.now_ms() + 60_000,
            payload,
            signature: vec![0; 64],
        };
        let delay = self.rng.between(FINDING_US.0, FINDING_US.1);
        let envelopes = vec![(Requester::Nobody, waiting(&envelope))];
        self.after(delay, Event::Submit { node: leader, envelopes });
    }
}
