//! Work that a party orders and never computes: units of quorums, a rent, a training. Results are hashes that all machines agree on, and no
//! check finds anything, which is the best that a liar can hope for.

use super::network::{Network, REWARD, signer};
use crate::sim::{
    people::spec,
    worker::{Habits, report::Secrets},
};
use matrixai_coordinator::wire_assignment;
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::drilling::Kernel;
use matrixai_state::{State, jobs::JobState};
use matrixai_worker::convert;
use prost::Message as _;
use std::ops::Range;

/// Longest rent that is ordered, seconds: four weeks.
const RENT_S: u64 = 28 * 86_400;
/// Beats within which what is ordered has to come about.
const BEATS_MAX: u32 = 1_000;

impl Network {
    /// Has units of quorums published until these machines have a speed, and power by them.
    pub(super) fn drill_in_quorums(&mut self, machines: Range<usize>) {
        let (params, units) = (vec![1_024, 1_024, 1_024, 16, 0, 0, 0, 0], 5 * self.machines.len() as u32);
        let campaign =
            v1::PublishCampaign { kernel: "fgemm".into(), params, units, redundancy: 3, ..Default::default() };
        self.say(signer("admin", 0).public_key(), Kind::PublishCampaign(campaign));
        let ids: Vec<_> = machines.map(|machine| self.id(machine)).collect();
        let speed = |state: &State, id| Some(!state.power(id)?.speeds.get(&Kernel::Fgemm)?.provisional());
        self.invent_until(|state| ids.iter().all(|id| speed(state, *id) == Some(true)));
    }

    /// A second account of a machine's owner rents it for four weeks.
    pub(super) fn rent(&mut self, machine: usize) {
        self.offer(machine, 1);
        let (price_limit, total_limit, expires_ms) = ("1".to_owned(), REWARD.to_string(), self.now_ms + 60_000);
        let order = v1::PlaceOrder {
            machines: 1,
            price_limit,
            total_limit,
            duration_s: RENT_S,
            expires_ms,
            ..Default::default()
        };
        self.buy(Kind::PlaceOrder(order));
        self.invent_until(|state| state.agreements().any(|row| row.started_ms.is_some()));
    }

    /// A second account of a machine's owner has it train at this price an hour; answers the fee. Both are minor units.
    pub(super) fn train(&mut self, machine: usize, price: u128) -> u128 {
        self.offer(machine, price);
        let spec = v1::TrainingSpec {
            features: 512,
            hidden: vec![1_024],
            batch: 1_024,
            steps_per_round: 1_000,
            ..spec(2, 1, 1)
        };
        let (price_limit, total_limit) = (price.to_string(), (2 * price).to_string());
        let order = v1::OrderTerms { machines: 1, price_limit, total_limit, duration_s: 3_600, ..Default::default() };
        self.buy(Kind::SubmitTraining(v1::SubmitTraining {
            name: "own".to_owned(),
            spec: Some(spec),
            order: Some(order),
            ..Default::default()
        }));
        // The party's other keys verify for next to nothing.
        self.invent_until(|state| state.jobs().any(|row| !row.members.is_empty()));
        (machine + 1..self.machines.len()).for_each(|other| self.offer(other, 1));
        self.invent_until(|state| state.jobs().any(|row| row.state == JobState::Settled));
        self.state.jobs().filter_map(|row| self.state.hold(row.id)).map(|hold| hold.fees.units()).sum()
    }

    fn offer(&mut self, machine: usize, price: u128) {
        let offer = v1::MakeOffer {
            machine: self.id(machine).0.to_vec(),
            price_per_hour: price.to_string(),
            duration_min_s: 1,
            duration_max_s: RENT_S,
            expires_ms: self.now_ms + 1_000 * (RENT_S + 3_600),
            ..Default::default()
        };
        self.say(signer("owner", machine as u64).public_key(), Kind::MakeOffer(offer));
    }

    fn buy(&mut self, command: Kind) {
        let draw = Kind::FaucetDraw(v1::FaucetDraw { amount: (REWARD << 30).to_string() });
        for command in [Kind::CreateAccount(v1::CreateAccount::default()), draw, command] {
            self.say(signer("buyer", 0).public_key(), command);
        }
    }

    fn invent_until(&mut self, holds: impl Fn(&State) -> bool) {
        let mut journals: Vec<Secrets> = self.machines.iter().map(|_| Secrets::default()).collect();
        for _ in 0..BEATS_MAX {
            if holds(&self.state) {
                return;
            }
            self.beat(true);
            for (machine, journal) in journals.iter_mut().enumerate() {
                let key = self.machines[machine].public_key();
                for owed in self.state.owed(self.id(machine)) {
                    let owed =
                        convert::assignment(wire_assignment(owed, self.now_ms)).expect("workers read every assignment");
                    let opened = journal.open(&key, Habits::default(), &owed);
                    for report in journal.compute(&key, Habits::default(), &owed).into_iter().chain(opened) {
                        let commands = v1::Batch::decode(report.payload.as_slice()).unwrap_or_default().commands;
                        commands
                            .into_iter()
                            .filter_map(|command| command.kind)
                            .for_each(|command| self.say(key, command));
                    }
                }
            }
            self.judge(|_| Vec::new());
        }
        panic!("what was ordered has not come about in {BEATS_MAX} beats");
    }
}
