//! The simulated users, who generate both valid and invalid requests. Tellers transfer money
//! between checked accounts, owners offer machines, buyers order training jobs and rentals, an
//! administrator publishes drilling campaigns, and wanderers rotate their keys. Unknown accounts,
//! machines and coordinators also send random commands. The weights make most commands succeed
//! while every kind of refusal still occurs in a campaign.

mod admins;
mod catalog;
mod customers;
mod fuzz;
mod keys;
mod models;
mod pools;
mod records;
mod renting;
mod storage;

pub use admins::ADMINS;

use super::{
    bootstrap,
    client::{Request, WatchedTransfer},
    rng::Rng,
};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_state::{
    State,
    accounts::AccountRole,
    ids::{AccountId, CommandId, Hash, JobId, Key, MachineId},
    jobs::JobState,
    money::MAI,
};
use std::collections::BTreeMap;

/// The number of tellers, which are accounts that only clients' transfers affect.
pub const TELLERS: u64 = 6;
/// The number of accounts that order training jobs.
pub const BUYERS: u64 = 3;
/// The initial balance of a teller (a simulated user who transfers money), in minor units.
pub const TELLER_START: u128 = 100 * MAI;
/// The number of low bits used to tag transfer amounts. Each transfer sets the next of these bits,
/// so a balance reveals which in-flight transfers it includes, which keeps the linearizability
/// search tractable.
const TAG_BITS: u64 = 24;
/// The time for which a signed envelope remains valid, in milliseconds of ledger time.
const LIFE_MS: u64 = 60_000;
/// The maximum number of machines without verified jobs. Each machine has its own owner.
pub const MACHINES_MAX: u64 = 8;

/// The generator of the simulated users' requests.
#[derive(Debug)]
pub struct SimulatedUsers {
    rng: Rng,
    cluster_id: Hash,
    machines: u64,
    /// The IDs of the machines and of one that does not exist. Deriving a machine's key is slow.
    machine_ids: Vec<MachineId>,
    sequence: u64,
    /// Whether the simulation has customers, who submit verified jobs.
    has_customers: bool,
    /// The ledger time at which a customer last submitted a job, in ms.
    submitted_ms: u64,
    /// The public keys of the coordinators that were proposed as new members, with the numbers of
    /// their key seeds.
    newcomers: BTreeMap<Key, u64>,
}

impl SimulatedUsers {
    /// Creates the users for a cluster with the given number of machines.
    pub fn new(rng: Rng, cluster_id: Hash, machines: u64) -> Self {
        Self {
            rng,
            cluster_id,
            machines,
            machine_ids: (0..=machines)
                .map(|number| MachineId::of_key(&cluster_id, &bootstrap::key("machine", number)))
                .collect(),
            sequence: 0,
            has_customers: false,
            submitted_ms: 0,
            newcomers: BTreeMap::new(),
        }
    }

    /// Makes other users rent machines only rarely, so that verified jobs find enough of them.
    pub fn leave_machines_to_customers(&mut self) {
        self.has_customers = true;
    }

    /// Returns the account ID for a key.
    pub fn account(&self, key: &Key) -> AccountId {
        AccountId::of_key(&self.cluster_id, key)
    }

    /// Returns the ID of the machine with this number.
    pub fn machine(&self, number: u64) -> MachineId {
        self.machine_ids[number as usize]
    }

    /// Builds a well-formed request.
    fn plain(key: Key, commands: Vec<Kind>, now_ms: u64) -> Request {
        Request {
            key,
            commands,
            transfer: None,
            expires_ms: now_ms + LIFE_MS,
            wrong_cluster: false,
            reuses: None,
            garbage: false,
            patient: false,
        }
    }

