//! Generates random commands from random signers with random arguments. Most of them should be
//! refused, and a few succeed.

use super::{MACHINES_MAX, SimulatedUsers, spec};
use crate::sim::{bootstrap, client::Request, rng::Rng};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::sha256;
use matrixai_state::{
    State, Task,
    ids::{AccountId, Key},
};

/// Random values for the fields of a command.
struct RandomFields {
    account: Vec<u8>,
    machine: Vec<u8>,
    unit: Vec<u8>,
    job: Vec<u8>,
    offer: Vec<u8>,
    hash: Vec<u8>,
    number: u32,
    amount: String,
}

impl SimulatedUsers {
    /// Generates a request with random commands, which is probably invalid.
    pub(super) fn random_request(&mut self, state: &State, newest: u64) -> Request {
        let now_ms = state.now_ms();
        let count = if self.rng.one_in(8) { self.rng.between(2, 5) } else { 1 };
        let (key, guess) = self.random_signer(state);
        let commands: Vec<Kind> = (0..count)
            .map(|_| guess.clone().unwrap_or_else(|| self.random_command(state)))
            .collect();
        let mut request = Self::plain(key, commands, now_ms);
        match self.rng.below(40) {
            0 => request.wrong_cluster = true,
            1 => request.garbage = true,
            2 => request.expires_ms = now_ms - 1,
            3 => request.expires_ms = now_ms + 700_000,
            4 => request.commands.clear(),
            5 | 6 => request.reuses = Some(self.command_id(newest)),
            _ => {}
        }
        request
    }

    /// Picks a random signer. For a machine, also returns a report on real work whose lease may
    /// belong to another machine.
    fn random_signer(&mut self, state: &State) -> (Key, Option<Kind>) {
        let number = self.rng.below(MACHINES_MAX);
        match self.rng.below(12) {
            0 => (bootstrap::key("stranger", number), None),
            1 => (bootstrap::key("admin", number % super::ADMINS), None),
            2 => (bootstrap::node_key(1 + number % 3), None),
            3..5 => (bootstrap::key("owner", number), None),
            5..7 => (bootstrap::key("buyer", number % super::BUYERS), None),
            7 => (
                bootstrap::key("nobody", self.rng.below(64)),
                Some(Kind::CreateAccount(v1::CreateAccount::default())),
            ),
            _ => {
                let key = bootstrap::key("machine", number);
                // A machine's own work is usually left to its worker, because otherwise no lease
                // would ever expire.
                let holder = match self.rng.below(self.machines) {
                    holder if holder == number && !self.rng.one_in(8) => {
                        (holder + 1) % self.machines
                    }
                    holder => holder,
                };
                let holder = self.machine(holder);
                let off = u32::from(self.rng.one_in(2));
                let guess = state
                    .assignments(holder)
                    .into_iter()
                    .find_map(|assignment| forge_report(assignment.task, off));
                (key, guess)
            }
        }
    }

