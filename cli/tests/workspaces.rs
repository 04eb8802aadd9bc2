//! Tests of `rent` and `run -it`, with real containers, and of a relay that runs alone.
#![allow(clippy::unwrap_used)]

use crate::harness::{Cluster, PROGRAM, Process, images, needs, person::Person};
use serde_json::json;
use std::{fs, io::Write as _, path::Path, process::Stdio};

/// Runs a command with this standard input, and returns its exit status and standard output.
fn type_into(user: &Person, words: &str, input: &str) -> (Option<i32>, String) {
    let mut command = user.command(PROGRAM);
    command.args(words.split(' ')).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.spawn().unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    (output.status.code(), String::from_utf8(output.stdout).unwrap())
}

fn state(user: &Person, job: &str) -> String {
    let status = user.run("--output json job status", job).stdout;
    let status: serde_json::Value = serde_json::from_str(status.lines().last().unwrap()).unwrap();
    status["state"].as_str().unwrap().to_owned()
}

#[test]
fn a_workspace_keeps_its_directory_and_ends_when_it_is_idle_or_its_rental_is_over() {
    if needs::lacks_containers(&[]) {
        return;
    }
    let mut cluster = Cluster::start();
    let (buyer, seller) = (Person::new(&cluster, "buyer"), Person::new(&cluster, "seller"));
    seller.add_worker(&mut cluster, "programs = 'renters'\n");
    cluster.measure_workers();
    seller.stdout_of("offer make --price 0.5", &cluster.workers[0].text("machine"));
    buyer.stdout_of("faucet 10", "");
    // The image's own program must not run.
    let config = json!({ "Env": ["PATH=/bin"], "Entrypoint": ["missing"] });
    images::save(&buyer.directory.join("box.tar"), &config);

    // The buyer's own machine can run a workspace, but must not take one that rents another.
    buyer.add_worker(&mut cluster, "programs = 'owner'\n");
    let own = "rent --image box.tar --name own --budget 0 --idle 4s";
    assert_eq!(type_into(&buyer, own, "exit 0").0, Some(0));
    cluster.until("the buyer's machine is free", |_| state(&buyer, "own") == "completed");

    // The background work lasts longer than the idle time, and nobody is connected meanwhile.
    let work = "busybox timeout 8 sh -c 'while :; do :; done'; echo finished > project/result";
    let script = format!("pwd; ({work}) > /dev/null 2>&1 < /dev/null & exit 5");
    let first = "rent --image box.tar --name first --keep project --idle 4s";
    assert_eq!(type_into(&buyer, first, &script), (Some(5), "/work\n".to_owned()));
    cluster.until("the workspace is idle", |_| state(&buyer, "first") == "completed");
    assert!(buyer.stdout_of("job output --stderr first", "").contains("idle for 4 s"));
    let status = buyer.json("job status first", "").to_string();
    assert_eq!(
        [0, 1].map(|worker| status.contains(&cluster.workers[worker].text("machine"))),
        [true, false]
    );
    cluster
        .until("the machine is free", |_| buyer.json("order list", "")["agreements"] == json!([]));

    let second = "rent --image box.tar --name second --from first --idle 0 --for 30s";
    let (status, printed) =
        type_into(&buyer, second, "cat project/result; echo more > project/next");
    assert_eq!((status, printed.as_str()), (Some(0), "finished\n"));
    let cut_off = buyer.run("ssh -t second -- sleep 600", "");
    assert!(cut_off.status != 0 && cut_off.stderr.contains("order renew"), "{cut_off:?}");
    assert_eq!(state(&buyer, "second"), "cancelled");
    assert!(buyer.run("ssh second -- true", "").status != 0);
    cluster
        .until("the machine is free", |_| buyer.json("order list", "")["agreements"] == json!([]));

    let third = type_into(&buyer, "rent --image box.tar --from second", "ls project");
    assert_eq!(third, (Some(0), "next\nresult\n".to_owned()));
    let refused = buyer.run("rent --image box.tar --from workspace", "");
    assert!(refused.stderr.contains("is still running"), "{refused:?}");

    // A file that is written just before the end is not lost.
    buyer.stdout_of("ssh workspace --", "echo last > project/last");
    buyer.stdout_of("stop workspace", "");
    cluster
        .until("the machine is free", |_| buyer.json("order list", "")["agreements"] == json!([]));
    let fourth = type_into(&buyer, "rent --image box.tar --from workspace", "cat project/last");
    assert_eq!(fourth, (Some(0), "last\n".to_owned()));
}