    /// Returns the requests that open and fund the accounts and enrol the machines. These requests
    /// are retried until they are answered, and the network then measures the machines by itself.
    pub fn initial_requests(&self, now_ms: u64) -> Vec<Request> {
        let create = || Kind::CreateAccount(v1::CreateAccount::default());
        let draw = |amount: u128| Kind::FaucetDraw(v1::FaucetDraw { amount: amount.to_string() });
        let begin = |key, commands| Request {
            patient: true,
            expires_ms: now_ms + 10 * LIFE_MS,
            ..Self::plain(key, commands, now_ms)
        };
        let tellers = (0..TELLERS)
            .map(|at| begin(bootstrap::key("teller", at), vec![create(), draw(TELLER_START)]));
        let buyers = (0..BUYERS)
            .map(|at| begin(bootstrap::key("buyer", at), vec![create(), draw(900 * MAI)]));
        let owners = (0..self.machines)
            .map(|at| begin(bootstrap::key("owner", at), vec![create(), self.enrol(at, 1)]));
        let wanderers = Self::wanderers(now_ms).into_iter();
        let wanderers = wanderers.map(|request| Request {
            patient: true,
            expires_ms: now_ms + 10 * LIFE_MS,
            ..request
        });
        tellers.chain(buyers).chain(owners).chain(wanderers).collect()
    }

    /// Returns the requests that offer all machines, to be sent once they are enrolled.
    pub fn offers(&self, now_ms: u64) -> Vec<Request> {
        (0..self.machines)
            .map(|at| {
                Self::plain(bootstrap::key("owner", at), vec![self.offer(at, MAI, now_ms)], now_ms)
            })
            .collect()
    }

    fn enrol(&self, number: u64, cores: u32) -> Kind {
        Kind::EnrolMachine(v1::EnrolMachine {
            machine_key: bootstrap::key("machine", number).to_vec(),
            possession: vec![0; 64],
            inventory: Some(v1::Inventory {
                cores,
                ram_bytes: 8 << 30,
                isa: vec!["fma".to_owned()],
                ..v1::Inventory::default()
            }),
        })
    }

    fn campaign(&self, units: u32, redundancy: u32, interval_ms: u64) -> Kind {
        Kind::PublishCampaign(v1::PublishCampaign {
            kernel: "fgemm".into(),
            params: vec![64, 64, 64, 1_024, 0, 0, 0, 0],
            units,
            redundancy,
            interval_ms,
            adaptive: false,
            reward: String::new(),
            program: Vec::new(),
        })
    }

    fn offer(&self, machine: u64, price: u128, now_ms: u64) -> Kind {
        // A third of the machines are offered for interruptible rentals, which a higher price can
        // preempt.
        let interruptible = machine % 3 == 1;
        Kind::MakeOffer(v1::MakeOffer {
            machine: self.machine(machine).0.to_vec(),
            price_per_hour: price.to_string(),
            duration_min_s: 1,
            duration_max_s: 86_400,
            expires_ms: now_ms + 3_600_000,
            disk_gib: 0,
            reserve_price: if interruptible { (price * 2).to_string() } else { String::new() },
            grace_min: if interruptible { 1 } else { 0 },
            buyers: if machine % 4 == 3 { "age >= 5s".to_owned() } else { String::new() },
            by_second: machine % 3 != 2,
        })
    }

    /// Generates the next random request, based on the current state.
    pub fn next_request(&mut self, state: &State, newest: u64) -> Request {
        let now_ms = state.now_ms();
        self.sequence += 1;
        match self.rng.below(100) {
            0..40 => self.transfer(now_ms),
            40..46 => self.two_phase(state),
            46..61 if self.has_customers && !self.rng.one_in(24) => self.transfer(now_ms),
            46..50 => self.market(state),
            50..53 => self.renting(state),
            53..60 => self.training(state),
            60..61 => {
                let units = self.rng.between(1, 6) as u32;
                Self::plain(
                    bootstrap::key("admin", 0),
                    vec![self.campaign(units, 2 + units % 2, 0)],
                    now_ms,
                )
            }
            61..64 => {
                let key = bootstrap::key("buyer", self.rng.below(BUYERS));
                let amount = self.amount();
                let burns = self.rng.one_in(5);
                let command = match burns {
                    true if now_ms.is_multiple_of(2) => {
                        Kind::FundBudget(v1::FundBudget { budget: "subsidy".to_owned(), amount })
                    }
                    true => Kind::BurnFunds(v1::BurnFunds { amount }),
                    false => Kind::FaucetDraw(v1::FaucetDraw { amount }),
                };
                Self::plain(key, vec![command], now_ms)
            }
            64..69 => self.administer(state),
            69..72 => self.wandering(state),
            72 => self.pooling(state),
            73 => self.trading_listings(state),
            74 => self.managing_storage(state),
            _ => self.random_request(state, newest),
        }
    }