    fn random_command(&mut self, state: &State) -> Kind {
        let fields = self.random_fields(state);
        let number = fields.number;
        match self.rng.below(24) {
            0 => Kind::CreateAccount(v1::CreateAccount {
                recovery_key: if number == 1 { vec![1] } else { fields.hash },
            }),
            1 => Kind::FaucetDraw(v1::FaucetDraw { amount: fields.amount }),
            2 | 3 => {
                let memo = "m".repeat(if number > 100 { 300 } else { 0 });
                Kind::Transfer(v1::Transfer {
                    to: fields.account,
                    amount: fields.amount,
                    memo,
                    ..Default::default()
                })
            }
            4 => {
                let mut enrol = self.enrol(u64::from(number % 12), number % 3);
                if let Kind::EnrolMachine(enrol) = &mut enrol {
                    let keys =
                        [bootstrap::key("buyer", 0), bootstrap::key("new", u64::from(number))];
                    if self.rng.one_in(2) {
                        enrol.machine_key = self.rng.pick(&keys).to_vec();
                    }
                }
                enrol
            }
            // The machine ID is random, so it almost never belongs to the signer.
            5 => Kind::RevokeMachine(v1::RevokeMachine { machine: fields.hash[..20].to_vec() }),
            6 => {
                let kernel = *self.rng.pick(&["igemm", "memwalk", "dance"]);
                // The campaign carries a program that does not match the hash in its parameters.
                let kernel =
                    if kernel == "dance" && number.is_multiple_of(2) { "program" } else { kernel };
                let params =
                    if number == 3 { vec![1; 8] } else { vec![64, 64, 64, 1, 0, 0, 0, number] };
                Kind::PublishCampaign(v1::PublishCampaign {
                    kernel: kernel.into(),
                    params,
                    units: number % 20_000,
                    redundancy: number % 9,
                    interval_ms: 0,
                    adaptive: false,
                    reward: String::new(),
                    program: if kernel == "program" { fields.hash } else { Vec::new() },
                })
            }
            7 => Kind::CommitUnit(v1::CommitUnit {
                unit: fields.unit,
                attempt: number,
                commitment: fields.hash,
            }),
            8 => Kind::RevealUnit(v1::RevealUnit {
                unit: fields.unit,
                digest: fields.hash.clone(),
                salt: fields.hash,
            }),
            9 | 10 => Kind::MakeOffer(v1::MakeOffer {
                machine: fields.machine,
                price_per_hour: fields.amount,
                duration_min_s: u64::from(number % 4),
                duration_max_s: u64::from(number),
                expires_ms: if number == 0 { 1 } else { state.now_ms() + 60_000 },
                disk_gib: number % 3,
                reserve_price: if number % 5 == 1 {
                    (u64::from(number) * 100_000_000).to_string()
                } else {
                    String::new()
                },
                grace_min: number % 2 * number,
                by_second: number.is_multiple_of(3),
                buyers: if number == 3 { "cores > 1".to_owned() } else { String::new() },
            }),
            11 => Kind::WithdrawOffer(v1::WithdrawOffer { offer: fields.offer }),
            12 | 13 => {
                let mut submit = self.submit(number % 80, spec(number % 4, number % 3, 1));
                if let Kind::SubmitTraining(training) = &mut submit
                    && number == 7
                {
                    training.name = String::new();
                }
                submit
            }
            14 => Kind::CancelJob(v1::CancelJob { job: fields.job }),
            15 => Kind::TaskDone(v1::TaskDone {
                job: fields.job,
                round: number % 3,
                virtual_worker: number % 5,
                attempt: number,
                delta: fields.hash.clone(),
                sealed_trace: fields.hash,
                cpu_us: 1,
                marks: Vec::new(),
            }),
            16 => Kind::RoundReduced(v1::RoundReduced {
                job: fields.job,
                round: number % 3,
                weights: fields.hash.clone(),
                momentum: fields.hash,
                attempt: number % 4,
                watch_correct: number,
                watch_total: 10,
                cpu_us: 1,
                reading: None,
            }),
            17 => Kind::SegmentReplayed(v1::SegmentReplayed {
                job: fields.job,
                segment: u64::from(number % 9),
                attempt: number,
                trace_root: fields.hash.clone(),
                delta: fields.hash,
                first_correct: 1,
                last_correct: number,
                validation_total: 10,
                cpu_us: 1,
                remade: Vec::new(),
                ..Default::default()
            }),
            18 => Kind::TraceOpened(v1::TraceOpened {
                job: fields.job,
                segment: u64::from(number % 9),
                trace_root: fields.hash.clone(),
                salt: fields.hash,
            }),
            19 => Kind::TaskFailed(v1::TaskFailed {
                job: fields.job,
                attempt: number,
                reason: (*self.rng.pick(&["internal", "lost_input", "program", "boredom"])).into(),
                detail: "d".repeat((number % 300) as usize),
                ..Default::default()
            }),
            20 => {
                let number = state.beacon().0 + u64::from(number % 3);
                let share = v1::BeatShare { node: 1, proof: vec![number as u8; 80] };
                Kind::Beat(v1::Beat { number, shares: vec![share; (number % 3) as usize] })
            }
            21 => Kind::MachineOnline(v1::MachineOnline {
                machine: fields.hash[..20].to_vec(),
                round_trip_us: 5,
            }),
            22 if number.is_multiple_of(3) => {
                Kind::AnnounceRules(v1::AnnounceRules { version: number })
            }
            22 => Kind::MachineLost(v1::MachineLost {
                machine: fields.hash[..20].to_vec(),
                silent_ms: 7,
            }),
            // The index is invalid, so that the attestation cannot make a coordinator appear to
            // have diverged.
            _ => Kind::AttestRoot(v1::AttestRoot {
                epoch: u64::from(number % 20),
                index: u64::MAX,
                root: fields.hash,
                ..Default::default()
            }),
        }
    }