/// A command that leaves a process behind which never lets the kept directory become quiet.
const KEEP_WRITING: &str =
    "(while :; do echo step >> project/log; sleep 1; done) > /dev/null 2>&1 < /dev/null &";

/// Starts a cluster in which one user has a worker and the image `box.tar`.
fn user_with_a_worker() -> (Cluster, Person) {
    let mut cluster = Cluster::start();
    let me = Person::new(&cluster, "me");
    me.add_worker(&mut cluster, "programs = 'owner'\n[containers]\ndisk_bytes_max = 100000000\n");
    images::save(&me.directory.join("box.tar"), &json!({ "Env": ["PATH=/bin"] }));
    (cluster, me)
}

/// Downloads a workspace's newest save, and returns one of its files.
fn saved(user: &Person, job: &str, file: &str) -> Option<String> {
    user.run("fetch --to fetched", job);
    fs::read_to_string(user.directory.join("fetched/project").join(file)).ok()
}

#[test]
fn a_spent_budget_saves_a_directory_that_is_never_quiet() {
    if needs::lacks_containers(&[]) {
        return;
    }
    let mut cluster = Cluster::start();
    let (buyer, seller) = (Person::new(&cluster, "buyer"), Person::new(&cluster, "seller"));
    seller.add_worker(&mut cluster, "programs = 'renters'\n");
    cluster.measure_workers();
    buyer.stdout_of("faucet 10", "");
    images::save(&buyer.directory.join("box.tar"), &json!({ "Env": ["PATH=/bin"] }));
    let rent = "rent -d --image box.tar --name first --keep project --budget 0.02 --for 60s";
    let refused = buyer.run(rent, "");
    assert!(refused.status != 0 && !refused.stderr.contains("--rent"), "{refused:?}");

    seller.stdout_of("offer make --price 0.6", &cluster.workers[0].text("machine"));
    let rented = buyer.run(rent, "");
    assert!(rented.stderr.contains("for up to 45s"), "{rented:?}");
    buyer.stdout_of("ssh first --", &format!("echo precious > project/a; {KEEP_WRITING}"));
    cluster.until("the budget is spent", |_| state(&buyer, "first") == "cancelled");
    let fetched = buyer.run("fetch first", "");
    assert!(fetched.status == 0 && !fetched.stderr.contains("are lost"), "{fetched:?}");
    assert_eq!(fs::read_to_string(buyer.directory.join("project/a")).unwrap(), "precious\n");
    let shown = buyer.run("show first", "");
    assert!(!shown.stdout.contains("1 failed"), "{shown:?}");
}

