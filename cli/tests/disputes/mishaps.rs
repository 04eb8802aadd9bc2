//! An honest machine loses nothing to a pause, a short sleep, a full store or a damaged file, and regains what an outage
//! has cost it.

use super::{
    Market,
    accomplice::{Forger, Slanderer},
    assert_convicted,
};
use crate::{
    cheating::status,
    harness::{
        Cluster, DEADLINE,
        machine::{Behaviour, Machine},
        minor,
        trainings::Trainings,
        until,
    },
    inference::{INFER, cached_model, random_model},
    language_models::{add_buyer, buyer},
};
use matrixai_proto::v1::{assignment::Task, command::Kind};
use serde_json::Value;
use std::{
    fs,
    io::Write as _,
    process::Stdio,
    sync::{Arc, mpsc},
};
use tokio::sync::Semaphore;

/// The limit of the store and its reserve for evidence, in bytes.
const STORE_BYTES: usize = 4 << 20;

/// A machine that waits for a permit before its first move, and then uploads this many bytes of evidence.
struct Delayed<B>(B, Arc<Semaphore>, usize);

impl<B: Behaviour> Behaviour for Delayed<B> {
    async fn respond(&self, machine: &Machine, task: Task) -> Option<Kind> {
        self.0.respond(machine, task).await
    }

    async fn before_move(&self, machine: &Machine, dispute: &[u8]) {
        if self.1.acquire().await.is_ok() {
            self.1.close();
            machine.store_for(dispute.to_vec(), vec![0; self.2]).await;
        }
    }
}

/// A lying verifier that announces its first check of an answer, and waits for a permit before it objects.
struct PatientSlanderer {
    received: mpsc::Sender<()>,
    release: Arc<Semaphore>,
}

impl Behaviour for PatientSlanderer {
    async fn respond(&self, machine: &Machine, task: Task) -> Option<Kind> {
        if matches!(task, Task::CheckAnswer(_)) && !self.release.is_closed() {
            self.received.send(()).unwrap();
            self.release.acquire().await.unwrap().forget();
            self.release.close();
        }
        Slanderer.respond(machine, task).await
    }
}

/// Waits for a dispute in which the first worker is the defender and satisfies `holds`, and returns it.
fn await_defence(market: &Market, what: &str, holds: fn(&Value) -> bool) -> Value {
    let machine = market.machine(0);
    let find = |cluster: &Cluster| {
        let disputes = cluster.run(&["dispute", "list", "--machine", &machine]);
        let is_wanted =
            |of: &&Value| of["defender"]["machine"] == machine && holds(&of["defender"]);
        disputes.as_array().unwrap().iter().find(is_wanted).cloned()
    };
    market.cluster.until(what, |cluster| find(cluster).is_some());
    find(&market.cluster).unwrap()
}

/// Returns the money of the first worker's owner, including what is reserved.
fn funds(market: &Market) -> i128 {
    let lines = market.cluster.run(&["account", "statement", "--all", "--key=trainer-1.key"]);
    let change = |line: &Value| minor(&line["balance_change"]) + minor(&line["held_change"]);
    lines.as_array().unwrap().iter().map(change).sum()
}

#[test]
fn a_provider_that_sleeps_when_a_dispute_opens_wins_it_after_waking() {
    let mut market = Market::new(&["0.3"; 2], 4);
    let ((received, has_check), release) = (mpsc::channel(), Arc::new(Semaphore::new(0)));
    market.script(1, PatientSlanderer { received, release: Arc::clone(&release) });
    let (cluster, placement, before) = (&market.cluster, market.placement(0, 1), funds(&market));
    let line = format!("{INFER} --out answers --machines 1 {placement} --yes --key buyer.key");
    let mut command = cluster.command(&line.split(' ').collect::<Vec<_>>());
    let mut client = command.stdout(Stdio::null()).spawn().unwrap();
    has_check.recv_timeout(DEADLINE).unwrap();
    cluster.workers[0].freeze();
    cluster.until("the provider is offline", |_| status(cluster, &market.machine(0)) == "offline");

    release.add_permits(1);
    let waiting = await_defence(&market, "the provider has to move", |of| of["due_ms"].is_u64());
    assert!(waiting["rounds"][0]["defender"].is_null(), "{waiting}");

    cluster.workers[0].thaw();
    let won = market.assert_lost(1);
    assert!(won["defender"]["silent"] == false && won["escrow"].is_null(), "{won}");
    market.assert_bisected(&won);
    assert!(client.wait().unwrap().success());
    assert!(funds(&market) >= before);
    market.assert_unharmed(0);
}

