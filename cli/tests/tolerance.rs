//! Four real coordinators tolerate a dishonest one. The misbehaviour exists only in this test binary, which
//! takes over one coordinator's key.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod front;

mod leader;
mod load;
mod services;

use crate::harness::interposer;
use crate::harness::{
    Cluster, PROGRAM, Process,
    client::Client,
    images, minor, needs,
    person::Person,
    prometheus::{self, Prometheus},
};
use front::Front;
use leader::{LIAR, Liar, Lie};
use load::Load;
use matrixai_proto::{
    envelope::Signer,
    v1::{Transfer, command::Kind},
};
use serde_json::{Value, json};
use std::{
    fs,
    path::Path,
    process::Stdio,
    sync::{Arc, Mutex, atomic::Ordering},
    time::Instant,
};
use tokio::runtime::Runtime;

const MAI: i128 = 1_000_000_000;

fn seed(file: &Path) -> [u8; 32] {
    hex::decode(fs::read_to_string(file).unwrap().trim()).unwrap().try_into().unwrap()
}

fn balance(person: &Person) -> i128 {
    minor(&person.json("account show", "")["balance"])
}

/// Returns a person with 100 MAI, and one without money.
fn payer_and_payee(cluster: &Cluster) -> (Person, Person) {
    let (payer, payee) = (Person::new(cluster, "payer"), Person::new(cluster, "payee"));
    payer.stdout_of("faucet 100", "");
    (payer, payee)
}

fn pay(payer: &Person, payee: &Person) {
    payer.stdout_of(&format!("account transfer {} 1", payee.account), "");
}

fn restart_all(cluster: &mut Cluster) {
    cluster.coordinators.iter_mut().for_each(Process::kill);
    cluster.coordinators.iter_mut().for_each(Process::restart);
}

