//! A project's own program as drilling work units. The project proposes it with a reward, an
//! administrator runs and approves it, and real workers compute reproducible results. A machine
//! that fabricates its rows is caught by recomputing one of them.
#![allow(clippy::unwrap_used)]

use crate::{
    cheating::{finished_replica, status},
    harness::{
        Cluster,
        client::Client,
        machine::{Behaviour, Machine, SALT},
    },
};
use matrixai_kernels::{Compute as _, KernelDispatcher, Program, Unthrottled};
use matrixai_proto::v1::{
    AdminAction, CommitUnit, Propose, PublishCampaign, RevealUnit, ShowRows, admin_action,
    assignment::Task, command::Kind,
};
use matrixai_protocol::{
    Hash,
    drilling::{Kernel, Workload, digest},
    sha256,
};
use serde_json::Value;
use std::{collections::BTreeMap, path::Path, sync::Mutex};
use tokio::runtime::Builder;

const PROJECT: &str = "project.key";
/// The number of rows in a benchmark work unit.
const ROWS: &str = "4";

/// A cheat that computes the built-in kernels honestly, but fabricates the rows of a project's
/// program.
struct Forger {
    kernels: KernelDispatcher,
    program: Program,
    digests: Mutex<BTreeMap<Vec<u8>, Hash>>,
}

impl Forger {
    fn rows(&self, workload: &Workload, seed: &Hash) -> Vec<u64> {
        match workload.kernel() {
            Kernel::Program => vec![9; usize::try_from(workload.rows()).unwrap()],
            _ => self.kernels.rows(workload, seed, &mut Unthrottled).unwrap(),
        }
    }
}

impl Behaviour for Forger {
    async fn respond(&self, machine: &Machine, task: Task) -> Option<Kind> {
        Some(match task {
            Task::Drill(drill) => {
                let (workload, seed) = (
                    Workload::named(&drill.kernel, &drill.params).unwrap(),
                    drill.seed.try_into().unwrap(),
                );
                let digest = digest(&workload.header(&seed), &self.rows(&workload, &seed));
                let commitment = machine.commitment_to(&drill.unit, &digest);
                self.digests.lock().unwrap().insert(drill.unit.clone(), digest);
                Kind::CommitUnit(CommitUnit {
                    unit: drill.unit,
                    attempt: drill.attempt,
                    commitment,
                })
            }
            Task::Reveal(reveal) => {
                let digest = self.digests.lock().unwrap().get(&reveal.unit)?.to_vec();
                Kind::RevealUnit(RevealUnit { unit: reveal.unit, digest, salt: SALT.to_vec() })
            }
            Task::Rows(task) => {
                let workload = Workload::named(&task.kernel, &task.params).unwrap();
                let seed = task.seed.try_into().unwrap();
                // A spot check may ask for a result that the worker computed before the cheat took
                // over its machine. False rows there would convict the cheat before it has forged a unit.
                let is_earlier = !self.digests.lock().unwrap().contains_key(&task.unit);
                let rows = match workload.kernel() {
                    Kernel::Program if is_earlier => {
                        self.program.rows(&workload, &seed, &mut Unthrottled).unwrap()
                    }
                    _ => self.rows(&workload, &seed),
                };
                let rows =
                    machine.store(rows.iter().flat_map(|row| row.to_le_bytes()).collect()).await;
                Kind::ShowRows(ShowRows { unit: task.unit, rows })
            }
            _ => return None,
        })
    }
}

