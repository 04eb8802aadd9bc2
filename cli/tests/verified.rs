//! Verified programs and the virtual machine on real workers of three owners.
#![allow(clippy::unwrap_used)]

pub(crate) mod liar;

use crate::{
    disputes::assert_convicted,
    harness::{Cluster, machine::Machine, minor, needs, person::Person},
};
use matrixai_proto::v1::TaskRecord;
use serde_json::{Value, json};
use std::{fs, path::Path};
use tokio::runtime::Builder;

const RENT: &str = "--rent 3 --price 1 --total 4 --yes";
pub(crate) const ECHO: &str =
    "#include <stdio.h>\nint main(int count, char **words) { puts(words[1]); }";
const PROGRAM: &str = r#"
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>
int main(int count, char **words) {
    unsigned random;
    char text[32] = "";
    if (count < 2) abort();
    getentropy(&random, sizeof random);
    fgets(text, sizeof text, fopen("in.txt", "r"));
    printf("%s %s %u\n", words[1], text, random);
    FILE *large = fopen("large.txt", "w");
    for (int line = 0; line < 3000; line++) fprintf(large, "%30u\n", random + line);
    return fclose(large);
}"#;

fn market(mut cluster: Cluster) -> (Cluster, Person) {
    cluster.add_workers(&["0.4", "0.4", "0.4"]);
    let buyer = Person::new(&cluster, "buyer");
    buyer.stdout_of("faucet 100", "");
    (cluster, buyer)
}

/// Compiles a C program into the buyer's `p.wasm`, and returns the module.
pub(crate) fn compile(clang: impl AsRef<Path>, buyer: &Person, source: &str) -> Vec<u8> {
    buyer.write("p.c", source);
    let arguments = ["--target=wasm32-wasi", "-O2", "p.c", "-o", "p.wasm"];
    assert!(buyer.command(clang).args(arguments).status().unwrap().success());
    fs::read(buyer.directory.join("p.wasm")).unwrap()
}

fn printed(job: &Value) -> Vec<&str> {
    job["results"].as_array().unwrap().iter().map(|task| task["stdout"].as_str().unwrap()).collect()
}

/// Returns the machines that have earned something in a job.
fn paid(buyer: &Person, job: &Value) -> Vec<Value> {
    let orders = buyer.json("order list --all", "");
    let rentals = orders["agreements"].as_array().unwrap().iter();
    rentals
        .filter(|of| of["order"] == job["job"] && of["earned"] != "0")
        .map(|of| of["machine"].clone())
        .collect()
}

#[test]
fn a_lying_machine_is_unpaid_and_an_irreproducible_program_is_paid() {
    let (mut cluster, buyer) = market(Cluster::start_replicated());
    // The task's directory tells the first worker from the others.
    let script =
        |lie: &str| format!("case $PWD in */worker-1/*) echo {lie};; *) echo {{index}}.5;; esac");
    let run = |options: &str| format!("run {RENT} --tasks 12 --verify 1 {options} -- sh -c");
    let close = buyer.json(&run("--tolerance 1e-6"), &script("{index}.5000001"));
    assert_eq!(
        (&close["verification"]["equal"], paid(&buyer, &close).len()),
        (&json!(12), 3),
        "{close}"
    );

    let (job, liar) =
        (buyer.json(&run(""), &script("wrong")), json!(cluster.workers[0].text("machine")));
    assert_eq!(printed(&job), (0..12).map(|index| format!("{index}.5\n")).collect::<Vec<_>>());
    assert_eq!(job["verification"]["rejected"], json!([liar]));
    let earners = paid(&buyer, &job);
    assert!(earners.len() == 2 && !earners.contains(&liar), "{earners:?}");

    let random = buyer.run(&format!("--output json {}", run("")), "od -An -N16 -tx1 /dev/urandom");
    assert!(random.status == 1 && random.stderr.contains("not reproducible"), "{random:?}");
    let random: Value = random.stdout.parse().unwrap();
    assert_eq!((printed(&random).len(), paid(&buyer, &random).len()), (12, 3));

    // A new leader takes over the comparisons. Only root can take the network away from the tasks.
    let is_root = rustix::process::geteuid().is_root();
    let routes = if is_root { "tail -n +2 /proc/net/route | wc -l" } else { "echo 0" };
    let id = buyer.stdout_of(&run("--detach"), routes);
    let leader = cluster.leader();
    cluster.coordinators[leader].kill();
    assert_eq!(buyer.stdout_of("logs --follow", id.trim()), "0\n".repeat(12));
    assert_eq!(buyer.json("job status", id.trim())["state"], "completed");
    cluster.assert_conserved();
}

