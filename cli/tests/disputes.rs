//! Disputes on clusters of real processes: one honest machine beats the buyer's lying verifiers, and
//! one honest verifier or the buyer convicts a lying provider.
//!
//! The files on each kind of work have the lying providers of rounds, steps, answers and WASI tasks.
#![allow(clippy::unwrap_used)]

mod accomplice;
mod alerts;
mod mishaps;
mod rollback;

use crate::{
    cheating::status,
    harness::{
        Cluster,
        builder::ClusterBuilder,
        machine::{Behaviour, Machine},
        minor, needs,
        person::Person,
        trainings::share,
        until,
    },
    inference::{INFER, ask, files_below, furnish, swap_model},
    language_models::{add_buyer, buyer},
    planners::{TABLE, serve},
    steps::liar::FalseChecks,
    verified::{ECHO, compile, liar::FalseResults},
};
use accomplice::{Forger, Held, Slanderer};
use matrixai_proto::v1::Job;
use serde_json::{Value, json};
use std::{
    fs,
    io::{BufRead as _, BufReader},
    process::Stdio,
    sync::{Arc, mpsc},
};
use tokio::{
    runtime::{Builder, Runtime},
    sync::Semaphore,
};

const STAGES: &str = "train --model model.gguf --data counting.jsonl --batch 2 --seed 5";
/// The deposit of each machine, in MAI.
const DEPOSIT: &str = "2";

/// A cluster whose machines have deposits and different owners, and whose pay stays locked.
struct Market {
    cluster: Cluster,
    runtime: Runtime,
}

impl Market {
    fn new(limits: &[&str], requests: usize) -> Self {
        Self::on(Cluster::builder(), limits, requests)
    }

    fn on(builder: ClusterBuilder, limits: &[&str], requests: usize) -> Self {
        let mut cluster = add_buyer(builder.dispute_s(3600).start());
        cluster.add_workers(limits);
        furnish(&cluster, requests);
        fs::write(
            cluster.home.path().join("houses.csv"),
            include_bytes!("../tables/tests/data/houses.csv"),
        )
        .unwrap();
        cluster.run(&["admin", "stake", DEPOSIT, "--key", "operator.key"]);
        for (number, worker) in (1..).zip(&cluster.workers) {
            let key = format!("--key=trainer-{number}.key");
            cluster.run(&["faucet", "10", &key]);
            cluster.run(&["offer", "make", &worker.text("machine"), "--price", "0.4", &key]);
        }
        Self {
            cluster,
            runtime: Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap(),
        }
    }

    fn machine(&self, worker: usize) -> String {
        self.cluster.workers[worker].text("machine")
    }

    fn script(&mut self, worker: usize, behaviour: impl Behaviour) {
        Machine::take_over(&mut self.cluster, worker).serve(&self.runtime, behaviour);
    }

    /// Waits until these workers are for rent, and returns a query that selects them.
    fn only(&self, workers: &[usize]) -> String {
        let machines: Vec<String> = workers.iter().map(|worker| self.machine(*worker)).collect();
        self.cluster.until("the machines are for rent", |cluster| {
            let offered = cluster.run(&["market", "list"]).to_string();
            machines.iter().all(|machine| offered.contains(machine))
        });
        machines
            .iter()
            .map(|machine| format!("machine==\"{machine}\""))
            .collect::<Vec<_>>()
            .join("||")
    }

    /// Returns the options that give a job to one worker, and let only another verify it.
    fn placement(&self, provider: usize, verifier: usize) -> String {
        format!("--where {} --verifiers {}", self.only(&[provider]), self.only(&[verifier]))
    }

    /// Runs the job of [`Self::submit_table`], and returns it when it has closed.
    fn train_table(&self, provider: usize, verifier: usize) -> Job {
        let job = self.submit_table(provider, verifier);
        self.cluster.follow(&job, "it is closed", |job| job.closed_ms > 0)
    }

