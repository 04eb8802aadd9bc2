//! Jobs that have retired from the state still work with every command, on every coordinator.
#![allow(clippy::unwrap_used)]

use crate::harness::{
    Cluster,
    client::Client,
    person::{Person, files_with},
    until,
};
use crate::monitoring;
use matrixai_proto::v1::{self, command::Kind};
use serde_json::Value;
use std::{fs, path::Path, process::Command};
use tokio::runtime::Runtime;

pub(crate) fn metric(cluster: &Cluster, coordinator: usize, series: &str) -> f64 {
    monitoring::metric(&cluster.coordinators[coordinator].text("web"), series)
}

/// Makes another account submit and cancel enough jobs to seal two more tiles.
fn fill_tiles(cluster: &Cluster) {
    let (tiles, client) = (
        metric(cluster, 0, "matrixai_record_tiles"),
        Client::new(cluster.id(), &cluster.addresses()),
    );
    let program = Some(v1::Program::default());
    let array = v1::SubmitArray {
        name: "filler".into(),
        tasks: 1,
        held: true,
        program,
        ..Default::default()
    };
    Runtime::new().unwrap().block_on(async {
        client.open(1).await;
        let first = client.execute(vec![Kind::SubmitArray(Box::new(array.clone()))]).await;
        let job = first.outcomes[0].id.clone();
        // A job that a command names stays for a minute, but these end because of their dependency.
        let dependent = v1::SubmitArray { held: false, after: vec![job.clone()], ..array };
        client.execute(vec![Kind::SubmitArray(Box::new(dependent)); 600]).await;
        client.execute(vec![Kind::CancelJob(v1::CancelJob { job })]).await;
        // The next entry retires them.
        client.execute(vec![Kind::FaucetDraw(v1::FaucetDraw { amount: "1".into() })]).await;
    });
    cluster.until("two more tiles are sealed", |of| {
        metric(of, 0, "matrixai_record_tiles") >= tiles + 2.0
    });
}

/// Runs a job that keeps a file, and retires it into a sealed tile.
pub(crate) fn retired_job(cluster: &mut Cluster, me: &Person) -> String {
    me.add_worker(cluster, "programs = 'owner'\n");
    let job = me.stdout_of(
        "run --no-folder --detach --name first --keep out -- sh -c",
        "echo kept-$((6*7)) >out; echo printed",
    );
    let job = job.trim().to_owned();
    cluster.wait_for_state(&job, "completed");
    fill_tiles(cluster);
    job
}

fn names(list: &Value) -> Vec<&str> {
    list.as_array().unwrap().iter().map(|job| job["name"].as_str().unwrap()).collect()
}

fn data(cluster: &Cluster, coordinator: usize) -> std::path::PathBuf {
    cluster.home.path().join(format!("coordinator-{}/data", coordinator + 1))
}

fn remove_tiles(data: &Path) {
    fs::remove_file(data.join("records/0000000000.tiles")).unwrap();
}

