//! Generates the commands around verified jobs. Customers submit and cancel the jobs, sellers publish
//! listings that are sold by use, and owners keep their machines on offer or end rentals early.

use super::{SimulatedUsers, admins::propose, pools};
use crate::sim::{
    bootstrap,
    client::Request,
    verified::{Cheat, Customer, JobKind, JobScript, LISTINGS, Listing, NOISE_E15, POOL_MACHINES},
};
use matrixai_proto::{
    catalog::listing_id,
    v1::{self, admin_action::Kind as Action, command::Kind},
};
use matrixai_state::{
    State,
    arrays::{ArrayRow, ProverStanding},
    ids::{Key, ListingId},
    money::MAI,
};

/// The number of verified jobs that customers keep open at the same time.
const OPEN_JOBS_MAX: usize = 3;
/// The age at which a customer cancels a job that has no machine, in ms.
const PATIENCE_MS: u64 = 8_000;
/// The duration of most rentals, in seconds. It exceeds that of a simulation, so that a stalled job
/// keeps its machines and is not cancelled for lack of them.
const RENTAL_S: u64 = 900;

impl SimulatedUsers {
    /// Returns the requests that open the accounts of customers and sellers, and require deposits.
    pub fn open_customers(&self, now_ms: u64) -> Vec<Request> {
        let sellers = LISTINGS.iter().map(|listing| bootstrap::key(listing.kind, 0));
        let open = |key| {
            let draw = Kind::FaucetDraw(v1::FaucetDraw { amount: (900 * MAI).to_string() });
            (key, vec![Kind::CreateAccount(v1::CreateAccount::default()), draw])
        };
        let stake = propose(Action::SetStake(v1::SetStake { amount: MAI.to_string() }), now_ms);
        let accounts = Customer::ALL.map(Customer::key).into_iter().chain(sellers).map(open);
        accounts
            .chain([(bootstrap::key("admin", 0), vec![stake])])
            .map(|(key, commands)| Request { patient: true, ..Self::plain(key, commands, now_ms) })
            .collect()
    }

    /// Generates the next requests around verified jobs. During the recovery phase, customers only
    /// cancel jobs that have no machine.
    pub fn customer_requests(&mut self, state: &State, is_recovering: bool) -> Vec<Request> {
        let verified = state.newest_job_ids().filter(|job| state.verification(*job).is_some());
        let open: Vec<&ArrayRow> = verified
            .filter_map(|job| state.array(job))
            .filter(|row| row.closed.is_none())
            .collect();
        let starved = open.iter().filter(|row| self.is_starved(state, row));
        let mut commands: Vec<(Key, Kind)> = starved.filter_map(|row| self.cancel(row)).collect();
        if !is_recovering {
            commands.extend(LISTINGS.iter().find_map(|listing| self.publish(state, listing)));
            commands.push(self.supply(state));
            commands.extend(open.iter().filter_map(|row| self.disturb(state, row)));
            commands.extend(self.change_surroundings(state));
            let free = self.free_machines(state);
            // Ledger time stands still without a leader, so jobs do not pile up during an outage.
            let is_due = open.len() < OPEN_JOBS_MAX && state.now_ms() > self.submitted_ms + 1_000;
            if is_due && (free.len() >= 3 || !free.is_empty() && self.rng.one_in(20)) {
                self.submitted_ms = state.now_ms();
                commands.push(self.submit_verified(state.now_ms(), &free));
            }
        }
        let request = |(key, command)| Self::plain(key, vec![command], state.now_ms());
        commands.into_iter().map(request).collect()
    }

    /// Returns the numbers of the machines that a new job is likely to rent.
    pub(super) fn free_machines(&self, state: &State) -> Vec<u64> {
        let is_free = |number: &u64| {
            let id = self.machine(*number);
            state.machine(id).is_some_and(|row| row.serves() && row.is_free())
                && state.offers().any(|offer| offer.machine == id)
        };
        (0..self.machines).filter(is_free).collect()
    }