    /// Submits the training of an MLP in five segments, of which the first and the last are replayed.
    fn submit_table(&self, provider: usize, verifier: usize) -> Vec<u8> {
        let job = "[data]\nfile = 'houses.csv'\nlabel = 'kind'\n[training]\nvirtual_workers = 1\nrounds = 5\nspot_checks = 0\n[order]\ntotal_limit = '1'\nmachines = 1";
        fs::write(self.cluster.home.path().join("table.toml"), job).unwrap();
        let line = format!("job submit table.toml {}", self.placement(provider, verifier));
        hex::decode(buyer(&self.cluster, &line).unwrap()["job"].as_str().unwrap()).unwrap()
    }

    /// Returns the sum of the changes with this cause in the statement of a worker's owner.
    fn booked(&self, worker: usize, cause: &str, field: &str) -> i128 {
        let key = format!("--key=trainer-{}.key", worker + 1);
        let statement = self.cluster.run(&["account", "statement", "--all", &key]);
        let lines = statement.as_array().unwrap().iter().filter(|line| line["cause"] == cause);
        lines.map(|line| minor(&line[field])).sum()
    }

    /// Asserts that a worker has lost a game and its deposit, and that an audit agrees.
    fn assert_lost(&self, worker: usize) -> Value {
        let dispute = assert_convicted(&self.cluster, &self.machine(worker));
        assert_eq!(
            self.booked(worker, "slash", "held_change"),
            -minor(&json!(DEPOSIT)),
            "{dispute}"
        );
        // A verifier's dispute about a WASI task is free, because no machine repeats any work.
        let is_free = dispute["subject"].as_str().unwrap().starts_with("the result of task")
            && !dispute["challenger"]["machine"].is_null();
        assert_eq!(
            (&dispute["paid"], minor(&dispute["cost"]) == 0),
            (&dispute["cost"], is_free),
            "{dispute}"
        );
        dispute
    }

    /// Asserts that the referee has recomputed one step of a dispute, and that the buyer can repeat that.
    fn assert_bisected(&self, dispute: &Value) {
        let audit =
            buyer(&self.cluster, &format!("audit dispute {}", dispute["id"].as_str().unwrap()))
                .unwrap();
        assert!(
            audit["equal"] == true && audit["rounds"].as_array().unwrap().len() > 1,
            "{dispute} {audit}"
        );
    }

    /// Asserts that a worker is in good standing, and has forfeited neither a rental nor its deposit.
    fn assert_unharmed(&self, worker: usize) {
        let (machine, orders) =
            (self.machine(worker), buyer(&self.cluster, "order list --all").unwrap());
        assert_ne!(status(&self.cluster, &machine), "suspended");
        assert_eq!(self.booked(worker, "slash", "held_change"), 0);
        for rental in
            orders["agreements"].as_array().unwrap().iter().filter(|of| of["machine"] == machine)
        {
            assert!(rental["closed"] != "proof_rejected" && rental["earned"] != "0", "{rental}");
        }
        self.cluster.assert_conserved();
    }
}

/// Waits until a dispute has proven a machine wrong, asserts that the machine is suspended, and
/// returns that dispute.
pub(crate) fn assert_convicted(cluster: &Cluster, machine: &str) -> Value {
    let lost = |cluster: &Cluster| {
        let is_lost = |dispute: &&Value| {
            ["defender", "challenger"].iter().any(|side| {
                dispute[side]["machine"] == machine && dispute[side]["convicted"] == true
            })
        };
        cluster
            .run(&["dispute", "list", "--machine", machine])
            .as_array()
            .unwrap()
            .iter()
            .find(is_lost)
            .cloned()
    };
    cluster.until("the machine has lost a dispute", |cluster| lost(cluster).is_some());
    assert_eq!(status(cluster, machine), "suspended");
    lost(cluster).unwrap()
}

