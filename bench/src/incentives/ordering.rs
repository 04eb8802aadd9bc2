//! Simulates work that a party orders but never computes: quorum work units, a rental and a
//! training job. All machines agree on fabricated hashes and no check detects them, which is the
//! best case for a cheater.

use super::network::{Network, REWARD, signer};
use crate::sim::{behaviour::Misbehaviour, people::spec, worker::report::Secrets};
use matrixai_coordinator::wire_assignment;
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::drilling::Kernel;
use matrixai_state::{State, jobs::JobState};
use matrixai_worker::convert;
use std::ops::Range;

/// The longest rental that is ordered, in seconds (four weeks).
const RENT_S: u64 = 28 * 86_400;
/// The maximum number of randomness beacon rounds for which the simulation waits for the work that
/// it ordered.
const BEATS_MAX: u32 = 1_000;

impl Network {
    /// Publishes benchmark work units that several machines repeat, until these machines have a
    /// measured speed and the corresponding computing power.
    pub(super) fn drill_in_quorums(&mut self, machines: Range<usize>) {
        let (params, units) =
            (vec![1_024, 1_024, 1_024, 16, 0, 0, 0, 0], 5 * self.machines.len() as u32);
        let campaign = v1::PublishCampaign {
            kernel: "fgemm".into(),
            params,
            units,
            redundancy: 3,
            ..Default::default()
        };
        self.submit(signer("admin", 0).public_key(), Kind::PublishCampaign(campaign));
        let ids: Vec<_> = machines.map(|machine| self.id(machine)).collect();
        let speed =
            |state: &State, id| Some(!state.power(id)?.speeds.get(&Kernel::Fgemm)?.provisional());
        self.fabricate_until(|state| ids.iter().all(|id| speed(state, *id) == Some(true)));
    }

    /// Rents a machine for four weeks to a second account of its owner.
    pub(super) fn rent(&mut self, machine: usize) {
        self.offer(machine, 1);
        let (price_limit, total_limit, expires_ms) =
            ("1".to_owned(), REWARD.to_string(), self.now_ms + 60_000);
        let order = v1::PlaceOrder {
            machines: 1,
            price_limit,
            total_limit,
            duration_s: RENT_S,
            expires_ms,
            ..Default::default()
        };
        self.buy(Kind::PlaceOrder(order));
        self.fabricate_until(|state| state.agreements().any(|row| row.started_ms.is_some()));
    }

    /// Orders a training job on a machine from a second account of its owner, and returns the fee.
    /// The hourly price and the fee are in minor units.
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
        let order = v1::OrderTerms {
            machines: 1,
            price_limit,
            total_limit,
            duration_s: 3_600,
            ..Default::default()
        };
        self.buy(Kind::SubmitTraining(v1::SubmitTraining {
            name: "own".to_owned(),
            spec: Some(spec),
            order: Some(order),
            ..Default::default()
        }));
        // The dishonest party's other machines verify its training job at a negligible price.
        self.fabricate_until(|state| state.jobs().any(|row| !row.members.is_empty()));
        (machine + 1..self.machines.len()).for_each(|other| self.offer(other, 1));
        self.fabricate_until(|state| state.jobs().any(|row| row.state == JobState::Settled));
        self.state
            .jobs()
            .filter_map(|row| self.state.hold(row.id))
            .map(|hold| hold.fees.units())
            .sum()
    }

    pub(super) fn offer(&mut self, machine: usize, price: u128) {
        let offer = v1::MakeOffer {
            machine: self.id(machine).0.to_vec(),
            price_per_hour: price.to_string(),
            duration_min_s: 1,
            duration_max_s: RENT_S,
            expires_ms: self.now_ms + 1_000 * (RENT_S + 3_600),
            ..Default::default()
        };
        self.submit(signer("owner", machine as u64).public_key(), Kind::MakeOffer(offer));
    }

    fn buy(&mut self, command: Kind) {
        self.fund_buyer();
        self.submit(signer("buyer", 0).public_key(), command);
    }

    /// Opens the buyer's account, and draws its funds from the faucet.
    pub(super) fn fund_buyer(&mut self) {
        let draw = Kind::FaucetDraw(v1::FaucetDraw { amount: (REWARD << 30).to_string() });
        for command in [Kind::CreateAccount(v1::CreateAccount::default()), draw] {
            self.submit(signer("buyer", 0).public_key(), command);
        }
    }

    /// Answers all assignments with fabricated hashes until a condition holds.
    pub(super) fn fabricate_until(&mut self, holds: impl Fn(&State) -> bool) {
        let mut journals: Vec<Secrets> = self.machines.iter().map(|_| Secrets::default()).collect();
        for _ in 0..BEATS_MAX {
            if holds(&self.state) {
                return;
            }
            self.beat(true);
            for (machine, journal) in journals.iter_mut().enumerate() {
                let key = self.machines[machine].public_key();
                for owed in self.state.assignments(self.id(machine)) {
                    let owed = convert::assignment(wire_assignment(owed, self.now_ms))
                        .expect("workers read every assignment");
                    let opened = journal.open(&key, Misbehaviour::none(), &owed.task);
                    let computed = journal.compute(&key, Misbehaviour::none(), &owed.task);
                    for report in computed.into_iter().map(|(_, report)| report).chain(opened) {
                        self.submit(key, report);
                    }
                }
            }
            self.report_findings(|_| Vec::new());
        }
        panic!("the ordered work did not complete within {BEATS_MAX} beacon rounds");
    }
}