#[test]
fn stop_waits_for_a_complete_save_and_the_next_workspace_starts_from_it() {
    if needs::lacks_containers(&[]) {
        return;
    }
    let (cluster, me) = user_with_a_worker();
    let rent = |options: &str| me.run("rent -d --image box.tar --budget 0 --name box", options);
    me.write("project/uploaded", "from home\n");
    me.write("project/deleted", "");
    me.stdout_of(
        "rent -d --image box.tar --budget 0 --name box --keep project --input project",
        "",
    );
    let work = "cd project; rm deleted; mkdir -p .git/refs; echo secret > key; busybox chmod 600 key; \
                touch -d '2001-02-03 04:05:06' key; busybox ln -s key link; busybox ln key copy; \
                busybox mkfifo pipe; head -c 5000000 /dev/urandom > weights";
    me.stdout_of("ssh box --", work);
    let listing = "cd project; busybox stat -c '%N %a' .git .git/refs link; \
                   busybox stat -c '%n %a %y' key copy uploaded; sha256sum weights; ls deleted 2>&1; :";
    let before = me.stdout_of("ssh box --", listing);
    let stopped = me.run("stop box", "");
    assert!(
        stopped.stderr.contains("(4.77 MiB).") && !stopped.stderr.contains("lost"),
        "{stopped:?}"
    );
    let log = me.run("logs box", "");
    assert!(format!("{log:?}").contains("project/pipe (it is a named pipe)"), "{log:?}");
    assert_eq!(saved(&me, "box", "uploaded").as_deref(), Some("from home\n"));
    assert_eq!(fs::read_link(me.directory.join("fetched/project/link")).unwrap(), Path::new("key"));
    assert!(me.directory.join("fetched/project/.git/refs").is_dir());

    // A workspace that never gets a machine passes on the save with which it was to start.
    me.stdout_of("rent -d --image box.tar --budget 0 --name box --from box --cores 4000", "");
    me.stdout_of("stop box", "");
    let next = rent("--from=box");
    assert!(next.status == 0 && next.stderr.contains("ago (4.77 MiB)"), "{next:?}");
    assert_eq!(me.stdout_of("ssh box --", listing), before);

    // `rent --from` waits for the final save too, while `stop` has not returned yet.
    me.stdout_of(
        "ssh box --",
        "echo newest > project/a; head -c 20000000 /dev/urandom > project/w",
    );
    let mut stopping = me.command(PROGRAM).args(["stop", "box"]).spawn().unwrap();
    cluster.until("the workspace is closed", |_| state(&me, "box") == "cancelled");
    assert_eq!(rent("--from=box").status, 0);
    assert_eq!(me.stdout_of("ssh box -- cat project/a", ""), "newest\n");
    assert!(stopping.wait().unwrap().success());
    let newest = me.json("job status box", "")["job"].as_str().unwrap()[..10].to_owned();
    me.stdout_of("stop box", "");

    // The name now means a workspace without a save.
    assert_eq!(rent("--keep=project").status, 0);
    assert!(me.run("stop box", "").stderr.contains("has no saved files"));
    let refused = rent("--from=box");
    assert!(
        refused.status != 0 && refused.stderr.contains(&format!("--from {newest}")),
        "{refused:?}"
    );
}

#[test]
fn a_workspace_is_saved_while_it_writes_and_when_its_worker_or_its_disk_limit_ends_it() {
    if needs::lacks_containers(&[]) {
        return;
    }
    let (mut cluster, me) = user_with_a_worker();
    let rent = "rent -d --image box.tar --budget 0 --keep project --name box";
    me.stdout_of(rent, "");
    me.stdout_of("ssh box --", &format!("echo one > project/a; {KEEP_WRITING}"));
    cluster
        .until("a periodic save is made", |_| saved(&me, "box", "a").as_deref() == Some("one\n"));

    me.stdout_of("ssh box --", "echo two > project/a");
    cluster.workers[0].terminate();
    assert_eq!(saved(&me, "box", "a").as_deref(), Some("two\n"));
    me.run("stop box", "");

    cluster.workers[0].restart();
    me.stdout_of(rent, "--from=box");
    me.run("ssh box --", "echo three > project/a; head -c 150000000 /dev/zero > large; sleep 600");
    cluster.until("the workspace is killed", |_| state(&me, "box") != "running");
    assert_eq!(saved(&me, "box", "a").as_deref(), Some("three\n"));
}

#[test]
fn an_outage_does_not_cost_the_final_save_and_failing_saves_are_announced() {
    if needs::lacks_containers(&[]) {
        return;
    }
    let (cluster, me) = user_with_a_worker();
    let rent = "rent -d --image box.tar --budget 0 --keep ~/project/ --name box";
    me.stdout_of(rent, "");
    me.stdout_of("ssh box --", "echo precious > ~/project/a");
    cluster.workers[0].freeze();
    let shows = |text: &str| me.run("show box", "").stdout.contains(text);
    cluster.until("the machine is unreachable", |_| shows("is unreachable"));
    let mut stopping = me.command(PROGRAM).args(["stop", "box"]).spawn().unwrap();
    cluster.until("the workspace is closed", |_| state(&me, "box") == "cancelled");
    cluster.workers[0].thaw();
    assert!(stopping.wait().unwrap().success());
    assert_eq!(saved(&me, "box", "a").as_deref(), Some("precious\n"));

    me.stdout_of(rent, "--from=box");
    me.stdout_of("ssh box --", "busybox mv project moved; echo > project");
    cluster.until("a save fails", |_| shows("could not be saved"));
    let stopped = me.run("stop box", "");
    assert!(stopped.status == 0 && stopped.stderr.contains("ends now"), "{stopped:?}");
}