#[test]
fn the_buyers_lying_verifiers_cannot_take_the_pay_for_a_training() {
    let mut market = Market::new(&["0.3"; 5], 2);
    // The spare is the fastest machine, so that the order admits it however the measured speeds vary.
    let [honest, first, second, liar, spare] =
        market.cluster.workers_by_speed().try_into().unwrap();
    market.script(first, Slanderer);
    market.script(second, Slanderer);
    let release = Arc::new(Semaphore::new(0));
    market.script(liar, FalseChecks::new(market.cluster.addresses(), Arc::clone(&release)));
    let assert_paid = |receipt: &Value, out: &str| {
        let own = share(receipt, &market.machine(honest));
        assert!(own["standing"] == "active" && minor(&own["paid"]) > 0, "{receipt}");
        assert_eq!(market.cluster.run(&["proof", "verify", out])["holds"], true);
    };
    let language = "train --data counting.jsonl --layers 1 --width 32 --heads 2 --batch 2";
    // A round is paid by the ledger's clock, so it must outlast a tick of that clock.
    let in_rounds = format!("{language} --steps 128 --sync rounds");
    for (verifier, training) in [first, second].into_iter().zip([TABLE.to_owned(), in_rounds]) {
        let (placement, out) = (market.placement(honest, verifier), format!("model-{verifier}"));
        let line = format!("{training} --machines 1 {placement} --out {out}");
        assert_paid(&buyer(&market.cluster, &line).unwrap(), &out);
        market.assert_bisected(&market.assert_lost(verifier));
    }

    // The members of a step-synchronous job check each other. The spare is offered after the match, so
    // that the liar becomes a member. It must be on offer before the verdict, because the honest member
    // would otherwise check its own shares, and the proof would hold only with `--all`.
    let line = format!(
        "{language} --steps 8 --sync step --machines 2 --where {} --detach",
        market.only(&[honest, liar, spare])
    );
    let key = &format!("--key=trainer-{}.key", spare + 1);
    for offer in market.cluster.run(&["offer", "list", "--mine", key]).as_array().unwrap() {
        market.cluster.run(&["offer", "withdraw", offer["offer"].as_str().unwrap(), key]);
    }
    let submitted = buyer(&market.cluster, &line).unwrap();
    let job = submitted["job"].as_str().unwrap();
    let id = hex::decode(job).unwrap();
    market.cluster.follow(&id, "it has two members", |job| job.shares.len() == 2);
    market.cluster.run(&["offer", "make", &market.machine(spare), "--price", "0.4", key]);
    market.only(&[spare]);
    release.add_permits(1);
    market.assert_bisected(&market.assert_lost(liar));
    market.cluster.follow(&id, "it is closed", |job| job.closed_ms > 0);
    let receipt = buyer(&market.cluster, &format!("job result {job} --model steps")).unwrap();
    let events = || market.cluster.run(&["job", "events", job]);
    assert_eq!(share(&receipt, &market.machine(spare))["standing"], "active", "{}", events());
    assert_paid(&receipt, "steps");
    assert!(market.booked(honest, "dispute_cost", "balance_change") > 0);
    market.assert_unharmed(honest);
}

