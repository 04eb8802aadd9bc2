//! Cheating machines on a running cluster, each with its own account and keys. Each cheat is
//! identified, and honest machines lose only the credit for the spoiled work units.
#![allow(clippy::unwrap_used)]

use crate::disputes::assert_convicted;
use crate::harness::{
    Cluster,
    client::Client,
    machine::{Behaviour, Liar, Machine, SALT},
    trainings::{Trainings, put},
};
use matrixai_kernels::{Compute as _, KernelDispatcher, Unthrottled};
use matrixai_proto::{
    envelope::Signer,
    v1::{
        CommitUnit, DrillTask, EnrolMachine, GetUnitRequest, Gpu, Inventory, Job, RevealUnit,
        ShowRows, Unit, assignment::Task, command::Kind, drilling_client::DrillingClient,
    },
};
use matrixai_protocol::{
    Hash,
    drilling::{Workload, digest},
};
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, LazyLock, Mutex},
};
use tokio::{
    runtime::{Builder, Runtime},
    task::AbortHandle,
};

/// The number of times that a deliberately slow machine recomputes a benchmark work unit before it
/// reports the result.
const STALL_REPEATS: usize = 4;

/// The kernel and parameters of benchmark work units that take almost no time.
const SMALL: [&str; 2] = ["igemm", "64,64,64,1"];

/// A cheating machine that copies another machine's hash commitment to a benchmark result.
struct Copier;

impl Behaviour for Copier {
    async fn respond(&self, machine: &Machine, task: Task) -> Option<Kind> {
        let Task::Drill(drill) = task else { return None };
        let commitment = other_commitment(machine, &drill.unit)
            .await
            .unwrap_or_else(|| machine.commitment(&drill.unit));
        Some(Kind::CommitUnit(CommitUnit { unit: drill.unit, attempt: drill.attempt, commitment }))
    }
}

/// Returns another machine's hash commitment to its result for a benchmark work unit.
async fn other_commitment(machine: &Machine, unit: &[u8]) -> Option<Vec<u8>> {
    let replicas = read(machine, unit).await?.replicas;
    replicas.into_iter().map(|replica| replica.commitment).find(|commitment| !commitment.is_empty())
}

/// Reads the public record of a benchmark work unit.
async fn read(machine: &Machine, unit: &[u8]) -> Option<Unit> {
    let mut client = DrillingClient::connect(format!("http://{}", machine.address)).await.ok()?;
    Some(client.get_unit(GetUnitRequest { unit: unit.to_vec() }).await.ok()?.into_inner())
}

/// The way in which a test machine handles the benchmark work units assigned to it.
enum Strategy {
    /// The machine computes correctly, but claims more hardware than it has.
    Claimer,
    /// The machine gets one row of every second benchmark work unit wrong.
    Griefer,
    /// The machine commits to a benchmark result but never reveals it.
    Sleeper,
    /// The machine reports the same result for every benchmark work unit.
    Replayer,
    /// The machine recomputes each benchmark work unit several times before it reports the result.
    SlowWalker,
    /// The machine fabricates a result when all machines that compute a benchmark work unit are its
    /// accomplices.
    Colluder(Arc<Colluders>),
}

/// A group of colluding machines.
#[derive(Default)]
struct Colluders {
    machines: Mutex<BTreeSet<Vec<u8>>>,
}

impl Colluders {
    async fn has_all(&self, machine: &Machine, unit: &[u8]) -> bool {
        let Some(unit) = read(machine, unit).await else { return false };
        let machines = self.machines.lock().unwrap();
        unit.replicas.len() > 1
            && unit.replicas.iter().all(|replica| machines.contains(&replica.machine))
    }
}

/// A fake worker that handles benchmark work units with a given strategy.
struct Driller {
    way: Strategy,
    found: Mutex<BTreeMap<Vec<u8>, UnitResult>>,
}

