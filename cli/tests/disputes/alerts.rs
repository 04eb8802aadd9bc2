//! Prometheus reports a rejected proof, and referees that cannot start or that crash.

use super::{Market, accomplice::Forger};
use crate::{
    harness::{
        Cluster, PROGRAM, needs,
        person::Person,
        prometheus::{self, Prometheus},
    },
    verified::{ECHO, compile, liar::FalseResults},
};
use std::{fs, os::unix::fs::PermissionsExt as _, process::Command};

#[test]
fn a_forged_training_fires_an_alert() {
    if prometheus::is_missing() {
        return;
    }
    let mut market = Market::new(&["0.3"; 2], 2);
    market.script(1, Forger::of_round(0));
    Prometheus::of(&market.cluster).expect(&["ProofRejected"], || market.train_table(1, 0));
}

#[test]
fn referees_that_cannot_start_or_that_crash_fire_alerts() {
    let Some(clang) = needs::program("clang").filter(|_| !prometheus::is_missing()) else { return };
    let mut market = Market::on(Cluster::builder().replicated(), &["0.3"; 2], 2);
    // A referee runs its coordinator's executable, so the coordinators get a copy that can be changed.
    let program = market.cluster.home.path().join("matrixai");
    assert!(Command::new("cp").arg(PROGRAM).arg(&program).status().unwrap().success());
    for coordinator in &mut market.cluster.coordinators {
        coordinator.terminate();
        *coordinator = coordinator.respawn(&program).unwrap();
    }
    let set_mode = |mode| fs::set_permissions(&program, fs::Permissions::from_mode(mode)).unwrap();
    let (user, prometheus) =
        (Person::new(&market.cluster, "user"), Prometheus::of(&market.cluster));
    user.stdout_of("faucet 10", "");
    let module = compile(clang, &user, ECHO);
    market.script(
        1,
        FalseResults::new(&market.machine(1), &module, 1, |record| record.stdout[0] ^= 1).always(),
    );

    prometheus.expect(&["DisputeNotDecided"], || {
        set_mode(0o600);
        let placement = market.placement(0, 1);
        user.stdout_of(
            &format!(
                "run --wasm p.wasm --tasks 1 --verify 1 --budget 1 --yes --detach {placement} --"
            ),
            "{index}",
        )
    });
    prometheus.expect(&["DisputeLeftToVote"], || {
        // A new process inherits a limit on its stack with which it crashes at once.
        for coordinator in &market.cluster.coordinators {
            let limited = Command::new("prlimit")
                .args(["--stack=16384:", &format!("--pid={}", coordinator.id())])
                .status();
            assert!(limited.unwrap().success());
        }
        set_mode(0o700);
    });
}