#[test]
fn the_buyers_lying_verifiers_cannot_take_the_pay_for_answers_stages_or_tasks() {
    let mut market = Market::new(&["0.3"; 5], 4);
    (1..=3).for_each(|worker| market.script(worker, Slanderer));

    let result = buyer(
        &market.cluster,
        &format!("{INFER} --out answers --machines 1 {}", market.placement(0, 1)),
    )
    .unwrap();
    assert_eq!(result["answered"], 4, "{result}");
    let left_s = result["market"]["challenge_s"].as_u64();
    assert!(left_s.is_some_and(|left_s| (3_000..=3_600).contains(&left_s)), "{result}");
    market.assert_bisected(&market.assert_lost(1));
    let (code, message) = buyer(&market.cluster, "dispute open answers --all").unwrap_err();
    assert!(code == 1 && message.contains("every recomputed result is correct"), "{message}");

    let server = serve(&market.cluster, &market.placement(0, 2));
    ask(&server, 0);
    market.assert_bisected(&market.assert_lost(2));
    assert_eq!(ask(&server, 1).1, [market.machine(0)]);
    server.stop("-INT");

    let (stages, verifier) = (market.only(&[0, 4]), market.only(&[3]));
    let line = format!(
        "{STAGES} --steps 2 --stages 2 --out staged --where {stages} --verifiers {verifier}"
    );
    buyer(&market.cluster, &line).unwrap();
    market.assert_bisected(&market.assert_lost(3));

    if let Some(clang) = needs::program("clang") {
        let user = Person::new(&market.cluster, "user");
        user.stdout_of("faucet 100", "");
        let module = compile(clang, &user, ECHO);
        market.script(
            4,
            FalseResults::new(&market.machine(4), &module, 2, |record| record.stdout[0] ^= 1)
                .always(),
        );
        let job = user.json(
            &format!(
                "run --wasm p.wasm --tasks 2 --verify 1 --budget 1 --yes {} --",
                market.placement(0, 4)
            ),
            "{index}",
        );
        assert_eq!(
            (&job["state"], &job["results"][1]["stdout"]),
            (&json!("completed"), &json!("1\n")),
            "{job}"
        );
        market.assert_lost(4);
    }
    market.assert_unharmed(0);
}

#[test]
fn one_verifier_convicts_the_forger_of_a_table_and_of_a_stage() {
    let mut market = Market::on(Cluster::builder().replicated(), &["0.3"; 4], 2);
    market.script(1, Forger::of_round(0));
    let rejected = market.train_table(1, 0);
    assert_eq!(rejected.closed, "proof_rejected", "{}", rejected.reason);
    market.assert_bisected(&market.assert_lost(1));
    let cache = market.cluster.home.path().join("worker-1/data/artifacts");
    until("the verifier has deleted the job's files", || files_below(&cache).is_empty());

    // A stage's weights change on its disk while it trains.
    let train = format!("{STAGES} --steps 150");
    let here = buyer(&market.cluster, &format!("{train} --sync step --here --out here")).unwrap();
    let line = format!("{train} --stages 2 --out staged --yes --key buyer.key");
    let mut command = market.cluster.command(&line.split(' ').collect::<Vec<_>>());
    let mut training = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut notes = BufReader::new(training.stderr.take().unwrap()).lines().map(Result::unwrap);
    notes.find(|note| note.starts_with("step 1")).unwrap();
    let job = hex::decode(buyer(&market.cluster, "job list").unwrap()[0]["job"].as_str().unwrap())
        .unwrap();
    let stage = market.cluster.follow(&job, "it exists", |_| true).array.unwrap().members.remove(0);
    let liar = crate::inference::worker_of(&market.cluster, &hex::encode(stage.machine));
    let files = files_below(&market.cluster.home.path().join(format!("worker-{}/data", liar + 1)));
    let stages = files.iter().filter(|path| path.parent().unwrap().ends_with("model-stages"));
    // The machine may be fetching the other stage for a check, and then renames that `.part` file.
    for path in stages.filter(|path| path.extension().is_none()) {
        crate::inference::falsify_weights(path);
    }
    let notes: Vec<String> = notes.collect();
    let printed = String::from_utf8(training.wait_with_output().unwrap().stdout).unwrap();
    let staged: Value = printed.lines().last().unwrap().parse().unwrap();
    assert!(!here["root"].is_null() && staged["root"] == here["root"], "{staged} {notes:?}");
    // The machine plays with verified files, and so refutes its own result without a bisection.
    market.assert_lost(liar);
    // The measured speeds decide which machines get the stages, so any of these can be the liar.
    [0, 2, 3].into_iter().filter(|of| *of != liar).for_each(|of| market.assert_unharmed(of));
}