#[test]
fn a_c_program_gives_the_same_results_everywhere_and_its_receipt_verifies_offline() {
    let Some(clang) = needs::program("clang") else { return };
    let (mut cluster, buyer) = market(Cluster::start());
    compile(clang, &buyer, PROGRAM);
    buyer.write("in.txt", "file");
    buyer.write("lines.txt", "a\nb\nc\nd\n");
    let run = "run --wasm p.wasm --input in.txt --each-line lines.txt --keep large.txt";
    let rented = buyer.json(&format!("{run} {RENT} --seed 7 --"), "{line}");
    let checks = &rented["verification"];
    assert!(checks["equal"].as_u64() > Some(0) && checks["equal"] == checks["checks"], "{rented}");
    assert!(printed(&rented)[2].starts_with("c file "), "{rented}");

    buyer.add_worker(&mut cluster, "programs = 'none'");
    let own = buyer.json(&format!("{run} --seed 7 --"), "{line}");
    assert_eq!(printed(&own), printed(&rented));
    assert_eq!(
        (&own["verification"]["fuel"], &own["verification"]["checks"]),
        (&checks["fuel"], &json!(0))
    );
    assert_ne!(buyer.stdout_of(&format!("{run} --seed 8 --"), "{line}"), printed(&own).concat());
    for (options, status, message) in [
        ("p.wasm", 134, "trapped"),
        ("p.wasm --fuel 1e2 -- x", 124, "out of fuel"),
        ("p.wasm --input in.txt --keep absent -- x", 1, "did not produce absent"),
        ("p.c", 2, "WebAssembly"),
        ("p.wasm --internet", 2, "cannot be combined"),
    ] {
        let ended = buyer.run(&format!("run --wasm {options}"), "");
        assert!(ended.status == status && ended.stderr.contains(message), "{options}: {ended:?}");
    }

    buyer.stdout_of("proof make receipt --job", rented["job"].as_str().unwrap());
    cluster.assert_conserved();
    cluster.workers.iter_mut().chain(&mut cluster.coordinators).for_each(|process| process.kill());
    assert_eq!(buyer.json("proof verify receipt", "")["holds"], true);
    let receipt = buyer.directory.join("receipt");
    let artifacts =
        fs::read_dir(receipt.join("proof/artifacts")).unwrap().map(|of| of.unwrap().path());
    let others = ["results/1/stdout", "results/3/files/large.txt", "proof/job.pb"];
    for path in artifacts.chain(others.map(|name| receipt.join(name))) {
        let genuine = fs::read(&path).unwrap();
        let mut forged = genuine.clone();
        forged[genuine.len() / 2] ^= 1;
        fs::write(&path, forged).unwrap();
        assert_eq!(buyer.run("proof verify receipt --quick", "").status, 1, "{path:?}");
        fs::write(&path, genuine).unwrap();
    }
    buyer.write("receipt/results/4/stdout", "invented");
    assert_eq!(buyer.run("proof verify receipt --quick", "").status, 1);
}