/// The result of a benchmark work unit: its digest and the underlying rows.
#[derive(Clone)]
struct UnitResult {
    digest: Hash,
    rows: Vec<u64>,
}

static KERNELS: LazyLock<KernelDispatcher> = LazyLock::new(|| KernelDispatcher::new(1));

impl Driller {
    fn new(way: Strategy) -> Self {
        Self { way, found: Mutex::default() }
    }

    async fn compute(&self, machine: &Machine, drill: &DrillTask) -> UnitResult {
        let earlier = self.found.lock().unwrap().values().next().cloned();
        match (&self.way, earlier) {
            (Strategy::Replayer, Some(earlier)) => return earlier,
            (Strategy::Colluder(party), _) if party.has_all(machine, &drill.unit).await => {
                return UnitResult { digest: [5; 32], rows: vec![5; 64] };
            }
            _ => {}
        }
        let workload = Workload::named(&drill.kernel, &drill.params).unwrap();
        let seed: Hash = drill.seed.clone().try_into().unwrap();
        let times = if matches!(self.way, Strategy::SlowWalker) { STALL_REPEATS } else { 1 };
        let compute = move || {
            let rows = || KERNELS.rows(&workload, &seed, &mut Unthrottled).unwrap();
            (1..times).for_each(|_| drop(rows()));
            rows()
        };
        let mut rows = tokio::task::spawn_blocking(compute).await.unwrap();
        if matches!(self.way, Strategy::Griefer) {
            rows[3] ^= u64::from(drill.unit[0] % 2);
        }
        UnitResult { digest: digest(&workload.header(&seed), &rows), rows }
    }
}

impl Behaviour for Driller {
    async fn respond(&self, machine: &Machine, task: Task) -> Option<Kind> {
        Some(match task {
            Task::Drill(drill) => {
                let found = self.compute(machine, &drill).await;
                let commitment = machine.commitment_to(&drill.unit, &found.digest);
                self.found.lock().unwrap().insert(drill.unit.clone(), found);
                Kind::CommitUnit(CommitUnit {
                    unit: drill.unit,
                    attempt: drill.attempt,
                    commitment,
                })
            }
            Task::Reveal(_) if matches!(self.way, Strategy::Sleeper) => return None,
            Task::Reveal(reveal) => {
                let digest = self.found.lock().unwrap().get(&reveal.unit)?.digest.to_vec();
                Kind::RevealUnit(RevealUnit { unit: reveal.unit, digest, salt: SALT.to_vec() })
            }
            Task::Rows(task) => {
                let rows = self.found.lock().unwrap().get(&task.unit)?.rows.clone();
                let rows =
                    machine.store(rows.iter().flat_map(|row| row.to_le_bytes()).collect()).await;
                Kind::ShowRows(ShowRows { unit: task.unit, rows })
            }
            _ => return None,
        })
    }
}