    /// Generates a request that the cluster must answer after it has recovered.
    pub fn canary(&mut self, now_ms: u64) -> Request {
        self.sequence += 1;
        Request { patient: true, ..self.transfer(now_ms) }
    }

    fn transfer(&mut self, now_ms: u64) -> Request {
        let (from, to) = (self.rng.below(TELLERS), self.rng.below(TELLERS - 1));
        let to = if to >= from { to + 1 } else { to };
        let (from_key, to_key) = (bootstrap::key("teller", from), bootstrap::key("teller", to));
        let high = match self.rng.below(8) {
            // This amount exceeds the combined money of all accounts that make transfers (the
            // tellers).
            0 => (2 * u128::from(TELLERS) * TELLER_START) >> TAG_BITS,
            // This amount is close to the whole balance of a sending account (a teller).
            1 => (TELLER_START >> TAG_BITS) + u128::from(self.rng.below(1 << 6)),
            _ => u128::from(self.rng.below(1 << 10)),
        };
        let amount = high << TAG_BITS | 1 << (self.sequence % TAG_BITS);
        let to = self.account(&to_key);
        let memo = format!("t{}", self.sequence);
        let transfer = v1::Transfer {
            to: to.0.to_vec(),
            amount: amount.to_string(),
            memo,
            ..Default::default()
        };
        let moves = Some(WatchedTransfer { from: self.account(&from_key), to, amount });
        Request { transfer: moves, ..Self::plain(from_key, vec![Kind::Transfer(transfer)], now_ms) }
    }

    fn market(&mut self, state: &State) -> Request {
        let now_ms = state.now_ms();
        let number = self.rng.below(self.machines);
        let owner = bootstrap::key("owner", number);
        let own = self.machine(number);
        let offer = state.offers().rfind(|row| row.machine == own);
        let command = match (self.rng.below(8), offer) {
            (0, Some(offer)) => {
                Kind::WithdrawOffer(v1::WithdrawOffer { offer: offer.id.0.to_vec() })
            }
            (1, _) if self.rng.one_in(12) => {
                Kind::RevokeMachine(v1::RevokeMachine { machine: own.0.to_vec() })
            }
            (3, _) => self.array(state, self.account(&owner)),
            (4, _) if self.rng.one_in(4) => {
                // Resume machines more often than pausing them.
                Kind::RestMachine(v1::RestMachine {
                    machine: own.0.to_vec(),
                    rests: self.rng.one_in(3),
                })
            }
            (4, _) => return self.measurement(state, own),
            (2, _) => Kind::MachineLost(v1::MachineLost { machine: own.0.to_vec(), silent_ms: 0 }),
            _ => {
                let price = u128::from(self.rng.between(1, 4)) * MAI;
                self.offer(number, price, now_ms)
            }
        };
        let signer = match &command {
            Kind::MachineLost(_) => bootstrap::node_key(1 + self.rng.below(3)),
            _ => owner,
        };
        Self::plain(signer, vec![command], now_ms)
    }

    /// Generates a coordinator's measurement of a machine's bandwidth, or an auditor's attestation
    /// of its hardware.
    fn measurement(&mut self, state: &State, machine: MachineId) -> Request {
        let (now_ms, machine) = (state.now_ms(), machine.0.to_vec());
        let amount = 1 << self.rng.below(40);
        if self.rng.one_in(2) {
            let measured = v1::MeasureNetwork { machine, bytes_per_s: amount };
            return Self::plain(
                bootstrap::node_key(1 + self.rng.below(3)),
                vec![Kind::MeasureNetwork(measured)],
                now_ms,
            );
        }
        let buyers = (0..BUYERS).map(|at| bootstrap::key("buyer", at));
        let mut keys = buyers.chain((0..self.machines).map(|at| bootstrap::key("owner", at)));
        let audits = |key: &Key| {
            state.account(self.account(key)).is_some_and(|row| row.role == AccountRole::Auditor)
        };
        let auditor = keys.find(audits).unwrap_or_else(|| bootstrap::key("buyer", 0));
        let quality = (*self.rng.pick(&["cores", "ram", "disk", "network", "gold"])).to_owned();
        let value = if self.rng.one_in(4) { 0 } else { amount };
        Self::plain(
            auditor,
            vec![Kind::AttestMachine(v1::AttestMachine { machine, quality, value })],
            now_ms,
        )
    }

