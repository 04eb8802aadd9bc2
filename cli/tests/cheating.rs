//! Machines that cheat on a running cluster, with accounts and keys of their own: each is named for what it did, and honest ones
//! lose nothing but the credit of the units that were spoiled.
#![allow(clippy::unwrap_used)]

use crate::harness::{
    Cluster,
    client::Client,
    machine::{Behaviour, Liar, Machine, SALT},
    trainings::{Trainings, put},
};
use matrixai_kernels::{Chosen, Compute as _, Unpaced};
use matrixai_proto::{
    envelope::Signer,
    v1::{
        CommitUnit, DrillTask, EnrolMachine, GetUnitRequest, Gpu, Inventory, RevealUnit, ShowRows, Unit,
        assignment::Task, command::Kind, drilling_client::DrillingClient,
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

/// How often a slow walker computes a unit before it says what it has found.
const DAWDLED: usize = 4;

/// Units that are done in a moment.
const SMALL: [&str; 2] = ["igemm", "64,64,64,1"];

/// Commits to what another machine has committed to.
struct Copier;

impl Behaviour for Copier {
    async fn respond(&self, machine: &Machine, task: Task) -> Option<Kind> {
        let Task::Drill(drill) = task else { return None };
        let commitment = anothers(machine, &drill.unit).await.unwrap_or_else(|| machine.commitment(&drill.unit));
        Some(Kind::CommitUnit(CommitUnit { unit: drill.unit, attempt: drill.attempt, commitment }))
    }
}

/// What another machine has committed to.
async fn anothers(machine: &Machine, unit: &[u8]) -> Option<Vec<u8>> {
    let replicas = read(machine, unit).await?.replicas;
    replicas.into_iter().map(|replica| replica.commitment).find(|commitment| !commitment.is_empty())
}

/// A unit as anybody may read it.
async fn read(machine: &Machine, unit: &[u8]) -> Option<Unit> {
    let mut client = DrillingClient::connect(format!("http://{}", machine.address)).await.ok()?;
    Some(client.get_unit(GetUnitRequest { unit: unit.to_vec() }).await.ok()?.into_inner())
}

/// What a machine does with the units that it is drawn for.
enum Way {
    /// Computes them; it claims more than it has.
    Claimer,
    /// Gets one row of every second unit wrong.
    Griefer,
    /// Never reveals what it has found.
    Sleeper,
    /// Has one result for all units.
    Replayer,
    /// Computes them again and again before it says what it has found.
    SlowWalker,
    /// Makes a result up where all of a unit's machines are of its party.
    Colluder(Arc<Party>),
}

/// Machines that know each other.
#[derive(Default)]
struct Party {
    machines: Mutex<BTreeSet<Vec<u8>>>,
}

impl Party {
    async fn has_all(&self, machine: &Machine, unit: &[u8]) -> bool {
        let Some(unit) = read(machine, unit).await else { return false };
        let machines = self.machines.lock().unwrap();
        unit.replicas.len() > 1 && unit.replicas.iter().all(|replica| machines.contains(&replica.machine))
    }
}

/// Drills in its way.
struct Driller {
    way: Way,
    found: Mutex<BTreeMap<Vec<u8>, Found>>,
}

/// What it has found for a unit: the digest, and the rows behind it.
#[derive(Clone)]
struct Found {
    digest: Hash,
    rows: Vec<u64>,
}

static KERNELS: LazyLock<Chosen> = LazyLock::new(|| Chosen::new(1));

impl Driller {
    fn new(way: Way) -> Self {
        Self { way, found: Mutex::default() }
    }

    async fn finds(&self, machine: &Machine, drill: &DrillTask) -> Found {
        let earlier = self.found.lock().unwrap().values().next().cloned();
        match (&self.way, earlier) {
            (Way::Replayer, Some(earlier)) => return earlier,
            (Way::Colluder(party), _) if party.has_all(machine, &drill.unit).await => {
                return Found { digest: [5; 32], rows: vec![5; 64] };
            }
            _ => {}
        }
        let workload = Workload::named(&drill.kernel, &drill.params).unwrap();
        let seed: Hash = drill.seed.clone().try_into().unwrap();
        let times = if matches!(self.way, Way::SlowWalker) { DAWDLED } else { 1 };
        let compute = move || {
            let rows = || KERNELS.rows(&workload, &seed, &mut Unpaced).unwrap();
            (1..times).for_each(|_| drop(rows()));
            rows()
        };
        let mut rows = tokio::task::spawn_blocking(compute).await.unwrap();
        if matches!(self.way, Way::Griefer) {
            rows[3] ^= u64::from(drill.unit[0] % 2);
        }
        Found { digest: digest(&workload.header(&seed), &rows), rows }
    }
}

impl Behaviour for Driller {
    async fn respond(&self, machine: &Machine, task: Task) -> Option<Kind> {
        Some(match task {
            Task::Drill(drill) => {
                let found = self.finds(machine, &drill).await;
                let commitment = machine.commitment_to(&drill.unit, &found.digest);
                self.found.lock().unwrap().insert(drill.unit.clone(), found);
                Kind::CommitUnit(CommitUnit { unit: drill.unit, attempt: drill.attempt, commitment })
            }
            Task::Reveal(_) if matches!(self.way, Way::Sleeper) => return None,
            Task::Reveal(reveal) => {
                let digest = self.found.lock().unwrap().get(&reveal.unit)?.digest.to_vec();
                Kind::RevealUnit(RevealUnit { unit: reveal.unit, digest, salt: SALT.to_vec() })
            }
            Task::Rows(task) => {
                let rows = self.found.lock().unwrap().get(&task.unit)?.rows.clone();
                let rows = machine.store(rows.iter().flat_map(|row| row.to_le_bytes()).collect()).await;
                Kind::ShowRows(ShowRows { unit: task.unit, rows })
            }
            _ => return None,
        })
    }
}

#[test]
fn cheats_are_named_and_the_honest_stay() {
    let mut cluster = Cluster::bootstrap_without_measuring();
    cluster.add_workers(&["0.3", "0.3", "0.3"]);
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let (liar, _) = enrol(&runtime, &cluster, Liar { model: Vec::new() });
    let (copier, copying) = enrol(&runtime, &cluster, Copier);
    let (griefer, _) = enrol(&runtime, &cluster, Driller::new(Way::Griefer));
    cluster.until("every machine is online", |cluster| {
        machines(cluster).iter().filter(|row| row["status"] != "offline").count() == 6
    });

    cluster.drill(SMALL, 24, "the liar is suspended", |cluster| status(cluster, &liar) == "suspended");
    let lied = told(&cluster, &liar, "wrong");
    // Where another's row was wrong, too, that one was computed again.
    let says = |what: &str| lied["told"].as_str().unwrap().contains(what);
    assert!(says("Its result was wrong") && says("its own fault"), "{lied}");
    // One row gives it away, which the coordinators compute again.
    cluster.drill(SMALL, 6, "the griefer is suspended", |cluster| status(cluster, &griefer) == "suspended");
    let grieved = told(&cluster, &griefer, "wrong");
    assert!(grieved["told"].as_str().unwrap().contains("(row 3 was computed again)"), "{grieved}");
    cluster.drill(SMALL, 6, "the copier has been waited for", |cluster| was_waited_for(cluster, &copier));
    // Nobody waits for it again.
    copying.abort();

    for worker in &cluster.workers {
        let machine = worker.text("machine");
        assert_ne!(status(&cluster, &machine), "suspended");
        let blamed = told(&cluster, &machine, "right");
        if !blamed.is_null() {
            // Others were wrong, or a spot check found all of them right.
            let says = |what: &str| blamed["told"].as_str().unwrap().contains(what);
            assert!(says("not its fault") || says("found them right"), "{blamed}");
        }
    }
    nothing_else_pays(&cluster, &runtime);
}

/// Whether others have waited in vain for what a machine committed to.
fn was_waited_for(cluster: &Cluster, machine: &str) -> bool {
    let told = |part: &Value| part["told"].as_str().unwrap().contains("did not reveal it in time: its own fault");
    parts(cluster, machine).iter().any(told)
}

/// Neither silence nor old results, and neither dawdling nor claims.
fn nothing_else_pays(cluster: &Cluster, runtime: &Runtime) {
    let enrol_as = |way| enrol(runtime, cluster, Driller::new(way));
    let [(sleeper, sleeping), (replayer, _)] = [Way::Sleeper, Way::Replayer].map(enrol_as);
    cluster.drill(SMALL, 12, "one is suspended, the other was waited for", |cluster| {
        status(cluster, &replayer) == "suspended" && was_waited_for(cluster, &sleeper)
    });
    sleeping.abort();

    // Units that take long enough to tell speeds by, and no others.
    cluster.until("nothing is left of those", Cluster::is_drilled);
    let [(claimer, _), (slow, _)] = [Way::Claimer, Way::SlowWalker].map(enrol_as);
    let of =
        |cluster: &Cluster, machine: &str| machines(cluster).into_iter().find(|row| row["machine"] == machine).unwrap();
    let speed = |row: &Value| {
        let known = |speed: &&Value| speed["kernel"] == "igemm" && speed["provisional"] == false;
        row["measured"].as_array().unwrap().iter().find(known).map(|speed| speed["ops_per_s"].as_u64().unwrap())
    };
    cluster.drill(["igemm", "512,512,512,16"], 12, "both have a speed", |cluster| {
        [&claimer, &slow].into_iter().all(|machine| speed(&of(cluster, machine)).is_some())
    });
    // It says that it has eight H100.
    let listed = of(cluster, &claimer);
    assert_eq!((&listed["class"], listed["claimed"]["gpus"].as_array().unwrap().len()), (&"laptop".into(), 8));
    let walked = of(cluster, &slow);
    assert!(speed(&walked) < speed(&listed), "{walked} {listed}");
    assert!([&listed, &walked].iter().all(|row| row["status"] != "suspended"), "{walked} {listed}");
}

/// A party that has three machines of eight is paid for what nobody computed only where it has all of a unit's machines, which it cannot
/// choose, and a part of that is looked at.
#[test]
fn who_colludes_cannot_choose_its_units() {
    const UNITS: usize = 56;
    let mut cluster = Cluster::bootstrap_without_measuring();
    cluster.add_workers(&["0.2", "0.2", "0.2"]);
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let _others = [Way::Claimer, Way::Claimer].map(|way| enrol(&runtime, &cluster, Driller::new(way)));
    let party = Arc::new(Party::default());
    let colluders = [0; 3].map(|_| {
        let (machine, _) = enrol(&runtime, &cluster, Driller::new(Way::Colluder(Arc::clone(&party))));
        party.machines.lock().unwrap().insert(hex::decode(&machine).unwrap());
        machine
    });
    // Whoever is new is drawn first, and among those the party is the majority. Some of it may be found out by now.
    cluster.drill(["fgemm", "384,384,384,4,0"], 12, "every machine is measured", |cluster| {
        let measured =
            |row: &Value| row["measured"].as_array().unwrap().iter().any(|speed| speed["provisional"] == false);
        let known = |row: &&Value| row["status"] == "suspended" || measured(row);
        machines(cluster).iter().filter(known).count() == 8
    });
    let units = ["igemm", "64,64,64,1", "--units", &UNITS.to_string(), "--redundancy", "2"];
    cluster.run(&[&["drill", "publish", "--key", "operator.key"], &units[..]].concat());
    let published = || -> Vec<Value> {
        let units = cluster.run(&["drill", "status", "--units", "100"])["units"].as_array().unwrap().clone();
        units.into_iter().filter(|unit| unit["kernel"] == "igemm").collect()
    };
    cluster.until("all units are decided", |_| {
        let decided = |unit: &Value| ["accepted", "rejected", "void"].iter().any(|state| unit["state"] == *state);
        let ours = published();
        ours.len() >= UNITS && ours.iter().all(decided)
    });
    let members = |unit: &Value| -> Vec<String> {
        let replicas = unit["replicas"].as_array().unwrap().iter();
        replicas.map(|replica| replica["machine"].as_str().unwrap().to_owned()).collect()
    };
    let quorums: Vec<Vec<String>> = published().iter().map(members).collect();
    let theirs = quorums.iter().filter(|quorum| quorum.iter().all(|one| colluders.contains(one))).count() as f64;
    // How many pairs there are by chance, of whom it was, given how often each was drawn: who is busy or late is drawn less.
    let pairs = |of: &dyn Fn(&String) -> bool| {
        let mut drawn = BTreeMap::<&String, f64>::new();
        quorums.iter().flatten().filter(|one| of(one)).for_each(|one| *drawn.entry(one).or_default() += 1.0);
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
    assert!(suspended.iter().all(|machine| colluders.iter().any(|one| machine.contains(one))), "{suspended:?}");
}

/// An honest machine's worker is replaced by one that makes models up. With one other member nobody can tell who is wrong; a model
/// that it made alone is replayed by two others.
#[test]
fn who_makes_models_up_is_not_paid() {
    let mut cluster = Cluster::bootstrap_without_measuring();
    cluster.add_workers(&["0.3", "0.3", "0.3"]);
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let trainings = Trainings::new(&cluster);
    // Four numbers: a weight and a bias for each of two classes.
    let (model, _) = put(&cluster, &[0; 16]);
    Machine::take_over(&mut cluster, 2).serve(&runtime, Liar { model });
    let [honest, liar] = [0, 2].map(|worker| cluster.workers[worker].text("machine"));

    let two = trainings.submit(|_, order| {
        order.machines = 2;
        order.query = format!("machine in [\"{honest}\", \"{liar}\"]");
    });
    trainings.ends_unpaid(&cluster, &two, "undecided", "nobody");
    assert_ne!(status(&cluster, &liar), "suspended");

    let alone = trainings.submit(|_, order| order.query = format!("machine == \"{liar}\""));
    let rejected = trainings.ends_unpaid(&cluster, &alone, "proof_rejected", "provider");
    assert_eq!(rejected.proof.unwrap().verdict, "rejected");
    assert_eq!(status(&cluster, &liar), "suspended");
    assert_ne!(status(&cluster, &honest), "suspended");
}

fn machines(cluster: &Cluster) -> Vec<Value> {
    cluster.run(&["market", "list", "--all"]).as_array().unwrap().clone()
}

pub(crate) fn status(cluster: &Cluster, machine: &str) -> String {
    let all = machines(cluster);
    all.iter().find(|row| row["machine"] == machine).unwrap()["status"].as_str().unwrap().to_owned()
}

/// A machine's part in a unit that is over for it, by state or judgement; null if there is none.
pub(crate) fn told(cluster: &Cluster, machine: &str, how: &str) -> Value {
    let mut mine = parts(cluster, machine).into_iter();
    mine.find(|part| part["state"] == how || part["judgement"] == how).unwrap_or_default()
}

/// A machine's parts in units.
fn parts(cluster: &Cluster, machine: &str) -> Vec<Value> {
    let drilling = cluster.run(&["drill", "status", "--units", "100"]);
    let units = drilling["units"].as_array().unwrap().clone();
    let parts = units.iter().flat_map(|unit| unit["replicas"].as_array().unwrap().clone());
    parts.filter(|part| part["machine"] == machine).collect()
}

/// Lets a cheat join with an account and a key of its own; answers its machine, and what ends its session.
fn enrol(runtime: &Runtime, cluster: &Cluster, habit: impl Behaviour) -> (String, AbortHandle) {
    let (cluster_id, addresses) = (cluster.id(), cluster.addresses());
    let owner = Client::new(cluster_id, &addresses);
    let signer = Signer::generate().unwrap();
    let machine = runtime.block_on(async {
        let account = owner.open(0).await;
        let possession = signer.sign_raw(&[&b"MatrixAI/enrol/v1"[..], &cluster_id[..], &account[..]].concat()).to_vec();
        let gpus = vec![Gpu { model: "NVIDIA H100".to_owned(), ram_bytes: 80 << 30 }; 8];
        let inventory = Some(Inventory { cores: 128, ram_bytes: 1 << 40, gpus, ..Inventory::default() });
        let machine_key = signer.public_key().to_vec();
        let enrol = Kind::EnrolMachine(EnrolMachine { machine_key, possession, inventory });
        owner.execute(vec![enrol]).await.outcomes[0].id.clone()
    });
    let session = Machine { signer, cluster_id, address: addresses[0].clone() }.serve(runtime, habit);
    (hex::encode(machine), session)
}