#[test]
fn a_buyer_convicts_the_forgers_that_no_check_has_caught() {
    let mut market = Market::new(&["0.3", "0.3", "0.1", "0.3"], 200);
    let challenge = |market: &Market, directory: &str, liar: usize| {
        let (_, message) =
            buyer(&market.cluster, &format!("proof verify {directory} --all")).unwrap_err();
        assert!(message.contains(&format!("matrixai dispute open {directory}")), "{message}");
        let (_, message) =
            buyer(&market.cluster, &format!("dispute open {directory} --all --max-bond 0"))
                .unwrap_err();
        assert!(message.contains("--max-bond"), "{message}");
        let dispute = buyer(&market.cluster, &format!("dispute open {directory} --all")).unwrap();
        assert_eq!(dispute["id"], market.assert_lost(liar)["id"]);
    };

    // A segment is paid by the ledger's clock, which may not tick at all during so small a training.
    let ((received, has_task), release) = (mpsc::channel(), Arc::new(Semaphore::new(0)));
    let behaviour = Forger::of_round(2);
    market.script(1, Held { behaviour, received, release: Arc::clone(&release) });
    let id = market.submit_table(1, 0);
    has_task.recv().unwrap();
    let now_ms = |cluster: &Cluster| cluster.status(0)["now_ms"].as_u64().unwrap();
    let held_ms = now_ms(&market.cluster);
    market.cluster.until("the ledger's clock has advanced", |of| now_ms(of) > held_ms + 500);
    release.add_permits(1);
    let settled = market.cluster.follow(&id, "it is closed", |job| job.closed_ms > 0);
    assert_eq!(settled.state, "settled", "{}", settled.reason);
    let job = hex::encode(settled.id);
    buyer(&market.cluster, &format!("proof make table --job {job}")).unwrap();
    let subscriber = crate::portal::Subscriber::start(&market.cluster, "buyer.key");
    challenge(&market, "table", 1);
    let decided = subscriber.first("dispute.decided");
    assert_eq!(
        [&decided["job"], &decided["subject"], &decided["verdict"]],
        [job.as_str(), "segment 2", "defender_lost"]
    );
    let receipt =
        Person::new(&market.cluster, "reader").stdout_of(&format!("job result {job}"), "");
    assert!(receipt.contains("Verified  no: the challenge of segment 2 was upheld"), "{receipt}");
    assert!(market.booked(1, "pay_returned", "balance_change") < 0);

    // A batch on a single machine has no verifier.
    let submitted = buyer(
        &market.cluster,
        &format!("{INFER} --out answers --machines 1 --detach --where {}", market.only(&[2])),
    );
    let id = hex::decode(submitted.unwrap()["market"]["jobs"][0].as_str().unwrap()).unwrap();
    market
        .cluster
        .follow(&id, "the machine answers", |job| job.array.iter().any(|array| array.done > 0));
    swap_model(&market.cluster, 2);
    buyer(&market.cluster, "infer --out answers").unwrap();
    challenge(&market, "answers", 2);
    // A new sample finds other wrong answers, which the ledger would refuse to examine.
    let repeated = buyer(&market.cluster, "dispute open answers").unwrap();
    assert_eq!(repeated["id"], market.assert_lost(2)["id"]);
    // The rejected answers are ordered again.
    let line = format!("infer --out answers --yes --machines 1 --where {}", market.only(&[0]));
    buyer(&market.cluster, &line).unwrap();
    buyer(&market.cluster, "proof verify answers --all").unwrap();

    if let Some(clang) = needs::program("clang") {
        let user = Person::new(&market.cluster, "user");
        let module = compile(clang, &user, ECHO);
        fs::write(market.cluster.home.path().join("p.wasm"), &module).unwrap();
        market.script(
            3,
            FalseResults::new(&market.machine(3), &module, 2, |record| record.stdout[0] ^= 1)
                .always(),
        );
        let line = format!(
            "--key=buyer.key run --wasm p.wasm --tasks 2 --rent 1 --price 1 --total 2 --where {} -- {{index}}",
            market.only(&[3])
        );
        let job = market.cluster.run(&line.split(' ').collect::<Vec<_>>())["job"].clone();
        buyer(&market.cluster, &format!("proof make receipt --job {}", job.as_str().unwrap()))
            .unwrap();
        challenge(&market, "receipt", 3);
    }
    market.assert_unharmed(0);
}