#[test]
fn every_command_works_for_a_retired_job_after_a_crash() {
    let mut cluster = Cluster::start();
    cluster.run(&["admin", "retirement", "--after", "0s", "--key=operator.key"]);
    let (me, friend) = (Person::new(&cluster, "me"), Person::new(&cluster, "friend"));
    friend.stdout_of("faucet 1", "");
    me.stdout_of("run --no-folder --detach --held --name sleeper -- true", "");
    let job = retired_job(&mut cluster, &me);
    let shown = me.json("job show", &job);
    let offer = me.json("offer make --price 1", &cluster.workers[0].text("machine"));
    let offer = offer["id"].as_str().unwrap().to_owned();
    me.stdout_of("offer withdraw", &offer);
    cluster.run(&["cluster", "snapshot", "save", "saved", "--key=operator.key"]);
    fill_tiles(&cluster);
    cluster.coordinators[0].kill();
    cluster.coordinators[0].restart();

    assert_eq!([&job[..10], "first"].map(|id| me.json("job show", id)), [shown.clone(), shown]);
    assert_eq!(names(&me.json("ps", "")), ["sleeper"]);
    assert_eq!(names(&me.json("ps -a", "")), ["first", "sleeper"]);
    assert_eq!(names(&me.json("job list --state completed", "")), ["first"]);
    assert_eq!(me.stdout_of("logs", &job).trim(), "printed");
    me.stdout_of("fetch -o got", &job);
    assert_eq!(files_with(&me.directory.join("got"), "kept-42").len(), 1);
    assert!(me.run("job events", &job).stderr.contains("has events only from log entry"));
    assert!(me.run("offer withdraw", &offer).stderr.contains("offer_closed"));
    assert!(me.run("offer withdraw", &"ab".repeat(20)).stderr.contains("unknown_offer"));
    assert!(me.stdout_of("storage list", "").contains("first"));
    assert!(me.run("job show", &"ab".repeat(20)).stderr.contains("there is no job"));
    assert!(friend.run("job delete", &job).stderr.contains("another account"));
    assert_ne!(friend.run("logs", &job).status, 0);

    assert_eq!(
        me.stdout_of(&format!("run --no-folder --after {job} -- echo"), "after").trim(),
        "after"
    );
    let read = me.stdout_of(
        &format!("run --no-folder --files-of {job} -- sh -c"),
        "find . -name out | xargs cat",
    );
    assert_eq!(read.trim(), "kept-42");
    me.stdout_of(&format!("job share {job}"), &friend.account);
    assert_eq!(friend.stdout_of("logs", &job).trim(), "printed");

    // The other job has printed the file's text too.
    me.stdout_of("job delete", me.json("ps -a", "")[0]["job"].as_str().unwrap());
    me.stdout_of("job delete", &job);
    assert_ne!(me.run("fetch -o again", &job).status, 0);
    let artifacts = data(&cluster, 0).join("artifacts");
    until("the deleted file is gone", || files_with(&artifacts, "kept-42").is_empty());
    me.stdout_of("job cancel sleeper", "");
    cluster.assert_conserved();
}

#[test]
fn a_coordinator_gets_lost_records_from_its_peers_and_a_tolerant_cluster_recalls_them() {
    let mut cluster = Cluster::bootstrap_four("1");
    cluster.decide(&["admin", "retirement", "--after", "0s"]);
    let me = Person::new(&cluster, "me");
    let job = retired_job(&mut cluster, &me);
    let (address, shown) = (cluster.addresses()[3].clone(), me.json("job show", &job));
    cluster.run(&[
        "cluster",
        "snapshot",
        "save",
        "saved",
        "--cluster",
        &address,
        "--key=operator.key",
    ]);
    cluster.coordinators[3].kill();
    fs::remove_dir_all(data(&cluster, 3).join("records")).unwrap();
    cluster.coordinators[3].restart();
    assert_eq!(me.json(&format!("job show --cluster {address}"), &job), shown);
    cluster
        .until("the records are back", |of| metric(of, 3, "matrixai_record_tiles_missing") == 0.0);

    // The quorum of three now needs the repaired coordinator.
    cluster.coordinators[1].kill();
    assert_eq!(
        me.stdout_of(&format!("run --no-folder --after {job} -- echo"), "after").trim(),
        "after"
    );
}

