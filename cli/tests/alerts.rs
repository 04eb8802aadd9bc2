//! Injects faults of the hardware into real processes, and waits until Prometheus fires their alerts.
//!
//! The alerts about dishonest parties are tested beside those parties, and the others in `deploy/tests`.
#![allow(clippy::unwrap_used)]

use crate::harness::{
    Cluster, PROGRAM, Process,
    client::Client,
    needs,
    person::Person,
    prometheus::{self, Prometheus},
    until,
};
use matrixai_proto::v1::{Transfer, command::Kind};
use std::{
    fs::{self, File},
    os::unix::fs::FileExt as _,
    path::Path,
    process::Command,
};
use tokio::runtime::Runtime;

/// This library is a mock of a slow disk.
const SLOW_DISK: &str = "#include <sys/syscall.h>\n#include <unistd.h>\n\
    int fdatasync(int file) { usleep(400000); return syscall(SYS_fdatasync, file); }";

/// Replaces a number everywhere in a process's heap, as faulty memory could.
fn corrupt(process: &Process, old: u64, new: u64) {
    let proc = format!("/proc/{}", process.id());
    let memory = File::options().read(true).write(true).open(format!("{proc}/mem")).unwrap();
    let (maps, mut replaced) = (fs::read_to_string(format!("{proc}/maps")).unwrap(), 0);
    let (mut page, unused, old) = ([0; 4096], [0; 4096], old.to_ne_bytes());
    for mapping in maps.lines().filter(|line| line.contains(" rw-p ") && !line.contains('/')) {
        let (start, end) = mapping.split_once(' ').unwrap().0.split_once('-').unwrap();
        let [start, end] = [start, end].map(|of| u64::from_str_radix(of, 16).unwrap());
        for address in (start..end).step_by(page.len()) {
            // A thread may have ended and released its stack meanwhile.
            if memory.read_exact_at(&mut page, address).is_err() || page == unused {
                continue;
            }
            for (at, word) in (address..).step_by(8).zip(page.as_chunks::<8>().0) {
                if *word == old {
                    replaced += memory.write_at(&new.to_ne_bytes(), at).unwrap_or(0);
                }
            }
        }
    }
    assert!(replaced > 0, "the number is not in the process's memory");
}

#[test]
fn a_balance_that_changes_in_memory_fires_the_alerts_about_the_ledger() {
    if prometheus::is_missing() {
        return;
    }
    let cluster = Cluster::builder().replicated().measuring().start();
    let (payer, payee) = (Person::new(&cluster, "payer"), Person::new(&cluster, "payee"));
    let pay = |amount| payer.stdout_of(&format!("account transfer {}", payee.account), amount);
    payer.stdout_of("faucet 100", "");
    let prometheus = Prometheus::of(&cluster);
    pay("12.345678912");
    cluster.roots_equal_after(cluster.roots_equal_after(0));
    prometheus.expect(&["MoneyNotConserved", "RootsDiffer", "RootsNotAttested"], || {
        // No two coordinators agree afterwards. One that differed from a majority would stop.
        for (error, coordinator) in (1..).zip(&cluster.coordinators[..2]) {
            corrupt(coordinator, 12_345_678_912, 12_345_678_912 + error);
        }
        // An idle cluster would close an epoch only every four minutes.
        until("nine epochs have no attested root", || {
            pay("0.001");
            prometheus.is_firing("RootsNotAttested")
        });
    });
}

#[test]
fn a_missing_coordinator_lags_and_a_slow_disk_is_reported() {
    if prometheus::is_missing() {
        return;
    }
    let mut cluster = Cluster::builder().replicated().measuring().start();
    let (prometheus, runtime) = (Prometheus::of(&cluster), Runtime::new().unwrap());
    let (leader, to) =
        (cluster.leader(), hex::decode(Person::new(&cluster, "payee").account).unwrap());
    let mut addresses = cluster.addresses();
    addresses.rotate_left(leader);
    let (client, follower) = (Client::new(cluster.id(), &addresses), (leader + 1) % 3);
    let transfer = Kind::Transfer(Transfer { to, amount: "1".into(), ..Default::default() });
    let pay = || runtime.block_on(client.execute(vec![transfer.clone()])).index;
    runtime.block_on(client.open(1_000_000_000));

    prometheus.expect(&["PeerLags"], || {
        cluster.coordinators[follower].freeze();
        let last = pay() + prometheus::lag_entries();
        while pay() <= last {}
    });
    cluster.coordinators[follower].thaw();

    let (source, library) =
        (cluster.home.path().join("slow.c"), cluster.home.path().join("slow.so"));
    fs::write(&source, SLOW_DISK).unwrap();
    let compiled =
        Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source]).status();
    assert!(compiled.unwrap().success());
    prometheus.expect(&["LogSlow"], || {
        cluster.coordinators[follower].restart_with("LD_PRELOAD", &library);
        until("enough writes are slow", || {
            pay();
            prometheus.is_firing("LogSlow")
        });
    });
}

#[test]
fn a_hot_worker_is_reported() {
    if prometheus::is_missing() || needs::lacks_containers(&[]) {
        return;
    }
    let cluster = Cluster::start();
    let (me, join) = (Person::new(&cluster, "me"), cluster.addresses().join(","));
    // This directory is a mock of a CPU's sensor, which virtual machines lack.
    me.write("class/hwmon/hwmon0/name", "coretemp");
    let heat = |celsius| me.write("class/hwmon/hwmon0/temp1_input", &format!("{celsius}000"));
    heat(60);
    let mut args = vec![
        "--map-root-user",
        "--mount",
        "sh",
        "-ec",
        "mount --bind class /sys/class; exec \"$@\"",
        "sh",
    ];
    args.extend([
        PROGRAM,
        "worker",
        "--join",
        &join,
        "--data",
        "data",
        "--owner",
        me.key.to_str().unwrap(),
    ]);
    args.extend(["--metrics", "127.0.0.1:0"]);
    let worker = Process::attempt(Path::new("unshare"), &me.directory, &args).unwrap();
    Prometheus::watch("worker", &[worker.text("metrics")], None)
        .expect(&["WorkerHot"], || heat(95));
}