#[test]
fn a_projects_program_is_drilled_for_its_money() {
    let mut cluster = Cluster::builder().measuring().start();
    cluster.add_workers(&["0.5", "0.5", "0.5"]);
    cluster.run(&["account", "new", "--key", PROJECT]);
    cluster.run(&["faucet", "100", "--key", PROJECT]);
    let file =
        Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().join("deploy/examples/life.wat");
    let file = file.to_str().unwrap();
    let cost = cluster.run(&["drill", "program", file]);

    let terms = ["--units", "2", "--redundancy", "2", "--reward", "0.5", "--key", PROJECT];
    let proposed = cluster
        .run(&[&["drill", "publish", "program", ROWS, "--program", file], &terms[..]].concat());
    assert_eq!(proposed["result"], "open", "a project may not approve its own: {proposed}");
    cluster.run(&[
        "admin",
        "approve",
        proposed["proposal"].as_str().unwrap(),
        "--key",
        "operator.key",
    ]);
    let accepted = |cluster: &Cluster| {
        let status = cluster.run(&["drill", "status"]);
        let accepted = |unit: &&Value| unit["kernel"] == "program" && unit["state"] == "accepted";
        status["units"].as_array().unwrap().iter().filter(accepted).cloned().collect::<Vec<_>>()
    };
    cluster.until("both units are accepted", |cluster| accepted(cluster).len() >= 2);
    for unit in accepted(&cluster) {
        let seed = unit["seed"].as_str().unwrap();
        let here = cluster.run(&[
            "drill",
            "digest",
            "program",
            "--params",
            ROWS,
            "--program",
            file,
            "--seed",
            seed,
        ]);
        let digest = hex::decode(here["digest"].as_str().unwrap()).unwrap();
        let delivered = |replica: &&Value| replica["state"] == "revealed";
        for replica in unit["replicas"].as_array().unwrap().iter().filter(delivered) {
            assert_eq!(replica["digest_hash"], hex::encode(sha256(&[&digest])), "{unit}");
        }
    }
    let left = cluster.run(&["account", "show", "--key", PROJECT]);
    assert_eq!(left["balance"], "98", "two machines were paid for two units: {left}");

    // A proposal that claims twice the true cost per row is detected before anyone signs it.
    let program: [u8; 32] =
        hex::decode(cost["sha256"].as_str().unwrap()).unwrap().try_into().unwrap();
    let steps = u32::try_from(cost["steps"].as_u64().unwrap() / 500).unwrap();
    let dear = Workload::of_program(&program, 4, steps, 1).unwrap();
    let campaign = PublishCampaign {
        kernel: dear.kernel().to_string(),
        params: dear.params().to_vec(),
        program: program.to_vec(),
        units: 1,
        redundancy: 2,
        reward: "1".to_owned(),
        ..PublishCampaign::default()
    };
    let proposal = Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let somebody = Client::new(cluster.id(), &cluster.addresses());
        somebody.open(1_000_000_000).await;
        let action =
            Some(AdminAction { kind: Some(admin_action::Kind::PublishCampaign(campaign)) });
        let expires_ms = cluster.status(0)["now_ms"].as_u64().unwrap() + 3_600_000;
        somebody.execute(vec![Kind::Propose(Propose { action, expires_ms })]).await.outcomes[0]
            .id
            .clone()
    });
    let refused =
        cluster.attempt(&["admin", "approve", &hex::encode(proposal), "--key", "operator.key"]);
    let (_, reason) = refused.unwrap_err();
    assert!(
        reason.contains(
            "a row takes 8879000 steps and 1 pages of memory, but the campaign declares 17758000"
        ),
        "{reason}"
    );

    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let program = Program::new(&wat::parse_file(file).unwrap(), 1).unwrap();
    let cheat = Forger { kernels: KernelDispatcher::new(1), program, digests: Mutex::default() };
    Machine::take_over(&mut cluster, 2).serve(&runtime, cheat);
    let forger = cluster.workers[2].text("machine");
    cluster.until("the machine is back", |cluster| status(cluster, &forger) != "offline");
    let publish = ["drill", "publish", "program", ROWS, "--program", file, "--key", "operator.key"];
    cluster.run(&publish);
    cluster.until("the forger is suspended", |cluster| status(cluster, &forger) == "suspended");
    let forged = finished_replica(&cluster, &forger, "wrong");
    assert!(forged["told"].as_str().unwrap().contains("(row 0 was recomputed)"), "{forged}");
    for honest in &cluster.workers[..2] {
        assert_ne!(status(&cluster, &honest.text("machine")), "suspended");
    }
    cluster.assert_conserved();
}