    /// Generates an array job command for the signer's own machines or for machines that owners
    /// lend to each other.
    fn array(&mut self, state: &State, signer: AccountId) -> Kind {
        if self.rng.one_in(8) {
            let number = self.rng.below(self.machines);
            let other = self.account(&bootstrap::key("owner", number)).0.to_vec();
            let (weight, cores_max) = (self.rng.below(3) as u32, 4 * self.rng.below(3) as u32);
            let hours_max = self.rng.below(2) as u32;
            if self.rng.one_in(2) {
                return Kind::LendMachines(v1::LendMachines {
                    to_all: false,
                    to: other,
                    weight,
                    cores_max,
                    hours_max,
                });
            }
            // The job usually borrows machines from an owner who really lends them to the signer.
            let owners =
                (0..self.machines).map(|number| self.account(&bootstrap::key("owner", number)));
            let lends = |owner: &AccountId| {
                state.loans_of(*owner).any(|(to, row)| to == signer && row.weight > 0)
            };
            let lender = owners.into_iter().filter(|owner| *owner != signer).find(lends);
            let of = lender.filter(|_| !self.rng.one_in(8)).map_or(other, |owner| owner.0.to_vec());
            return Kind::BorrowMachines(v1::BorrowMachines { of, ends: self.rng.one_in(4) });
        }
        let own = |id: &JobId| state.array(*id).is_some_and(|row| row.owner == signer);
        let newest = state.newest_job_ids().take(64).find(own);
        if let Some(job) = newest.filter(|_| self.rng.one_in(4)) {
            return Kind::HoldJob(v1::HoldJob { job: job.0.to_vec(), held: self.rng.one_in(2) });
        }
        if let Some(job) = newest.filter(|_| self.rng.one_in(6)) {
            let (tasks, last) = (self.rng.below(5) as u32, self.rng.one_in(4));
            return Kind::AppendTasks(v1::AppendTasks {
                job: job.0.to_vec(),
                tasks,
                last,
                ..v1::AppendTasks::default()
            });
        }
        if let Some(job) = newest.filter(|_| self.rng.one_in(6)) {
            let reader = bootstrap::key("buyer", self.rng.below(BUYERS));
            let account = self.account(&reader).0.to_vec();
            return Kind::ShareJob(v1::ShareJob {
                job: job.0.to_vec(),
                account,
                ends: self.rng.one_in(4),
            });
        }
        let after =
            newest.filter(|_| self.rng.one_in(4)).map(|job| job.0.to_vec()).into_iter().collect();
        let argv = if self.rng.one_in(3) { Vec::new() } else { vec!["true".to_owned()] };
        // The simulator creates no bundles, so only jobs without a command line can be private.
        let custody =
            argv.is_empty().then(|| v1::Custody { vault: self.vault(), ..v1::Custody::default() });
        let custody = custody.filter(|custody| !custody.vault.is_empty());
        // A checkpointed job is refused if it has too many tasks or no program.
        let checkpoint = if self.rng.one_in(4) { "kept".to_owned() } else { String::new() };
        let checkpoints_of =
            newest.filter(|_| self.rng.one_in(4)).map(|job| job.0.to_vec()).unwrap_or_default();
        // A per-task dependency gets the same number of tasks, but either job may still be open or
        // a gang.
        let each_of = newest.filter(|_| self.rng.one_in(6)).and_then(|job| state.array(job));
        let per_machine = u32::from(self.rng.one_in(4));
        Kind::SubmitArray(Box::new(v1::SubmitArray {
            name: "array".to_owned(),
            tasks: each_of.map_or(1 << self.rng.below(19), |row| row.spec.tasks),
            each_of: each_of.map(|row| row.id.0.to_vec()).unwrap_or_default(),
            checkpoints_of: if checkpoint.is_empty() { Vec::new() } else { checkpoints_of },
            program: Some(v1::Program { argv, checkpoint, ..v1::Program::default() }),
            cores: self.rng.between(1, 5) as u32,
            time_limit_s: self.rng.between(0, 2) as u32,
            priority: self.rng.between(0, 3) as u32,
            every: if self.rng.one_in(12) { "* * * * *".to_owned() } else { String::new() },
            open: self.rng.one_in(6),
            urgent: self.rng.one_in(4),
            grace_s: self.rng.below(4) as u32,
            others: if self.rng.one_in(4) {
                vec![v1::Form { cores: 2, ..v1::Form::default() }]
            } else {
                Vec::new()
            },
            per_machine,
            max_running: per_machine * self.rng.below(3) as u32,
            within_s: if self.rng.one_in(8) { 20 } else { 0 },
            crashes_max: self.rng.below(3) as u32,
            gang: self.rng.one_in(6),
            away_s: *self.rng.pick(&[Some(0), Some(5), Some(20), None]),
            no_copies: self.rng.one_in(3),
            retries: self.rng.below(2) as u32,
            after,
            custody,
            ..v1::SubmitArray::default()
        }))
    }

