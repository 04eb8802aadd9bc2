//! Generates the jobs that train or serve language models, and the challenges of buyers.

use super::{BUYERS, SimulatedUsers, closed};
use crate::sim::{
    behaviour::Evidence,
    bootstrap,
    client::Request,
    referee, training,
    verified::{Cheat, Customer, JobKind, JobScript, LISTINGS},
};
use matrixai_proto::{
    envelope::Signer,
    v1::{self, command::Kind, open_dispute::Claim},
};
use matrixai_state::{
    State,
    arrays::ArrayRow,
    disputes::{Player, Side},
    ids::{AccountId, Key},
    jobs::JobState,
    money::MAI,
};

/// The age at which a customer stops a serving job, in ms.
const SERVING_MS: u64 = 40_000;

impl SimulatedUsers {
    /// Generates the next requests that keep up to two trainings and one serving job open.
    pub fn model_requests(&mut self, state: &State, is_recovering: bool) -> Vec<Request> {
        if is_recovering {
            return Vec::new();
        }
        let mut commands = vec![self.supply(state)];
        commands.extend(self.publish(state, &LISTINGS[2]));
        let arrays = state.newest_job_ids().filter_map(|job| state.array(job));
        let serving = arrays
            .filter(|row| row.closed.is_none())
            .find_map(|row| JobScript::of(state, row.id).map(|script| (row, script)));
        let command = serving.and_then(|(row, script)| self.use_server(state, row, script));
        commands.extend(command.map(|command| (Customer::Ordering.key(), command)));
        let (free, now_ms) = (self.free_machines(state), state.now_ms());
        if free.len() >= 2 && now_ms > self.submitted_ms + 2_000 {
            self.submitted_ms = now_ms;
            if serving.is_none() && self.rng.one_in(3) {
                commands.push((Customer::Ordering.key(), self.submit_server(now_ms, &free)));
            } else if state.jobs().filter(|row| !closed(row.state)).count() < 2 {
                let buyer = bootstrap::key("buyer", self.rng.below(BUYERS));
                commands.push((buyer, self.submit_language_model(free.len() as u64)));
            }
        }
        commands.into_iter().map(|(key, command)| Self::plain(key, vec![command], now_ms)).collect()
    }

    /// Generates the buyers' moves in their disputes and, occasionally, a challenge of a random
    /// result of a training that has just been settled.
    pub fn challenges(&mut self, state: &State, is_recovering: bool) -> Vec<Request> {
        let mut commands = Vec::new();
        for row in state.disputes().filter(|row| row.is_turn(Side::Challenger)) {
            if row.side_of(Player::Buyer(row.buyer)).is_some() && self.rng.one_in(2) {
                let round = row.rounds.len() - 1;
                commands.push((row.buyer, referee::play(row.id.0, round, Evidence::Consistent)));
            }
        }
        let settled = state
            .newest_jobs()
            .take(4)
            .find(|row| row.state == JobState::Settled && state.now_ms() < row.closed_ms + 25_000);
        if let Some(row) = settled.filter(|_| !is_recovering && self.rng.one_in(30)) {
            let claim = Some(match self.rng.below(2) {
                0 => Claim::Segment(self.rng.below(row.spec.segments())),
                _ => Claim::Checkpoint(self.rng.between(0, row.spec.rounds.into()) as u32),
            });
            let bond_limit = if self.rng.one_in(8) { 1 } else { MAI }.to_string();
            let open = v1::OpenDispute { job: row.id.0.into(), claim, bond_limit };
            commands.push((row.owner, Kind::OpenDispute(Box::new(open))));
        }
        let request = |(buyer, command)| {
            Some(Self::plain(self.buyer_key(buyer)?, vec![command], state.now_ms()))
        };
        commands.into_iter().filter_map(request).collect()
    }

    /// Returns the key with which a simulated buyer has created its account.
    pub fn buyer_key(&self, buyer: AccountId) -> Option<Key> {
        let mut keys = (0..BUYERS).map(|number| bootstrap::key("buyer", number));
        keys.find(|key| self.account(key) == buyer)
    }

    fn submit_language_model(&mut self, free: u64) -> Kind {
        let (machines, rounds) = (self.rng.between(2, free.min(4)), self.rng.between(1, 5) as u32);
        let spec = if self.rng.one_in(3) {
            training::language_in_rounds(4, rounds.min(2), self.rng.between(1, 4) as u32)
        } else {
            let spec = training::language_model(32, 16, 6, 4 * rounds);
            spec.step_synchronous(self.rng.one_in(2), 4)
        };
        self.submit(machines as u32, (&spec).into())
    }

    fn submit_server(&mut self, now_ms: u64, free: &[u64]) -> Kind {
        let script = JobScript {
            kind: JobKind::Serving,
            cheat: *self.rng.pick(&[Cheat::AllResults, Cheat::FalseChecks]),
            cheaters: if self.rng.one_in(3) { 0 } else { 1 << self.rng.pick(free) },
            is_listed: self.rng.one_in(2),
        };
        let listings: Vec<_> =
            script.listings().iter().map(|of| self.listing_id(of).into()).collect();
        let machines = self.rng.between(2, 3) as u32;
        Kind::SubmitArray(Box::new(v1::SubmitArray {
            rent: Some(self.rental_order(machines, 900, now_ms)),
            listings: (!listings.is_empty()).then_some(v1::ListingUse { listings, tokens_max: 0 }),
            ..script.job(1)
        }))
    }

    /// Occasionally samples an answer of a serving job, raises its allowance, or stops it.
    fn use_server(&mut self, state: &State, row: &ArrayRow, script: JobScript) -> Option<Kind> {
        let (job, age_ms) = (row.id.0.to_vec(), state.now_ms() - row.submitted_ms);
        if age_ms > SERVING_MS {
            return Some(Kind::CancelJob(v1::CancelJob { job }));
        }
        let (_, lease) = state.array_leases(row.id).next()?;
        let number = (0..self.machines).find(|number| self.machine(*number) == lease.machine)?;
        match self.rng.below(12) {
            0 | 1 => {
                let host = Signer::from_seed(bootstrap::seed("machine", number)).ok()?;
                Some(Kind::SampleAnswer(script.receipt(&self.cluster_id, row.id, (number, &host))))
            }
            2 => Some(Kind::ReserveTokens(v1::ReserveTokens {
                job,
                meter: vec![1; 16],
                allowance: age_ms,
                delivered: Some(age_ms / 2),
            })),
            _ => None,
        }
    }
}
