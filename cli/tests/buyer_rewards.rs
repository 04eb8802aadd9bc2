//! Rewards that run on the buyer's computer give the adapter of the same built-in rewards, whoever
//! leaves, returns or lies.
#![allow(clippy::unwrap_used)]

use crate::{
    disputes::assert_convicted,
    harness::{Cluster, machine::Machine, minor, needs, person::Person, trainings::share},
    language_models::{add_buyer, buyer, with_buyer},
    post_training::{adapter, market, trained_here, with_data},
    steps::{
        fastest_worker,
        liar::{FalseShares, Forgery},
    },
};
use serde_json::Value;
use std::{fs, thread};
use tokio::runtime::Builder;

const TRAIN: &str = "train --model model.gguf --data prompts.txt --group 4 --max-tokens 4 --batch 6 \
                     --rank 2 --learning-rate 0.01 --seed 5";
const BUILT_IN: &str = "--reward regex:[a-z]";
/// A trial calls a function five times, so `dying` ends its command in the job's second step.
const FUNCTIONS: &str = r#"
import itertools, os, random, re, signal
calls = itertools.count(1)

def letters(prompts, completions, completion_ids, **kwargs):
    assert all(prompt.startswith("Spell ") for prompt in prompts) and all(completion_ids)
    print("a reward may print")
    return [1.0 if re.search("[a-z]", text) else None for text in completions]

def dying(**kwargs):
    if next(calls) == 14:
        os.kill(os.getppid(), signal.SIGKILL)
        os._exit(0)
    return letters(**kwargs)

def fickle(completions):
    return [random.random() / (next(calls) % 7) for _ in completions]

def breaking(completions):
    return [1 / (next(calls) <= 50) for _ in completions]
"#;

/// Writes the functions, and returns whether they can run.
fn write_functions(cluster: &Cluster) -> bool {
    fs::write(cluster.home.path().join("rewards.py"), FUNCTIONS).unwrap();
    needs::program("python3").is_some()
}

/// Runs a training whose command is killed, and returns the id of its job.
fn abandon(cluster: &Cluster, options: &str) -> String {
    let (code, notes) =
        buyer(cluster, &format!("{TRAIN} --reward rewards.py:dying {options}")).unwrap_err();
    assert!(code == -1 && notes.contains("matrixai train --attach"), "{notes}");
    buyer(cluster, "job list").unwrap()[0]["id"].as_str().unwrap().to_owned()
}

#[test]
fn a_members_function_trains_the_adapter_of_the_built_in_reward_and_the_proof_names_its_key() {
    let mut cluster = with_data(add_buyer(Cluster::start_replicated()));
    cluster.add_workers(&["0.3"; 3]);
    if !write_functions(&cluster) {
        return;
    }
    let train = format!("{TRAIN} --steps 20 --reward -0.5:length");
    let (expected, _) = trained_here(&cluster, &format!("{train} {BUILT_IN}"));
    let train = format!("{train} --reward rewards.py:letters");
    assert!(trained_here(&cluster, &train).0 == expected);

    buyer(&cluster, "access add ann --role submit --daily-budget 5 --out ann.key").unwrap();
    let rented = format!("{train} --machines 3 --out rented --key ann.key");
    let receipt = cluster.run(&Vec::from_iter(rented.split(' ')));
    assert!(adapter(&cluster, "rented") == expected, "{receipt}");
    let key = receipt["objective"]["rewards_signed_by"].as_str().unwrap();
    let verified = cluster.run(&["proof", "verify", "rented", "--all"]);
    assert!(verified["not_checked"]["rewards"].as_str().unwrap().contains(key), "{verified}");
    let data = fs::read(cluster.home.path().join("rented/proof/data")).unwrap();
    assert!(!String::from_utf8_lossy(&data).contains("letters"));

    let job = receipt["job"].as_str().unwrap();
    let file =
        "[language]\nmodel = 'model.gguf'\ndata = 'prompts.txt'\nrewards = ['rewards.py:letters']";
    fs::write(cluster.home.path().join("grpo.toml"), file).unwrap();
    for (line, reason) in [
        (format!("{train} --attach {job}"), "only from the key that submitted it"),
        (format!("{train} --detach"), "remove --detach"),
        (format!("{train} --reward-wait 2h"), "wait for at most 3600 s"),
        (format!("{train} --patience 2"), "--patience needs a held-out reward"),
        (format!("{train} --trust self"), "an encrypted job cannot"),
        (format!("{TRAIN} --reward rewards.py:absent"), "no function 'absent'"),
        (format!("{TRAIN} --reward rewards.py"), "select one as FILE.py:fickle"),
        ("job submit grpo.toml".to_owned(), "which a job file"),
    ] {
        let (code, refusal) = buyer(&cluster, &line).unwrap_err();
        assert!(code == 2 && refusal.contains(reason), "{line}: {refusal}");
    }
    cluster.assert_conserved();
}