#[test]
fn writing_files_and_network_traffic_keep_a_workspace_from_being_idle() {
    if needs::lacks_containers(&[]) {
        return;
    }
    let (cluster, me) = user_with_a_worker();
    // Each phase lasts three times as long as the idle time, and starts no process in its loop.
    let pause = "read -t 1 <&3";
    let repeat =
        |step: &str| format!("for i in 1 2 3 4 5 6 7 8 9 10 11 12; do {step}; {pause}; done");
    let (write, send) = (repeat("echo $i >> /download"), repeat("echo $data"));
    let work = format!(
        "data=$(head -c 10000 /dev/zero | tr '\\0' x); busybox mkfifo /never; exec 3<> /never; \
         sleep 600 | nc -l -p 9000 & {write}; {{ {send}; echo finished > project/result; }} | \
         nc 127.0.0.1 9000"
    );
    let script = format!("({work}) > /dev/null 2>&1 < /dev/null &");
    let rent = "rent --image box.tar --budget 0 --keep project --name box --idle 4s";
    assert_eq!(type_into(&me, rent, &script).0, Some(0));
    cluster.until("the workspace is idle", |_| state(&me, "box") == "completed");
    assert_eq!(saved(&me, "box", "result").as_deref(), Some("finished\n"));
}

#[test]
fn run_gives_a_terminal_to_its_command_and_ends_with_it() {
    if needs::lacks_containers(&[]) {
        return;
    }
    let mut cluster = Cluster::start();
    let me = Person::new(&cluster, "me");
    me.add_worker(&mut cluster, "programs = 'owner'\n");
    images::save(&me.directory.join("box.tar"), &json!({ "Env": ["PATH=/bin"], "Cmd": ["sh"] }));

    let typed = "test -t 0 && echo $((6 * 7)) > made; cat made; exit 3\n";
    let (status, printed) = type_into(&me, "run -it --image box.tar -- sh", typed);
    assert!(status == Some(3) && printed.contains("42\r\n"), "{status:?} {printed}");
    assert_eq!(std::fs::read_to_string(me.directory.join("made")).unwrap(), "42\n");
    assert_eq!(type_into(&me, "run -i --image box.tar", "echo hi"), (Some(0), "hi\n".to_owned()));
    assert_eq!(type_into(&me, "run -i -- tr a b", "banana"), (Some(0), "bbnbnb".to_owned()));
    assert_eq!(me.run("run -it -- missing", "").status, 127);
    assert_eq!(me.run("run -it --tasks 2 -- sh", "").status, 2);
}

#[test]
fn streams_use_a_relay_that_runs_alone_and_need_none_between_neighbours() {
    let mut cluster = Cluster::builder().config("[relay]\naccount_mbit_per_s = 0\n").start();
    let me = Person::new(&cluster, "me");
    me.add_worker(&mut cluster, "programs = 'owner'\n");
    me.stdout_of("run -d --name plain -- sleep 600", "");
    assert_eq!(me.stdout_of("ssh plain -- echo direct", ""), "direct\n");

    let refused = me.run("relay --listen 0.0.0.0:0", "");
    assert!(refused.status == 2 && refused.stderr.contains("certs relay"), "{refused:?}");
    let join = cluster.addresses().join(",");
    let alone = ["relay", "--listen", "127.0.0.1:0", "--cluster", &join, "--output", "json"];
    let relay = Process::start(&cluster.home.path().join("relay"), &alone);
    let address = relay.text("listen");
    cluster.configure(&format!("[relay]\naddress = '{address}'\n"));
    for coordinator in &mut cluster.coordinators {
        coordinator.kill();
        coordinator.restart();
    }
    // The shell counts the connections that the relay has accepted and kept: its own two.
    let port: u16 = address.rsplit_once(':').unwrap().1.parse().unwrap();
    let count = format!("grep -cE '^ *[0-9]+: 0100007F:{port:04X} [0-9A-F:]+ 01' /proc/net/tcp");
    cluster.until("a stream uses the relay", |_| {
        me.run("ssh plain --", &count).stdout.trim().parse().is_ok_and(|open: u32| open >= 2)
    });
}