#[test]
fn a_cluster_that_has_lost_records_says_so_and_takes_them_from_a_backup() {
    let mut cluster = Cluster::start();
    cluster.run(&["admin", "retirement", "--after", "0s", "--key=operator.key"]);
    let me = Person::new(&cluster, "me");
    let job = retired_job(&mut cluster, &me);
    let (data, backup) = (data(&cluster, 0), me.directory.join("backup"));
    cluster.run(&[
        "cluster",
        "backup",
        backup.to_str().unwrap(),
        "--data",
        data.to_str().unwrap(),
        "--key=operator.key",
    ]);
    cluster.coordinators[0].kill();
    remove_tiles(&data);
    fs::remove_dir_all(data.join("records/index")).unwrap();
    cluster.coordinators[0].restart();
    let refused = me.run("job show", &job);
    assert!(refused.status != 0 && refused.stderr.contains("lost some records"), "{refused:?}");
    assert!(me.run("order list --all", "").stderr.contains("old rows may be missing"));
    assert!(me.stdout_of("cluster status", "").contains("lacks 2 of the tiles"));
    assert_eq!(me.stdout_of("run --no-folder -- echo", "new").trim(), "new");

    cluster.coordinators[0].kill();
    fs::create_dir(data.join("records/import")).unwrap();
    fs::copy(backup.join("records/0000000000.tiles"), data.join("records/import/0000000000.tiles"))
        .unwrap();
    cluster.coordinators[0].restart();
    assert_eq!(me.stdout_of("logs first", "").trim(), "printed");

    // The member's own backup supplies the records that the other one lacks.
    let copied = Command::new("cp").arg("-a").arg(&backup).arg(me.directory.join("own")).status();
    assert!(copied.unwrap().success());
    remove_tiles(&backup);
    cluster.coordinators[0].kill();
    fs::remove_dir_all(&data).unwrap();
    let restore = "cluster restore backup --member own --lose-later-entries --data";
    let restored = me.run(restore, data.to_str().unwrap());
    assert!(
        restored.status == 0 && restored.stderr.contains("records of retired jobs"),
        "{restored:?}"
    );
    cluster.coordinators[0].restart();
    assert_eq!(me.stdout_of("logs first", "").trim(), "printed");
}

#[test]
fn unfunded_accounts_share_a_budget_that_funded_ones_do_not_need() {
    let cluster = Cluster::start();
    let (poor, rich) = (Person::new(&cluster, "poor"), Person::new(&cluster, "rich"));
    rich.stdout_of("faucet 5", "");
    poor.stdout_of("run --no-folder --detach --held --name first -- true", "");
    cluster.run(&["admin", "budgets", "--unfunded-daily-log", "4MiB", "--key=operator.key"]);
    poor.write("large", &"not compressed ".repeat(20_000));
    let submit = |person: &Person| person.run("run --no-folder --detach --held -- true", "");
    let refused = (0..20).map(|_| submit(&poor)).find(|output| output.status != 0).unwrap();
    assert!(refused.stderr.contains("accounts without money"), "{refused:?}");
    assert!(poor.run("artifact put large", "").stderr.contains("accounts without money"));
    assert_eq!(submit(&rich).status, 0);
    poor.stdout_of("job cancel first", "");
    rich.stdout_of(&format!("account transfer {} 2", poor.account), "");
    assert_eq!(submit(&poor).status, 0);

    rich.stdout_of("run --no-folder --detach --held --name last -- true", "");
    cluster.run(&["admin", "budgets", "--daily-log", "1KiB", "--key=operator.key"]);
    until("the lower budget applies", || submit(&rich).stderr.contains("log_budget"));
    rich.stdout_of("job cancel last", "");
}

#[test]
fn a_newcomer_whom_the_common_budget_refuses_is_told_how_to_get_an_account() {
    let cluster = Cluster::start();
    let rich = Person::new(&cluster, "rich");
    rich.stdout_of("faucet 5", "");
    cluster.run(&["admin", "budgets", "--unfunded-state", "1KiB", "--key=operator.key"]);
    // The budget has room for one account.
    Person::new(&cluster, "poor");
    let (_, message) = cluster.attempt(&["account", "new", "--key=new.key"]).unwrap_err();
    let remedy = message.split('`').nth(1).unwrap().strip_prefix("matrixai ").unwrap();
    rich.stdout_of(&remedy.replace("AMOUNT", "2"), "");
    cluster.run(&["account", "new", "--key=new.key"]);
    assert_eq!(cluster.run(&["account", "show", "--key=new.key"])["balance"], "2");
}