#[test]
fn a_job_continues_with_a_restarted_worker_and_coordinator_when_its_buyer_returns() {
    let mut cluster = market(&["0.3"; 2]);
    if !write_functions(&cluster) {
        return;
    }
    let job = abandon(&cluster, "--steps 20 --machines 2");
    for process in [&mut cluster.workers[0], &mut cluster.coordinators[0]] {
        process.kill();
        process.restart();
    }
    let attach = format!("{TRAIN} --reward rewards.py:letters --attach {job} --out resumed");
    let receipt = buyer(&cluster, &attach).unwrap();
    let (expected, _) = trained_here(&cluster, &format!("{TRAIN} --steps 20 {BUILT_IN}"));
    assert!(adapter(&cluster, "resumed") == expected, "{receipt}");
    cluster.run(&["proof", "verify", "resumed", "--all"]);
    cluster.assert_conserved();
}

#[test]
fn a_job_whose_buyer_stays_away_ends_at_its_time_limit_and_pays_for_the_wait() {
    let cluster = market(&["0.3"; 2]);
    if !write_functions(&cluster) {
        return;
    }
    let job = abandon(&cluster, "--steps 600 --machines 1 --reward-wait 5s");
    let closed =
        cluster.follow(&hex::decode(&job).unwrap(), "it is closed", |job| job.closed_ms > 0);
    assert_eq!((closed.state.as_str(), closed.rounds_done), ("settled", 1), "{}", closed.reason);
    let receipt = buyer(&cluster, &format!("job result {job} --model short")).unwrap();
    let objective = &receipt["objective"];
    let groups = objective["steps"][0]["examples"].as_u64().unwrap();
    assert!(
        objective["waited_ms"] == 5_000 && objective["failed_groups"] == groups - 8,
        "{receipt}"
    );
    assert!(receipt.to_string().contains("waited 5 s"), "{receipt}");
    // Each machine costs at least 0.5 MAI an hour, and nothing else in the job takes that long.
    assert!(minor(&receipt["escrow"]["paid"]) >= minor(&"0.0006".into()), "{receipt}");
    cluster.run(&["proof", "verify", "short", "--all"]);
    cluster.assert_conserved();
}

/// The function's rewards are random, and it raises an exception for some groups.
#[test]
fn inconsistent_rewards_convict_nobody_and_unsigned_ones_convict_their_machine() {
    let mut cluster = market(&["0.3"; 3]);
    if !write_functions(&cluster) {
        return;
    }
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let spare = fastest_worker(&cluster);
    // Prices rise with the position, and the cheaper of a job's two machines trains.
    let cheapest = usize::from(spare == 0);
    let cheat = cluster.workers[cheapest].text("machine");
    let liar = FalseShares::new(cluster.addresses()).with(Forgery::UnsignedRewards);
    Machine::take_over(&mut cluster, cheapest).serve(&runtime, liar);
    let (spare, key) =
        (cluster.workers[spare].text("machine"), format!("trainer-{}.key", spare + 1));
    cluster.run(&["offer", "withdraw", &spare, "--key", &key]);
    let train = format!(
        "{TRAIN} --reward rewards.py:fickle --steps 16 --machines 1 --public --out redone --key buyer.key"
    );
    let mut command = cluster.command(&Vec::from_iter(train.split(' ')));
    let training = thread::spawn(move || command.output().unwrap());
    let jobs = || buyer(&cluster, "job list").unwrap();
    cluster.until("the job is submitted", |_| jobs()[0].is_object());
    let id = hex::decode(jobs()[0]["id"].as_str().unwrap()).unwrap();
    cluster.follow(&id, "it has two members", |job| job.shares.len() >= 2);
    cluster.run(&["offer", "make", &spare, "--price", "0.5", "--by-hour", "--key", &key]);
    let output = training.join().unwrap();
    let notes = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && notes.contains("ZeroDivisionError"), "{notes}");
    let receipt: Value = serde_json::from_slice(&output.stdout).unwrap();
    let shares = receipt["shares"].as_array().unwrap();
    assert_eq!(shares.iter().filter(|share| share["standing"] == "guilty").count(), 1, "{receipt}");
    assert_eq!(minor(&share(&receipt, &cheat)["paid"]), 0, "{receipt}");
    assert!(receipt["objective"]["failed_groups"].as_u64() > Some(0), "{receipt}");
    assert_convicted(&cluster, &cheat);
    cluster.run(&["proof", "verify", "redone", "--all"]);
    cluster.assert_conserved();
}

#[test]
fn a_function_that_breaks_ends_a_job_on_the_accounts_own_machine() {
    let mut cluster = with_data(with_buyer());
    if !write_functions(&cluster) {
        return;
    }
    let lab = Person::new(&cluster, "lab");
    lab.add_worker(&mut cluster, "");
    lab.wait_for_machine(&cluster.workers[0], "buyer_rewards");
    cluster.measure_workers();
    let train = format!(
        "{TRAIN} --reward rewards.py:breaking --steps 2000 --own-machines --out own --key lab.key"
    );
    let receipt = cluster.run(&Vec::from_iter(train.split(' ')));
    assert!(receipt["objective"]["failed_groups"].as_u64() >= Some(32), "{receipt}");
    assert!(receipt["ended_early"] == true, "{receipt}");
    cluster.run(&["proof", "verify", "own"]);
}