    fn training(&mut self, state: &State) -> Request {
        let now_ms = state.now_ms();
        let buyer = bootstrap::key("buyer", self.rng.below(BUYERS));
        let owner = self.account(&buyer);
        let mut open = state.jobs().filter(|row| row.owner == owner && !closed(row.state));
        let command = match (open.next(), self.rng.below(6)) {
            (Some(job), 0) => Kind::CancelJob(v1::CancelJob { job: job.id.0.to_vec() }),
            (Some(job), 1) if self.rng.one_in(2) => Kind::CancelJob(v1::CancelJob {
                job: state.jobs().next_back().map_or(job.id, |row| row.id).0.to_vec(),
            }),
            (None, _) | (Some(_), 2) => {
                let (machines, workers) =
                    (self.rng.between(1, 3) as u32, self.rng.between(2, 6) as u32);
                let (rounds, checks) =
                    (self.rng.between(1, 3) as u32, self.rng.between(1, 4) as u32);
                self.submit(machines, spec(workers, rounds, checks))
            }
            (Some(_), _) => Kind::FaucetDraw(v1::FaucetDraw { amount: self.amount() }),
        };
        Self::plain(buyer, vec![command], now_ms)
    }

    fn submit(&mut self, machines: u32, spec: v1::TrainingSpec) -> Kind {
        let order = v1::OrderTerms {
            machines,
            price_limit: (u128::from(self.rng.between(1, 20)) * MAI).to_string(),
            total_limit: (60 * MAI).to_string(),
            duration_s: self.rng.between(20, 200),
            start_deadline_s: self.rng.between(0, 40),
            query: Default::default(),
        };
        let vault = self.vault();
        Kind::SubmitTraining(v1::SubmitTraining {
            in_house: false,
            trust: None,
            name: "digits".into(),
            verifier_query: String::new(),
            spec: Some(spec),
            order: Some(order),
            vault,
        })
    }

    /// Samples one of a few vault IDs, so that jobs share vaults, or no vault.
    fn vault(&mut self) -> Vec<u8> {
        let number = self.rng.below(4) as u8;
        if number == 0 { Vec::new() } else { vec![number; 16] }
    }

    fn amount(&mut self) -> String {
        let amounts = [
            "0",
            "1",
            "999999999",
            "1000000000",
            "30000000000",
            "1000000000000000000000000000",
            "-1",
        ];
        (*self.rng.pick(&amounts)).to_owned()
    }

    fn command_id(&mut self, newest: u64) -> CommandId {
        let mut id = [0; 16];
        id[..8].copy_from_slice(&self.rng.between(1, newest.max(1)).to_le_bytes());
        id
    }
}

fn closed(state: JobState) -> bool {
    matches!(
        state,
        JobState::Settled
            | JobState::Cancelled
            | JobState::Expired
            | JobState::Failed
            | JobState::Rejected
    )
}

/// Returns a small training job with 29,097,984 operations per task.
pub(crate) fn spec(virtual_workers: u32, rounds: u32, spot_checks: u32) -> v1::TrainingSpec {
    v1::TrainingSpec {
        dataset: vec![7; 32],
        dataset_bytes: 10_000,
        features: 64,
        classes: 10,
        feature_scale: 16,
        validate_every: 5,
        hidden: vec![32],
        learning_rate_e6: 50_000,
        momentum_e6: 900_000,
        weight_decay_e6: 0,
        clip_norm_e6: 0,
        batch: 256,
        virtual_workers,
        rounds,
        steps_per_round: 8,
        outer_rate_e6: 700_000,
        outer_momentum_e6: 500_000,
        target_e6: 930_000,
        seed: 1,
        spot_checks,
        language: None,
        step_sync: None,
    }
}