/// A round about an answer allows half an hour for loading the model, so this test uses a training. Such a
/// dispute opens only after the provider has opened its trace, so the sleep begins just after that.
#[test]
fn a_provider_that_sleeps_beyond_its_clock_loses_at_most_the_pay_and_the_cost() {
    let mut market = Market::new(&["0.3"; 2], 2);
    let release = Arc::new(Semaphore::new(0));
    // The clocks then hold only the allowance for each round.
    market.cluster.run(&["admin", "outage", "0s", "--key", "operator.key"]);
    market.script(1, Delayed(Slanderer, Arc::clone(&release), 1));
    let (cluster, before) = (&market.cluster, funds(&market));
    let job = hex::encode(market.submit_table(0, 1));
    cluster.wait_for_event("job.disputed", &job);
    cluster.workers[0].freeze();
    release.add_permits(1);

    let lost = await_defence(&market, "the provider loses by silence", |of| of["silent"] == true);
    assert!(lost["verdict"] == "defender_lost" && lost["defender"]["convicted"] == false, "{lost}");
    assert_eq!(lost["escrow"]["machine"], market.machine(0), "{lost}");
    assert_eq!(status(cluster, &market.machine(0)), "offline");
    // `before` includes the deposit, and none of the job's pay.
    assert!(funds(&market) >= before - minor(&lost["cost"]), "{lost}");

    cluster.workers[0].thaw();
    assert_convicted(cluster, &market.machine(1));
    cluster.wait_for_event("job.vindicated", &job);
    market.assert_unharmed(0);
}

#[test]
fn a_paused_verifier_convicts_a_forger_although_the_store_is_full_and_a_pardon_readmits_it() {
    let config =
        format!("[artifacts]\nbytes_max = {STORE_BYTES}\nevidence_bytes = {STORE_BYTES}\n");
    let mut market = Market::on(Cluster::builder().config(&config), &["0.3"; 2], 2);
    // The forger's clock must outlast the filling of the store.
    market.cluster.run(&["admin", "outage", "600", "--key", "operator.key"]);
    let release = Arc::new(Semaphore::new(0));
    market.script(1, Delayed(Forger::of_round(0), Arc::clone(&release), 2 * STORE_BYTES));
    let (cluster, job) = (&market.cluster, market.submit_table(1, 0));
    cluster.wait_for_event("job.disputed", &hex::encode(&job));
    cluster.run(&["worker", "pause", "--now", "--data", "worker-1/data"]);
    cluster.until("the verifier is offline", |_| status(cluster, &market.machine(0)) == "offline");
    let refused = (6..22).rev().filter(|power| {
        fs::write(cluster.home.path().join("filler"), vec![1; 1 << power]).unwrap();
        buyer(cluster, "artifact put filler").is_err()
    });
    assert!(refused.count() > 0, "the store is not full");

    release.add_permits(1);
    let nobody = hex::encode([0; 20]);
    cluster.wait_for_event("disputes.stalled", &nobody);
    market.assert_bisected(&market.assert_lost(1));
    assert_eq!(status(cluster, &market.machine(0)), "offline");
    market.assert_unharmed(0);
    let log = cluster.home.path().join("worker-1/log.txt");
    until("the verdict is logged", || {
        fs::read_to_string(&log).unwrap().contains("has its verdict")
    });
    let closed = cluster.follow(&job, "it is closed", |job| job.closed_ms > 0);
    assert_eq!(closed.shares[0].forfeiture, "proven_wrong");

    let forger = market.machine(1);
    cluster.run(&["admin", "pardon", &forger, "--key", "operator.key"]);
    cluster.run(&["offer", "make", &forger, "--price", "0.4", "--key", "trainer-2.key"]);
    cluster.wait_for_event("disputes.resumed", &nobody);
}

#[test]
fn a_paused_provider_opens_its_traces() {
    let mut cluster = Cluster::start();
    cluster.add_workers(&["0.3"; 2]);
    let [provider, verifier] = [0, 1].map(|worker| cluster.workers[worker].text("machine"));
    let pause = |data: &str, machine: &str| {
        cluster.run(&["worker", "pause", "--now", "--data", data]);
        cluster.until("the machine is offline", |_| status(&cluster, machine) == "offline");
    };
    // The replays wait for the only verifier, so the provider is paused before they are reported.
    pause("worker-2/data", &verifier);
    let job = Trainings::new(&cluster).submit(|spec, _| spec.rounds = 2);
    cluster.follow(&job, "it is being verified", |job| job.state == "verifying");
    pause("worker-1/data", &provider);
    cluster.run(&["worker", "resume", "--data", "worker-2/data"]);
    let closed = cluster.follow(&job, "it is closed", |job| job.closed_ms > 0);
    let states = Vec::from_iter(closed.proof.unwrap().replayed.into_iter().map(|of| of.state));
    assert_eq!((&*closed.state, states), ("settled", vec!["equal".to_owned(); 2]));
    assert_eq!(status(&cluster, &provider), "offline");
}