#[test]
fn cheats_are_identified_and_honest_machines_stay() {
    let mut cluster = Cluster::start();
    cluster.add_workers(&["0.3", "0.3", "0.3"]);
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let (liar, _) = enrol(&runtime, &cluster, Liar { model: Vec::new() });
    let (copier, copying) = enrol(&runtime, &cluster, Copier);
    let (griefer, _) = enrol(&runtime, &cluster, Driller::new(Strategy::Griefer));
    cluster.until("every machine is online", |cluster| {
        machines(cluster).iter().filter(|row| row["status"] != "offline").count() == 6
    });

    cluster
        .drill(SMALL, 24, "the liar is suspended", |cluster| status(cluster, &liar) == "suspended");
    let lied = finished_replica(&cluster, &liar, "wrong");
    // Where another's row was wrong, too, that one was computed again.
    let says = |what: &str| lied["told"].as_str().unwrap().contains(what);
    assert!(says("The machine's result was wrong") && says("is at fault"), "{lied}");
    // One wrong row in a benchmark result, which the coordinators recompute, exposes the cheating
    // machine.
    cluster.drill(SMALL, 6, "the griefer is suspended", |cluster| {
        status(cluster, &griefer) == "suspended"
    });
    let grieved = finished_replica(&cluster, &griefer, "wrong");
    assert!(grieved["told"].as_str().unwrap().contains("(row 3 was recomputed)"), "{grieved}");
    cluster.drill(SMALL, 6, "the copier has been waited for", |cluster| {
        was_waited_for(cluster, &copier)
    });
    // No later benchmark work unit waits for the copying machine.
    copying.abort();

    for worker in &cluster.workers {
        let machine = worker.text("machine");
        assert_ne!(status(&cluster, &machine), "suspended");
        let blamed = finished_replica(&cluster, &machine, "right");
        if !blamed.is_null() {
            // Others were wrong, or a spot check found all of them right.
            let says = |what: &str| blamed["told"].as_str().unwrap().contains(what);
            assert!(says("is not at fault") || says("a spot check confirmed them"), "{blamed}");
        }
    }
    nothing_else_pays(&cluster, &runtime);
}

/// Whether other machines waited in vain for a machine to reveal its committed result.
fn was_waited_for(cluster: &Cluster, machine: &str) -> bool {
    let finished_replica = |part: &Value| {
        part["told"].as_str().unwrap().contains("did not reveal it in time. It is at fault")
    };
    parts(cluster, machine).iter().any(finished_replica)
}

/// Checks that withholding results, replaying old results, stalling and false hardware claims all
/// earn nothing.
fn nothing_else_pays(cluster: &Cluster, runtime: &Runtime) {
    let enrol_as = |way| enrol(runtime, cluster, Driller::new(way));
    let [(sleeper, sleeping), (replayer, _)] =
        [Strategy::Sleeper, Strategy::Replayer].map(enrol_as);
    cluster.drill(SMALL, 12, "one is suspended, the other was waited for", |cluster| {
        status(cluster, &replayer) == "suspended" && was_waited_for(cluster, &sleeper)
    });
    sleeping.abort();

    // Publish only benchmark work units that are long enough to measure speeds.
    cluster.until("nothing is left of those", Cluster::is_drilled);
    let [(claimer, _), (slow, _)] = [Strategy::Claimer, Strategy::SlowWalker].map(enrol_as);
    let of = |cluster: &Cluster, machine: &str| {
        machines(cluster).into_iter().find(|row| row["machine"] == machine).unwrap()
    };
    let speed = |row: &Value| {
        let known = |speed: &&Value| speed["kernel"] == "igemm" && speed["provisional"] == false;
        row["measured"]
            .as_array()
            .unwrap()
            .iter()
            .find(known)
            .map(|speed| speed["ops_per_s"].as_u64().unwrap())
    };
    cluster.drill(["igemm", "512,512,512,16"], 12, "both have a speed", |cluster| {
        [&claimer, &slow].into_iter().all(|machine| speed(&of(cluster, machine)).is_some())
    });
    // The machine claims to have eight H100 GPUs.
    let listed = of(cluster, &claimer);
    assert_eq!(
        (&listed["class"], listed["claimed"]["gpus"].as_array().unwrap().len()),
        (&"laptop".into(), 8)
    );
    let walked = of(cluster, &slow);
    assert!(speed(&walked) < speed(&listed), "{walked} {listed}");
    assert!([&listed, &walked].iter().all(|row| row["status"] != "suspended"), "{walked} {listed}");
}

