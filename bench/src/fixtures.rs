//! Fills a benchmark state with machines, offers and pending jobs, all created through the log.

use crate::population::{Population, command};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::sha256;
use matrixai_state::{State, ids::MachineId};

/// The number of machines per owner. It must be a multiple of [`BATCH`], because an envelope
/// belongs to one account.
const MACHINES_PER_OWNER: usize = 8_192;
/// The number of machines per envelope, followed by the number of envelopes per log entry.
const BATCH: usize = 64;
const ENVELOPES: usize = 64;
/// The hourly price of a machine, which is 1,000 MAI.
const PRICE: &str = "1000000000000";

/// Enrols machines and offers each of them for rent.
pub fn machines(all: &mut Population, count: usize) {
    let mut envelopes = Vec::new();
    for from in (0..count).step_by(BATCH) {
        let mut commands = Vec::new();
        for number in from..count.min(from + BATCH) {
            let key = sha256(&[b"bench machine", &(number as u64).to_le_bytes()]);
            let machine = MachineId::of_key(all.state.cluster_id(), &key).0.to_vec();
            commands.push(command(Kind::EnrolMachine(v1::EnrolMachine {
                machine_key: key.to_vec(),
                possession: vec![0; 64],
                inventory: Some(inventory()),
            })));
            commands.push(command(Kind::MakeOffer(v1::MakeOffer {
                machine,
                price_per_hour: PRICE.into(),
                duration_min_s: 60,
                duration_max_s: 86_400,
                expires_ms: all.state.now_ms() + 86_400_000,
                ..v1::MakeOffer::default()
            })));
        }
        envelopes.push(all.envelope(from / MACHINES_PER_OWNER, commands));
        if envelopes.len() == ENVELOPES || from + BATCH >= count {
            let entry = all.entry(std::mem::take(&mut envelopes), 1);
            all.apply(&entry);
        }
    }
}

/// Submits single-task jobs that stay pending, one per account.
pub fn jobs(all: &mut Population, count: usize) {
    arrays(all, count, 1);
}

/// Submits array jobs of `tasks` tasks that stay pending, one per account.
pub fn arrays(all: &mut Population, count: usize, tasks: u64) {
    let accounts = all.keys.len();
    for from in (0..count).step_by(1_024) {
        let envelopes = (from..count.min(from + 1_024)).map(|number| {
            let argv = ["./render", "--frame", "{index}"].map(str::to_owned).to_vec();
            let submit = v1::SubmitArray {
                name: format!("job {number}"),
                tasks,
                program: Some(v1::Program { argv, ..v1::Program::default() }),
                ..v1::SubmitArray::default()
            };
            all.envelope(
                accounts - 1 - number % accounts,
                vec![command(Kind::SubmitArray(Box::new(submit)))],
            )
        });
        let envelopes = envelopes.collect();
        let entry = all.entry(envelopes, 1);
        all.apply(&entry);
    }
}

fn inventory() -> v1::Inventory {
    v1::Inventory {
        cpu_model: "AMD EPYC 7763 64-Core Processor".into(),
        cores: 16,
        isa: ["avx2", "fma", "sha_ni"].map(str::to_owned).to_vec(),
        ram_bytes: 64 << 30,
        disk_bytes: 1 << 40,
        gpus: Vec::new(),
        os: "Linux 6.12".into(),
        region: "europe".into(),
        disk_bytes_per_s: 500_000_000,
    }
}

/// Returns the specification of a small training job.
pub(crate) fn spec() -> v1::TrainingSpec {
    v1::TrainingSpec {
        dataset: vec![9; 32],
        dataset_bytes: 1_000_000,
        features: 64,
        classes: 10,
        feature_scale: 16,
        validate_every: 5,
        hidden: vec![64],
        learning_rate_e6: 100_000,
        batch: 8,
        virtual_workers: 1,
        rounds: 1,
        steps_per_round: 10,
        outer_rate_e6: 1_000_000,
        target_e6: 500_000,
        seed: 1,
        spot_checks: 1,
        ..v1::TrainingSpec::default()
    }
}

/// Returns the number of rows of each kind in a state, for the benchmark report.
pub fn census(state: &State) -> serde_json::Value {
    serde_json::json!({
        "accounts": state.accounts().count(),
        "machines": state.machines().count(),
        "offers": state.offers().count(),
        "arrays": state.newest_job_ids().count(),
        "orders": state.orders().count(),
    })
}