#[test]
fn a_model_that_is_damaged_in_use_gives_no_false_answer() {
    let market = Market::new(&["0.1"], 200);
    let cluster = &market.cluster;
    let submitted =
        buyer(cluster, &format!("{INFER} --out answers --machines 1 --detach")).unwrap();
    let job = hex::decode(submitted["market"]["jobs"][0].as_str().unwrap()).unwrap();
    cluster.follow(&job, "the machine answers", |job| job.array.iter().any(|array| array.done > 0));
    let mut model = fs::File::options().write(true).open(cached_model(cluster, 0)).unwrap();
    model.write_all(&random_model(2)).unwrap();
    buyer(cluster, "infer --out answers").unwrap();
    buyer(cluster, "proof verify answers --all").unwrap();
    let log = fs::read_to_string(cluster.home.path().join("worker-1/log.txt")).unwrap();
    assert!(log.contains("has changed while it was in use"), "{log}");
    market.assert_unharmed(0);
}

#[test]
fn a_provider_that_returns_after_losing_by_silence_convicts_the_liar_and_is_vindicated() {
    let mut market = Market::new(&["0.3"; 2], 2);
    let release = Arc::new(Semaphore::new(0));
    // The clocks then hold only the allowance for each round.
    market.cluster.run(&["admin", "outage", "0s", "--key", "operator.key"]);
    market.script(1, Delayed(Slanderer, Arc::clone(&release), 1));
    let job = hex::encode(market.submit_table(0, 1));
    market.cluster.wait_for_event("job.disputed", &job);
    market.cluster.workers[0].kill();
    release.add_permits(1);
    market.cluster.wait_for_event("job.dispute_ended", &job);
    let disputes = market.cluster.run(&["dispute", "list", "--machine", &market.machine(0)]);
    let is_silent = |of: &&Value| of["defender"]["silent"] == true;
    let lost = disputes.as_array().unwrap().iter().find(is_silent).expect("a verdict by silence");
    let reopen = format!("dispute reopen {}", lost["id"].as_str().unwrap());
    let (_, message) = buyer(&market.cluster, &reopen).unwrap_err();
    assert!(message.contains("needs no new challenge"), "{message}");

    market.cluster.workers[0].restart();
    assert_convicted(&market.cluster, &market.machine(1));
    market.cluster.wait_for_event("job.vindicated", &job);
    let (code, message) = buyer(&market.cluster, &reopen).unwrap_err();
    assert!(code == 1 && message.contains("the recomputed result is correct"), "{message}");
    market.assert_unharmed(0);
}

#[test]
fn a_training_that_waits_for_a_full_store_is_paid_when_there_is_space() {
    let config = format!("[artifacts]\nbytes_max = {STORE_BYTES}\n");
    let mut cluster = add_buyer(Cluster::builder().config(&config).start());
    cluster.add_workers(&["0.3"; 2]);
    let trainings = Trainings::new(&cluster);
    let refused = (0..23).rev().filter(|power| {
        fs::write(cluster.home.path().join("filler"), vec![1; 1 << power]).unwrap();
        buyer(&cluster, "artifact put filler").is_err()
    });
    assert!(refused.count() > 0, "the store is not full");
    let job = trainings.submit(|spec, _| spec.rounds = 2);
    let waiting = cluster.follow(&job, "it waits for space", |job| job.reason.contains("are full"));
    // The watcher is told before the first deadline passes.
    let events = cluster.run(&["job", "events", &hex::encode(waiting.id)]).to_string();
    assert!(!events.contains("job.store_full"), "{events}");

    cluster.configure("");
    cluster.coordinators.iter_mut().for_each(|coordinator| coordinator.kill());
    cluster.coordinators.iter_mut().for_each(|coordinator| coordinator.restart());
    assert_eq!(cluster.follow(&job, "it is closed", |job| job.closed_ms > 0).state, "settled");
    cluster.wait_for_event("trainings.resumed", &hex::encode([0; 20]));
}