/// Hands the leadership to the liar, until it has lied.
fn let_lead(cluster: &Cluster, liar: &Liar) {
    while !liar.has_lied() {
        let mut transfer = cluster.command(&[
            "cluster",
            "transfer-leader",
            &LIAR.to_string(),
            "--key",
            "operator.key",
        ]);
        let transfer =
            Mutex::new(transfer.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
        cluster.until("the liar leads", |_| {
            liar.has_lied() || transfer.lock().unwrap().try_wait().unwrap().is_some()
        });
        let mut transfer = transfer.into_inner().unwrap();
        transfer.kill().ok();
        transfer.wait().unwrap();
    }
}

#[test]
fn a_lying_leader_is_deposed_or_convicted_and_the_runbook_recovers_from_it() {
    let mut cluster = Cluster::bootstrap_four("1");
    let (payer, payee) = payer_and_payee(&cluster);
    let (addresses, home) = (cluster.addresses(), cluster.home.path().to_owned());
    let data = |node: u64| format!("coordinator-{node}/data");
    drop(cluster.coordinators.pop());
    let (genesis, key) = (
        fs::read(home.join(data(LIAR)).join("genesis")).unwrap(),
        seed(&home.join(data(LIAR)).join("node.key")),
    );

    let refusal = |cluster: &Cluster, args: &[&str]| cluster.attempt(args).unwrap_err().1;
    assert!(refusal(&cluster, &["cluster", "evidence"]).contains("no coordinator has evidence"));
    assert!(
        refusal(&cluster, &["cluster", "recover", "--data", &data(LIAR)]).contains("no evidence")
    );

    let load = Load::start(cluster.id(), &addresses[..3]);
    let theft = Transfer {
        to: hex::decode(&payee.account).unwrap(),
        amount: (50 * MAI).to_string(),
        ..Default::default()
    };
    let mut forged = Client::new(cluster.id(), &[]).seal(vec![Kind::Transfer(theft)]);
    forged.key = hex::decode(payer.json("account key", "")["key"].as_str().unwrap()).unwrap();
    for (paid, lie) in (1..).zip([Lie::Forges(forged), Lie::MovesTheClock, Lie::Censors]) {
        // A restart ends the distrust that the previous lie has earned.
        restart_all(&mut cluster);
        let (name, liar) = (lie.name(), Liar::start(&genesis, key, &addresses, lie));
        let_lead(&cluster, &liar);
        let started = Instant::now();
        pay(&payer, &payee);
        println!("after {name}, a transfer took {:.1} s", started.elapsed().as_secs_f64());
        assert_eq!(balance(&payee), paid * MAI, "{name}");
        let status = cluster.status(0);
        assert!(
            status["leader"] != LIAR
                && status["now_ms"].as_u64().unwrap()
                    < status["clock_ms"].as_u64().unwrap() + 60_000,
            "{status}"
        );
    }

    restart_all(&mut cluster);
    let liar = Liar::start(&genesis, key, &addresses, Lie::Equivocates);
    let_lead(&cluster, &liar);
    cluster.until("there is evidence", |cluster| cluster.attempt(&["cluster", "evidence"]).is_ok());
    drop(liar);
    assert_eq!(cluster.run(&["verify", "evidence.json"])["lie"], "equivocation");
    cluster.until("the status names the liar", |cluster| {
        cluster.status(1)["nodes"][3]["equivocated"] == true
    });

    // These are the steps of "A coordinator has lied" in the runbook.
    let recover = |cluster: &Cluster, node: u64, reports: &[u64]| {
        let reports =
            reports.iter().map(|of| format!(" --report node-{of}.report")).collect::<String>();
        let line =
            format!("cluster recover --data {} --evidence evidence.json{reports}", data(node));
        cluster.attempt(&line.split(' ').collect::<Vec<_>>()).map_err(|(_, message)| message)
    };
    assert!(recover(&cluster, 1, &[]).unwrap_err().contains("in use"));
    cluster.coordinators.iter_mut().for_each(Process::kill);
    assert!(recover(&cluster, LIAR, &[]).unwrap_err().contains("accuses this coordinator itself"));
    (1..=3).for_each(|node| assert_eq!(recover(&cluster, node, &[]).unwrap()["accused"], LIAR));
    assert!(
        cluster.coordinators[0]
            .respawn(Path::new(PROGRAM))
            .unwrap_err()
            .contains("cluster recover")
    );
    assert!(recover(&cluster, 1, &[1, 2]).unwrap_err().contains("report of node 3 is missing"));
    let eras = [1, 2, 3].map(|node| recover(&cluster, node, &[1, 2, 3]).unwrap()["era"].clone());
    assert!(eras[0] == eras[1] && eras[1] == eras[2], "{eras:?}");
    cluster.coordinators.iter_mut().for_each(Process::restart);

    pay(&payer, &payee);
    assert_eq!((balance(&payer), balance(&payee)), (96 * MAI, 4 * MAI));
    load.assert_balances();
    assert_eq!(cluster.status(0)["tolerates"], 0);
    cluster.roots_equal_after(cluster.roots_equal_after(0));
    cluster.assert_conserved();
}

#[test]
fn an_equivocation_fires_an_alert() {
    if prometheus::is_missing() {
        return;
    }
    let mut cluster = Cluster::bootstrap_four("1");
    let (addresses, data) =
        (cluster.addresses(), cluster.home.path().join(format!("coordinator-{LIAR}/data")));
    drop(cluster.coordinators.pop());
    let (genesis, key) = (fs::read(data.join("genesis")).unwrap(), seed(&data.join("node.key")));
    // The others must forget how much of the log the liar's predecessor had.
    restart_all(&mut cluster);
    Prometheus::of(&cluster).expect(&["CoordinatorLied"], || {
        let liar = Liar::start(&genesis, key, &addresses, Lie::Equivocates);
        let_lead(&cluster, &liar);
        liar
    });
}

/// Starts a worker and a client that both turn to a lying coordinator first.
fn behind_a_liar(
    [tolerate, programs]: [&str; 2],
    runtime: &Runtime,
) -> (Cluster, Person, Arc<Front>) {
    let mut cluster = Cluster::bootstrap_four(tolerate);
    let (mut me, home) = (Person::new(&cluster, "me"), cluster.home.path().to_owned());
    me.stdout_of("faucet 7", "");
    let front = Arc::new(Front {
        upstream: runtime.block_on(async { crate::harness::lazy_channel(&cluster.addresses()[3]) }),
        signer: Signer::from_seed(seed(&home.join("coordinator-4/data/node.key"))).unwrap(),
        cluster_id: cluster.id(),
        has_run_invention: false.into(),
        has_intruded: Mutex::new(None),
    });
    let addresses = format!("{},{}", front.serve(runtime), cluster.addresses()[..3].join(","));
    let args = [
        "worker",
        "--join",
        &addresses,
        "--data",
        "data",
        "--owner",
        "../me.key",
        "--programs",
        programs,
    ];
    cluster.workers.push(Process::start(&home.join("worker-1"), &args));
    cluster.until("the machine is online", |cluster| {
        cluster.run(&["market", "list", "--all"])[0]["status"]
            .as_str()
            .is_some_and(|status| status != "offline")
    });
    me.env.push(("LIAR_FIRST", addresses));
    (cluster, me, front)
}

/// Runs a command that has not yet learnt to avoid the liar.
fn through_liar(me: &Person, words: &str) -> Value {
    fs::remove_file(Path::new(&me.env[2].1).join("matrixai/coordinators")).ok();
    me.json(&format!("{words} --cluster"), &me.env.last().unwrap().1)
}

/// Returns whether a liar can show a false balance, feign a transfer, run a task and enter a shell.
fn successful_lies(tolerate: &str, programs: &str) -> [bool; 4] {
    let runtime = Runtime::new().unwrap();
    let (cluster, me, front) = behind_a_liar([tolerate, programs], &runtime);
    let shown = minor(&through_liar(&me, "account show")["balance"]);
    assert!(shown == 7 * MAI || shown.to_string() == front::FALSE_BALANCE);
    through_liar(&me, "account burn 1 --yes");

    // The invented task arrives before the real one, and the worker has run it by the end of the second job.
    for _ in 0..2 {
        assert_eq!(me.stdout_of("run --no-folder -- echo", "real"), "real\n");
    }
    let mut has_intruded = (tolerate, programs) == ("0", "renters");
    if !needs::lacks_containers(&[]) {
        images::save(&me.directory.join("box.tar"), &json!({ "Env": ["PATH=/bin"] }));
        me.stdout_of("run -d --name box --image box.tar --no-folder -- sleep 600", "");
        assert_eq!(me.stdout_of("ssh box --", "echo inside"), "inside\n");
        // Only the coordinator that holds the worker's session gets the offer, and the liar stands before it.
        cluster.until("the worker has answered the liar", |_| {
            front.has_intruded.lock().unwrap().is_some()
        });
        has_intruded = front.has_intruded.lock().unwrap().unwrap();
    }
    [
        shown != 7 * MAI,
        balance(&me) != 6 * MAI,
        front.has_run_invention.load(Ordering::Relaxed),
        has_intruded,
    ]
}

#[test]
fn clients_and_workers_believe_no_single_coordinator() {
    assert_eq!(successful_lies("1", "renters"), [false; 4]);
}

#[test]
fn the_same_lies_succeed_in_a_cluster_that_tolerates_none() {
    assert_eq!(successful_lies("0", "renters"), [true; 4]);
}

#[test]
fn a_worker_for_its_owners_programs_demands_the_owners_signature_in_every_cluster() {
    assert_eq!(successful_lies("0", "owner"), [true, true, false, false]);
}

#[test]
fn the_owners_signature_survives_new_keys_and_appended_tasks() {
    let mut cluster = Cluster::start();
    let mut me = Person::newcomer(cluster.home.path(), "me");
    me.key = me.directory.join("first.key");
    me.env.push(("MATRIXAI_CLUSTER", cluster.addresses().join(",")));
    let recovery = me.json("account key --key recovery.key", "");
    me.account = me.json("account new --key first.key --recovery-key", recovery["key"].as_str().unwrap())["account"]
        .as_str()
        .unwrap()
        .to_owned();
    me.add_worker(&mut cluster, "programs = 'owner'\n");
    let runs = |key: &str| {
        assert_eq!(
            me.stdout_of(&format!("run --key {key}.key --no-folder -- echo"), key),
            format!("{key}\n")
        )
    };
    runs("first");
    me.write("lines", "one\n");
    me.stdout_of(
        "run --key first.key --no-folder -d --open --name open --each-line lines -- echo",
        "",
    );
    me.stdout_of("account rotate second.key --yes --key first.key", "");
    runs("second");
    me.stdout_of(&format!("account recover {} third.key --yes --key recovery.key", me.account), "");
    // A restarted worker has only its baseline.
    cluster.workers[0].kill();
    cluster.workers[0].restart();
    runs("third");
    me.write("lines", "two\n");
    me.stdout_of("job append open --key third.key --last --each-line lines", "");
    assert_eq!(me.json("job watch --key third.key", "open")["done"], 2);
}

/// Checks that a job's receipt states a tolerance, and that no signed field of it can be changed.
fn assert_signed(me: &Person, job: &str, tolerates: u64) {
    let started = Instant::now();
    let receipt = me.json("job result", job);
    let verified = |change: &dyn Fn(&mut Value)| {
        let mut changed = receipt.clone();
        change(&mut changed);
        me.write("receipt.json", &changed.to_string());
        me.run("verify receipt.json", "").status == 0
    };
    assert!(receipt["tolerates"] == tolerates && verified(&|_| {}), "{receipt}");
    println!("a receipt was signed and verified in {:.2} s", started.elapsed().as_secs_f64());
    assert!(!verified(&|of| of["tolerates"] = 2.into()));
    assert!(!verified(&|of| of["done"] = 7.into()));
    assert!(!verified(&|of| of["machines"][0]["machine"] = "00".into()));
    assert!(!verified(&|of| drop(of.as_object_mut().unwrap().remove("signatures"))));
}

#[test]
fn a_running_cluster_raises_its_tolerance_and_outlives_crashes_and_new_members() {
    let mut cluster = Cluster::bootstrap_four("0");
    let (payer, payee) = payer_and_payee(&cluster);
    payer.add_worker(&mut cluster, "programs = 'owner'\n");
    payer.stdout_of("run --no-folder --name before -- true", "");
    assert_signed(&payer, "before", 0);
    cluster.decide(&["admin", "tolerate", "1"]);
    cluster
        .until("all tolerate one", |cluster| (0..4).all(|at| cluster.status(at)["tolerates"] == 1));

    // The ledger keeps no outcome for a recovery key, so the client confirms the account's new key.
    let mut me = Person::newcomer(cluster.home.path(), "me");
    me.env.push(("MATRIXAI_CLUSTER", cluster.addresses().join(",")));
    let recovery = me.json("account key --key recovery.key", "");
    let opened =
        me.json("account new --key first.key --recovery-key", recovery["key"].as_str().unwrap());
    let account = opened["account"].as_str().unwrap();
    me.stdout_of(&format!("account recover {account} second.key --yes --key recovery.key"), "");
    me.stdout_of("faucet 1 --key second.key", "");

    // The killed leader needs a snapshot when it returns, for which two voters must vouch.
    let away = cluster.leader();
    let known = cluster.status(away)["committed"].as_u64().unwrap();
    cluster.coordinators[away].kill();
    pay(&payer, &payee);
    let others: Vec<usize> = (0..4).filter(|at| *at != away).collect();
    cluster.until("the others have compacted their logs", |cluster| {
        others.iter().all(|at| {
            cluster.run(&[
                "cluster",
                "snapshot",
                "save",
                "backup",
                "--force",
                "--cluster",
                &cluster.addresses()[*at],
            ]);
            cluster.status(*at)["log_first"].as_u64() > Some(known + 20)
        })
    });
    cluster.coordinators[away].restart();
    cluster.coordinators[others[0]].kill();
    pay(&payer, &payee);
    cluster.coordinators[others[0]].restart();

    let join = cluster.addresses().join(",");
    cluster.start_coordinator(&["--join", &join]);
    let new = &cluster.coordinators[4];
    cluster.decide(&[
        "cluster",
        "add",
        &format!("{}@{}@{}", new.text("node_key"), new.text("grpc"), new.text("web")),
    ]);
    cluster.until("the learner has announced its rules", |cluster| {
        cluster.status(away)["nodes"][4]["rules_version"].as_u64() > Some(0)
    });
    cluster.decide(&["cluster", "promote", "5"]);
    cluster.until("it votes", |cluster| cluster.status(away)["nodes"][4]["standing"] == "voter");
    cluster.decide(&["cluster", "remove", "1"]);
    cluster.coordinators[0].wait_for_exit();

    assert_eq!(payer.stdout_of("run --no-folder --name after -- echo", "after"), "after\n");
    assert_signed(&payer, "after", 1);
    assert_eq!(balance(&payee), 2 * MAI);
    let refusal =
        cluster.attempt(&["cluster", "remove", "2", "--key", "operator.key"]).unwrap_err().1;
    assert!(refusal.contains("needs 4 voters"), "{refusal}");
}