#[test]
fn a_module_has_an_empty_tmp_unless_an_input_takes_its_place() {
    const SCRATCH: &str = r#"
#include <stdio.h>
int main(void) {
    char text[32] = "";
    FILE *file = fopen("/tmp/scratch", "a+");
    if (!file) return 3;
    fputs("written", file);
    rewind(file);
    return puts(fgets(text, sizeof text, file)) < 0;
}"#;
    let Some(clang) = needs::program("clang") else { return };
    let mut cluster = Cluster::start();
    let user = Person::new(&cluster, "user");
    user.add_worker(&mut cluster, "");
    compile(clang, &user, SCRATCH);
    let job = user.json("run --wasm p.wasm --tasks 2", "");
    assert_eq!(printed(&job), ["written\n"; 2]);
    user.stdout_of("proof make receipt --job", job["job"].as_str().unwrap());
    assert_eq!(user.json("proof verify receipt --all", "")["holds"], true);

    user.write("tmp", "a file");
    assert_eq!(user.run("run --wasm p.wasm --input tmp", "").status, 3);
    fs::remove_file(user.directory.join("tmp")).unwrap();
    user.write("tmp/scratch", "given, ");
    assert_eq!(user.stdout_of("run --wasm p.wasm --input tmp", ""), "given, written\n");
}

#[test]
fn a_false_output_in_the_virtual_machine_costs_the_deposit() {
    check_conviction(|record| record.stdout[0] ^= 1);
}

#[test]
fn overstated_fuel_costs_the_deposit() {
    check_conviction(|record| record.fuel += 1);
}

/// Runs a job twice. A scripted worker is honest in the first run, which shows that it is convicted
/// in the second only because of `falsify`.
fn check_conviction(falsify: fn(&mut TaskRecord)) {
    let Some(clang) = needs::program("clang") else { return };
    let (mut cluster, buyer) = market(Cluster::start());
    cluster.run(&["admin", "stake", "2", "--key", "operator.key"]);
    for (number, worker) in (1..).zip(&cluster.workers) {
        let key = format!("--key=trainer-{number}.key");
        cluster.run(&["faucet", "10", &key]);
        cluster.run(&["offer", "make", &worker.text("machine"), "--price", "0.4", &key]);
    }
    let liar = cluster.workers[0].text("machine");
    let behaviour = liar::FalseResults::new(&liar, &compile(clang, &buyer, ECHO), 12, falsify);
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    Machine::take_over(&mut cluster, 0).serve(&runtime, behaviour);

    let run = || {
        cluster.until("all machines are for rent", |cluster| {
            cluster.run(&["market", "list"]).as_array().unwrap().len() == 3
        });
        buyer.json(&format!("run {RENT} --wasm p.wasm --tasks 12 --verify 1 --"), "{index}")
    };
    let honest = run();
    assert_eq!(honest["verification"]["rejected"], json!([]), "{honest}");
    let job = run();
    assert_eq!(job["verification"]["rejected"], json!([liar]), "{job}");
    assert_eq!(printed(&job), (0..12).map(|index| format!("{index}\n")).collect::<Vec<_>>());
    assert_eq!(job["verification"]["fuel"], honest["verification"]["fuel"]);
    let earners = paid(&buyer, &job);
    assert!(earners.len() == 2 && !earners.contains(&json!(liar)), "{earners:?}");
    assert_convicted(&cluster, &liar);
    let slashed = [1, 2, 3].map(|number| -> i128 {
        let key = format!("--key=trainer-{number}.key");
        let statement = cluster.run(&["account", "statement", "--all", &key]);
        let lines = statement.as_array().unwrap().iter().filter(|line| line["cause"] == "slash");
        lines.map(|line| minor(&line["held_change"])).sum()
    });
    assert_eq!(slashed, [-minor(&json!("2")), 0, 0]);
    buyer.stdout_of("proof make receipt --job", job["job"].as_str().unwrap());
    assert_eq!(buyer.json("proof verify receipt --all", "")["holds"], true);
    cluster.assert_conserved();
}