    /// Returns whether a job has unfinished tasks, and no rented machine that is sure to suit them.
    fn is_starved(&self, state: &State, row: &ArrayRow) -> bool {
        let listings = JobScript::of(state, row.id).map(JobScript::listings).unwrap_or_default();
        let is_usable = |number: u64| {
            let id = self.machine(number);
            let machine = state.machine(id).filter(|machine| machine.serves());
            let rental = machine.and_then(|machine| state.agreement(machine.agreement?));
            rental.is_some_and(|rental| rental.order.0 == row.id.0)
                && listings.iter().all(|of| of.names(number) || state.pool_of(id).is_some())
                && !state.provers(row.id).any(|of| of == (id, ProverStanding::Rejected))
                && !state.array_members(row.id).any(|(of, member)| of == id && member.failures > 0)
        };
        row.done < row.spec.tasks
            && state.now_ms() > row.submitted_ms + PATIENCE_MS
            && !(0..self.machines).any(is_usable)
    }

    fn cancel(&self, row: &ArrayRow) -> Option<(Key, Kind)> {
        let mut keys = Customer::ALL.map(Customer::key).into_iter();
        let key = keys.find(|key| self.account(key) == row.owner)?;
        Some((key, Kind::CancelJob(v1::CancelJob { job: row.id.0.into() })))
    }

    pub(super) fn listing_id(&self, listing: &Listing) -> [u8; 20] {
        listing_id(&self.account(&bootstrap::key(listing.kind, 0)).0, listing.kind)
    }

    /// Publishes a listing, unless it exists already.
    pub(super) fn publish(&self, state: &State, listing: &Listing) -> Option<(Key, Kind)> {
        if state.catalog_entry(ListingId(self.listing_id(listing))).is_some() {
            return None;
        }
        let named = (0..self.machines).filter(|number| listing.names(*number));
        let named: Vec<_> = named.map(|number| format!("\"{}\"", self.machine(number))).collect();
        let application = (listing.kind == "data").then(|| self.listing_id(&LISTINGS[0]).into());
        let command = Kind::PublishListing(Box::new(v1::PublishListing {
            name: listing.kind.to_owned(),
            kind: listing.kind.to_owned(),
            by_use: true,
            licence: "Proprietary".to_owned(),
            price: listing.price.to_string(),
            manifest: vec![1; 32],
            vault: vec![1; 16],
            hosts: format!("pool == \"{}\" || machine in [{}]", pools::NAME, named.join(", ")),
            applications: application.into_iter().collect(),
            ..Default::default()
        }));
        Some((bootstrap::key(listing.kind, 0), command))
    }

    /// Puts a random machine on the market, through the pool if it may join.
    pub(super) fn supply(&mut self, state: &State) -> (Key, Kind) {
        let number = self.rng.below(self.machines);
        let command = if number < POOL_MACHINES {
            Kind::JoinPool(v1::JoinPool {
                name: pools::NAME.to_owned(),
                machine: self.machine(number).0.into(),
                price_min: "1".to_owned(),
                fee_max_bp: 5_000,
            })
        } else {
            let price = u128::from(self.rng.between(2, 6)) * MAI / 2;
            self.offer(number, price, state.now_ms())
        };
        (bootstrap::key("owner", number), command)
    }

    /// Occasionally cancels a job, most often during a dispute, or ends a rental during a lease.
    fn disturb(&mut self, state: &State, row: &ArrayRow) -> Option<(Key, Kind)> {
        let is_disputed = state.comparisons().any(|of| of.job == row.id && of.dissent.is_some())
            || state.disputes_in(row.id).any(|of| of.verdict.is_none());
        if self.rng.one_in(if is_disputed { 16 } else { 200 }) {
            return self.cancel(row);
        }
        let (_, lease) = state.array_leases(row.id).last().filter(|_| self.rng.one_in(25))?;
        let machine = state.machine(lease.machine)?;
        let mut owners = (0..self.machines).map(|number| bootstrap::key("owner", number));
        let owner = owners.find(|key| self.account(key) == machine.owner)?;
        Some((
            owner,
            Kind::EndAgreement(v1::EndAgreement { agreement: machine.agreement?.0.into() }),
        ))
    }