    fn random_fields(&mut self, state: &State) -> RandomFields {
        let number = *self.rng.pick(&[0, 1, 1, 2, 2, 3, 7, 150, u32::MAX]);
        let hash = sha256(&[b"whatever", &self.rng.word().to_le_bytes()]);
        let accounts = [
            self.account(&bootstrap::key("buyer", u64::from(number) % super::BUYERS)),
            self.account(&bootstrap::key("owner", u64::from(number) % self.machines)),
            AccountId::TREASURY,
            AccountId([9; 20]),
        ];
        let account = self.rng.pick(&accounts).0.to_vec();
        let machine = self.rng.below(self.machines + 1);
        let machine = self.machine(machine).0.to_vec();
        let unit = picked(&mut self.rng, state.newest_units().take(8).map(|row| row.id.0));
        let job = picked(&mut self.rng, state.jobs().map(|row| row.id.0).take(16));
        let offer = picked(&mut self.rng, state.offers().rev().map(|row| row.id.0).take(16));
        RandomFields {
            account,
            machine,
            unit,
            job,
            offer,
            hash: hash.to_vec(),
            number,
            amount: self.amount(),
        }
    }
}

/// Picks one of these IDs, or occasionally an ID that does not exist.
fn picked(rng: &mut Rng, ids: impl Iterator<Item = [u8; 20]>) -> Vec<u8> {
    let mut ids: Vec<[u8; 20]> = ids.collect();
    ids.push([0xee; 20]);
    rng.pick(&ids).to_vec()
}

/// Forges a report on an assignment, possibly under an attempt number that does not exist.
fn forge_report(task: Task, off: u32) -> Option<Kind> {
    let hash = || vec![5; 32];
    Some(match task {
        Task::Drill { unit, attempt, .. } => Kind::CommitUnit(v1::CommitUnit {
            unit: unit.0.to_vec(),
            attempt: attempt + off,
            commitment: hash(),
        }),
        Task::Reveal { unit } => {
            Kind::RevealUnit(v1::RevealUnit { unit: unit.0.to_vec(), digest: hash(), salt: hash() })
        }
        Task::ShowRows { unit, .. } => {
            Kind::ShowRows(v1::ShowRows { unit: unit.0.to_vec(), rows: hash() })
        }
        Task::Train { context, round, attempt, virtual_workers, .. } => {
            Kind::TaskDone(v1::TaskDone {
                job: context.job.0.to_vec(),
                round,
                virtual_worker: *virtual_workers.first()?,
                attempt: attempt + off,
                delta: hash(),
                sealed_trace: hash(),
                cpu_us: 1,
                marks: Vec::new(),
            })
        }
        Task::Reduce { context, round, attempt, .. } => Kind::RoundReduced(v1::RoundReduced {
            job: context.job.0.to_vec(),
            round,
            attempt,
            weights: hash(),
            momentum: hash(),
            watch_correct: 11,
            watch_total: 10,
            cpu_us: 1,
            reading: None,
        }),
        Task::Replay { context, segment, attempt, .. } => {
            Kind::SegmentReplayed(v1::SegmentReplayed {
                job: context.job.0.to_vec(),
                segment,
                attempt: attempt + off,
                trace_root: hash(),
                delta: hash(),
                first_correct: 1,
                last_correct: 2,
                validation_total: 3,
                cpu_us: 1,
                remade: vec![hash()],
                ..Default::default()
            })
        }
        Task::Show { .. }
        | Task::Block(_)
        | Task::CheckAnswer { .. }
        | Task::Rerun { .. }
        | Task::Dispute { .. }
        | Task::Member(_) => {
            return None;
        }
        Task::Open { job, segment, .. } => Kind::TraceOpened(v1::TraceOpened {
            job: job.0.to_vec(),
            segment,
            trace_root: hash(),
            salt: hash(),
        }),
        Task::Array { job, attempt, first, end, .. } => Kind::BlocksDone(v1::BlocksDone {
            cpu_us: 0,
            tokens: 0,
            fuel: None,
            job: job.0.to_vec(),
            attempt: attempt + off,
            first,
            count: end - first,
            failed: 0,
            ran_us: 1,
            root: hash(),
            records: Vec::new(),
        }),
        Task::ReturnBlocks { job, attempt, from, .. } => Kind::BlocksReturned(v1::BlocksReturned {
            job: job.0.to_vec(),
            attempt: attempt + off,
            end: from / 2,
            before: vec![from / 3],
        }),
        Task::Begin { .. } => {
            Kind::AgreementStarted(v1::AgreementStarted { agreement: hash()[..20].to_vec() })
        }
    })
}