/// Three colluding machines out of eight can be paid for fabricated results only when they hold
/// every replica of a work unit. They cannot choose those units, and some of them are spot-checked.
#[test]
fn colluders_cannot_choose_their_units() {
    const UNITS: usize = 56;
    let mut cluster = Cluster::start();
    cluster.add_workers(&["0.2", "0.2", "0.2"]);
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let _others = [Strategy::Claimer, Strategy::Claimer]
        .map(|way| enrol(&runtime, &cluster, Driller::new(way)));
    let party = Arc::new(Colluders::default());
    let colluders = [0; 3].map(|_| {
        let (machine, _) =
            enrol(&runtime, &cluster, Driller::new(Strategy::Colluder(Arc::clone(&party))));
        party.machines.lock().unwrap().insert(hex::decode(&machine).unwrap());
        machine
    });
    // New machines are sampled first, and the colluders are the majority of those. Some of them may
    // have been caught by now.
    cluster.drill_fgemm(12, "every machine is measured", |cluster| {
        let measured = |row: &Value| {
            row["measured"].as_array().unwrap().iter().any(|speed| speed["provisional"] == false)
        };
        let known = |row: &&Value| row["status"] == "suspended" || measured(row);
        machines(cluster).iter().filter(known).count() == 8
    });
    let units = ["igemm", "64,64,64,1", "--units", &UNITS.to_string(), "--redundancy", "2"];
    cluster.run(&[&["drill", "publish", "--key", "operator.key"], &units[..]].concat());
    let published = || -> Vec<Value> {
        let units = cluster.run(&["drill", "status", "--units", "100"])["units"]
            .as_array()
            .unwrap()
            .clone();
        units.into_iter().filter(|unit| unit["kernel"] == "igemm").collect()
    };
    cluster.until("all units are decided", |_| {
        let decided = |unit: &Value| {
            ["accepted", "rejected", "void"].iter().any(|state| unit["state"] == *state)
        };
        let ours = published();
        ours.len() >= UNITS && ours.iter().all(decided)
    });
    let members = |unit: &Value| -> Vec<String> {
        let replicas = unit["replicas"].as_array().unwrap().iter();
        replicas.map(|replica| replica["machine"].as_str().unwrap().to_owned()).collect()
    };
    let quorums: Vec<Vec<String>> = published().iter().map(members).collect();
    let theirs =
        quorums.iter().filter(|quorum| quorum.iter().all(|one| colluders.contains(one))).count()
            as f64;
    // Compute the number of pairs expected by chance from how often each machine was sampled, since
    // busy or late machines are sampled less.
    let pairs = |of: &dyn Fn(&String) -> bool| {
        let mut drawn = BTreeMap::<&String, f64>::new();
        quorums
            .iter()
            .flatten()
            .filter(|one| of(one))
            .for_each(|one| *drawn.entry(one).or_default() += 1.0);
        drawn.values().sum::<f64>().powi(2) - drawn.values().map(|times| times.powi(2)).sum::<f64>()
    };
    let expected = quorums.len() as f64 * pairs(&|one| colluders.contains(one)) / pairs(&|_| true);
    assert!(
        theirs <= expected + 3.0 * expected.max(1.0).sqrt(),
        "{theirs} of {UNITS} units were theirs alone, not {expected}"
    );
    let suspended: Vec<String> = machines(&cluster)
        .iter()
        .filter(|row| row["status"] == "suspended")
        .map(|row| row["machine"].to_string())
        .collect();
    assert!(
        suspended.iter().all(|machine| colluders.iter().any(|one| machine.contains(one))),
        "{suspended:?}"
    );
}

