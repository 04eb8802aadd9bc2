//! Tests of `rent` and `run -it`, with real containers, and of a relay that runs alone.
#![allow(clippy::unwrap_used)]

use crate::harness::{Cluster, PROGRAM, Process, images, needs, person::Person};
use serde_json::json;
use std::{io::Write as _, process::Stdio};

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
    let mut cluster = Cluster::bootstrap_without_measuring();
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

#[test]
fn run_gives_a_terminal_to_its_command_and_ends_with_it() {
    if needs::lacks_containers(&[]) {
        return;
    }
    let mut cluster = Cluster::bootstrap_without_measuring();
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
    let mut cluster =
        Cluster::bootstrap_without_measuring_with("[relay]\naccount_mbit_per_s = 0\n");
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