    /// Occasionally changes a loan, places a standalone order or withdraws a listing.
    fn change_surroundings(&mut self, state: &State) -> Vec<(Key, Kind)> {
        match self.rng.below(1_000) {
            0..20 => {
                let owner = bootstrap::key("owner", self.rng.below(self.machines));
                let borrower = Customer::Borrowing.key();
                let (to, of) = (self.account(&borrower).0.into(), self.account(&owner).0.into());
                let lend = v1::LendMachines { to, weight: 1, ..Default::default() };
                let borrow = v1::BorrowMachines { of, ends: self.rng.one_in(4) };
                vec![(owner, Kind::LendMachines(lend)), (borrower, Kind::BorrowMachines(borrow))]
            }
            20..30 => {
                let order = self.rental_order(1, 30, state.now_ms());
                vec![(Customer::Ordering.key(), Kind::PlaceOrder(order))]
            }
            30 => {
                let name = self.rng.pick(&LISTINGS).kind.to_owned();
                vec![(
                    bootstrap::key(&name, 0),
                    Kind::WithdrawListing(v1::WithdrawListing { name }),
                )]
            }
            _ => Vec::new(),
        }
    }

    fn submit_verified(&mut self, now_ms: u64, free: &[u64]) -> (Key, Kind) {
        let script = self.script(free);
        let (tasks, share_e6) = (self.rng.between(1, 32), *self.rng.pick(&[50_000, 1_000_000]));
        let (tolerance_e15, checks_unrented) = match script.kind {
            JobKind::Program => (0, true),
            JobKind::NoisyProgram => (self.rng.between(0, NOISE_E15 + 1), true),
            JobKind::Wasm => (0, self.rng.one_in(3)),
            JobKind::Inference | JobKind::Serving => (0, false),
        };
        let is_inference = script.kind == JobKind::Inference;
        let listings: Vec<_> =
            script.listings().iter().map(|of| self.listing_id(of).into()).collect();
        // The lower limits are below the number of tokens that the hosts report.
        let tokens_max = if is_inference { tasks * self.rng.between(40, 120) } else { 0 };
        let machines = *self.rng.pick(&[1, 2, 3, 3, 4, 4, 4, 5]);
        let duration_s = if self.rng.one_in(6) { self.rng.between(4, 20) } else { RENTAL_S };
        let job = v1::SubmitArray {
            no_copies: !is_inference || self.rng.one_in(2),
            rent: Some(self.rental_order(machines, duration_s, now_ms)),
            away_s: *self.rng.pick(&[Some(0), Some(5), None]),
            grace_s: *self.rng.pick(&[0, 2]),
            reruns: (!is_inference).then_some(v1::RerunTerms {
                share_e6,
                tolerance_e15,
                checks_unrented,
            }),
            verification: is_inference.then_some(v1::VerificationTerms {
                share_e6,
                at_once: 4,
                verifier_wait_s: 10,
            }),
            listings: (!listings.is_empty()).then_some(v1::ListingUse { listings, tokens_max }),
            ..script.job(tasks)
        };
        (self.rng.pick(&Customer::ALL).key(), Kind::SubmitArray(Box::new(job)))
    }

    fn script(&mut self, free: &[u64]) -> JobScript {
        let cheaters = match self.rng.below(10) {
            0 => 0,
            1..4 if free.iter().any(|number| *number < POOL_MACHINES) => (1 << POOL_MACHINES) - 1,
            4 => 1 << self.rng.pick(free) | 1 << self.rng.pick(free),
            _ => 1 << self.rng.pick(free),
        };
        let (kind, cheat) = (*self.rng.pick(&JobKind::REPORTED), *self.rng.pick(&Cheat::ALL));
        let cheat = match (kind, cheat) {
            (JobKind::Wasm, _) if self.rng.one_in(4) => Cheat::InflatedFuel,
            // Only the virtual machine counts fuel.
            (_, Cheat::InflatedFuel) if kind != JobKind::Wasm => Cheat::AllResults,
            _ => cheat,
        };
        JobScript { kind, cheat, cheaters, is_listed: self.rng.one_in(2) }
    }

    pub(super) fn rental_order(
        &mut self,
        machines: u32,
        duration_s: u64,
        now_ms: u64,
    ) -> v1::PlaceOrder {
        v1::PlaceOrder {
            machines,
            least: 1,
            price_limit: (4 * MAI).to_string(),
            total_limit: (12 * MAI).to_string(),
            duration_s,
            expires_ms: now_ms + 60_000,
            start_deadline_s: 10,
            away_s: self.rng.below(3) * 5,
            interruptible: self.rng.one_in(2),
            ..Default::default()
        }
    }
}