/// Two workers are replaced by ones that fabricate models. One of them has only one other member
/// against it, and the other trains alone and has its model replayed.
#[test]
fn fabricated_models_are_not_paid() {
    let mut cluster = Cluster::start();
    cluster.add_workers(&["0.3"; 4]);
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let trainings = Trainings::new(&cluster);
    // Four numbers: a weight and a bias for each of two classes.
    let (model, _) = put(&cluster, &[0; 16]);
    let [honest, other, member, alone] =
        [0, 1, 2, 3].map(|worker| cluster.workers[worker].text("machine"));
    for worker in [2, 3] {
        Machine::take_over(&mut cluster, worker).serve(&runtime, Liar { model: model.clone() });
    }
    let paid = |job: &Job, machine: &str| {
        job.shares.iter().any(|share| hex::encode(&share.machine) == machine && share.paid != "0")
    };

    let job = trainings.submit_with_verifiers(&format!("machine == \"{other}\""), |_, order| {
        order.query = format!("machine == \"{alone}\"");
    });
    let rejected = cluster.follow(&job, "it is closed", |job| job.closed_ms > 0);
    assert_eq!(
        (&*rejected.closed, &*rejected.fault),
        ("proof_rejected", "provider"),
        "{}",
        rejected.reason
    );
    assert!(!paid(&rejected, &alone));
    assert_convicted(&cluster, &alone);

    let job = trainings.submit(|spec, order| {
        // Work is paid by the ledger's clock, so it must outlast a tick of that clock.
        (spec.steps_per_round, spec.batch) = (10_000, 32);
        order.machines = 2;
        order.query = format!("machine in [\"{honest}\", \"{member}\"]");
    });
    let settled = cluster.follow(&job, "it is closed", |job| job.closed_ms > 0);
    assert_eq!(settled.state, "settled", "{}", settled.reason);
    assert!(paid(&settled, &honest) && !paid(&settled, &member), "{:?}", settled.shares);
    assert_convicted(&cluster, &member);
    assert!([honest, other].iter().all(|machine| status(&cluster, machine) != "suspended"));
    cluster.assert_conserved();
}

fn machines(cluster: &Cluster) -> Vec<Value> {
    cluster.run(&["market", "list", "--all"]).as_array().unwrap().clone()
}

pub(crate) fn status(cluster: &Cluster, machine: &str) -> String {
    let all = machines(cluster);
    all.iter().find(|row| row["machine"] == machine).unwrap()["status"].as_str().unwrap().to_owned()
}

/// Returns a machine's record in a work unit that it has finished, selected by state or judgement,
/// or null if there is none.
pub(crate) fn finished_replica(cluster: &Cluster, machine: &str, how: &str) -> Value {
    let mut mine = parts(cluster, machine).into_iter();
    mine.find(|part| part["state"] == how || part["judgement"] == how).unwrap_or_default()
}

/// Returns the records of a machine's participation in benchmark work units.
fn parts(cluster: &Cluster, machine: &str) -> Vec<Value> {
    let drilling = cluster.run(&["drill", "status", "--units", "100"]);
    let units = drilling["units"].as_array().unwrap().clone();
    let parts = units.iter().flat_map(|unit| unit["replicas"].as_array().unwrap().clone());
    parts.filter(|part| part["machine"] == machine).collect()
}

/// Enrols a cheat with its own account and key. Returns its machine id and a handle that ends its
/// session.
fn enrol(runtime: &Runtime, cluster: &Cluster, habit: impl Behaviour) -> (String, AbortHandle) {
    let (cluster_id, addresses) = (cluster.id(), cluster.addresses());
    let owner = Client::new(cluster_id, &addresses);
    let signer = Signer::generate().unwrap();
    let machine = runtime.block_on(async {
        let account = owner.open(0).await;
        let possession = signer
            .sign_raw(&[&b"MatrixAI/enrol/v1"[..], &cluster_id[..], &account[..]].concat())
            .to_vec();
        let gpus = vec![Gpu { model: "NVIDIA H100".to_owned(), ram_bytes: 80 << 30 }; 8];
        let inventory =
            Some(Inventory { cores: 128, ram_bytes: 1 << 40, gpus, ..Inventory::default() });
        let machine_key = signer.public_key().to_vec();
        let enrol = Kind::EnrolMachine(EnrolMachine { machine_key, possession, inventory });
        owner.execute(vec![enrol]).await.outcomes[0].id.clone()
    });
    let session =
        Machine { signer, cluster_id, address: addresses[0].clone() }.serve(runtime, habit);
    (hex::encode(machine), session)
}
