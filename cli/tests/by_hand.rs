//! Runs each subcommand as a user would, with every component in its own directory and all traffic
//! over TLS, and checks the refusals.
#![allow(clippy::unwrap_used)]

use crate::harness::{Cluster, namespaces::isolated};
use std::{os::unix::fs::PermissionsExt as _, process::Command};

#[test]
fn manual_setup_runs_a_job_and_reports_refusals() {
    let mut cluster = Cluster::builder().replicated().tls().measuring().start();
    cluster.add_workers(&["0.5", "0.5", "0.5"]);
    let job = cluster.submit(3, 60, 3);
    let id = hex::encode(&job);
    let settled = cluster.follow(&job, "the job settles though its source data are gone", |job| {
        job.state == "settled"
    });
    assert_eq!(settled.proof.as_ref().unwrap().verdict, "accepted");
    for replay in &settled.proof.as_ref().unwrap().replayed {
        assert_ne!(replay.prover, replay.verifier);
        assert_eq!(replay.state, "equal");
    }

    // Query the finished job as users and scripts would.
    let receipt = cluster.run(&["job", "result", &id, "--model", "model.safetensors"]);
    assert_eq!(receipt["state"], "settled");
    assert_eq!(receipt["shares"].as_array().unwrap().len(), 3);
    let model = std::fs::read(cluster.home.path().join("model.safetensors")).unwrap();
    let header = u64::from_le_bytes(model[..8].try_into().unwrap()) as usize;
    assert!(String::from_utf8_lossy(&model[8..8 + header]).contains("layers.0.weight"));
    assert_eq!(cluster.run(&["job", "verify", &id])["equal"], true);
    assert!(
        cluster.run(&["account", "statement", "--key", "buyer.key"]).as_array().unwrap().len() >= 3
    );
    assert_eq!(cluster.run(&["market", "history"]).as_array().unwrap().len(), 3);
    let drilling = cluster.run(&["drill", "status"]);
    let unit = drilling["units"][0]["id"].as_str().unwrap().to_owned();
    assert_eq!(cluster.run(&["drill", "explain", &unit])["replicas"].as_array().unwrap().len(), 3);
    cluster.run(&["audit", "export", "--out", "export"]);
    assert!(cluster.home.path().join("export/log.jsonl").exists());

    // Upload an artifact and download it again.
    std::fs::write(cluster.home.path().join("note.txt"), "some bytes").unwrap();
    let hash = cluster.run(&["artifact", "put", "note.txt", "--key", "buyer.key"])["sha256"]
        .as_str()
        .unwrap()
        .to_owned();
    cluster.run(&["artifact", "get", &hash, "--to", "again.txt"]);
    assert_eq!(std::fs::read(cluster.home.path().join("again.txt")).unwrap(), b"some bytes");

    table_without_job_file(&cluster);
    two_phase_payments(&cluster);
    payments(&cluster);
    renting(&cluster);
    refusals(&cluster);
    certificates(&cluster);
    cluster.assert_conserved();
}

fn table_without_job_file(cluster: &Cluster) {
    let rows = (0..60).map(|row| {
        format!(
            "{},{},{}\n",
            row * 7 % 60,
            row % 5,
            if row * 7 % 60 < 30 { "small" } else { "large" }
        )
    });
    std::fs::write(
        cluster.home.path().join("sizes.csv"),
        format!("length,noise,kind\n{}", rows.collect::<String>()),
    )
    .unwrap();
    std::fs::write(cluster.home.path().join("new.csv"), "length,noise\n2,1\n57,1\n").unwrap();
    let train = ["train", "--data", "sizes.csv", "--key", "buyer.key"];
    for (args, way_out) in [
        (&train[..], "--label"),
        (&["job", "submit", "sizes.csv"], "train --data sizes.csv --label"),
        (&[&train[..], &["--label", "kind", "--layers", "2"]].concat(), "job file"),
    ] {
        let (code, message) = cluster.attempt(args).unwrap_err();
        assert!(code == 2 && message.contains(way_out), "{message}");
    }
    let receipt = cluster.run(
        &[&train[..], &["--label", "kind", "--total", "2", "--machines", "2", "--for", "20min"]]
            .concat(),
    );
    assert!(
        receipt["proof"]["verdict"] == "accepted" && receipt["order"]["machines"] == 2,
        "{receipt}"
    );
    crate::tables::plans_and_results_are_truthful(
        cluster,
        &[&train[..], &["--label", "kind"]].concat(),
        &receipt,
    );
    let answers = cluster.run(&["predict", "sizes-model/model.safetensors", "new.csv"]);
    assert_eq!(answers["predictions"], serde_json::json!(["small", "large"]));
}

/// Tests two-phase payments: the payee of a hold posts part of it, and voids the next hold.
fn two_phase_payments(cluster: &Cluster) {
    let trainer = cluster.run(&["account", "show", "--key", "trainer-1.key"])["account"]
        .as_str()
        .unwrap()
        .to_owned();
    let hold = |amount: &str| {
        let held = cluster.run(&[
            "account",
            "hold",
            &trainer,
            amount,
            "--memo",
            "deposit",
            "--key",
            "buyer.key",
        ]);
        held["id"].as_str().unwrap().to_owned()
    };
    let (first, second) = (hold("2"), hold("3"));
    let open = cluster.run(&["account", "holds", "--key", "trainer-1.key"]);
    let amounts: Vec<_> =
        open.as_array().unwrap().iter().map(|row| (&row["hold"], &row["amount"])).collect();
    assert!(
        amounts.len() == 2 && amounts.contains(&(&first.as_str().into(), &"2".into())),
        "{open}"
    );
    cluster.run(&["account", "post", &first, "1.5", "--key", "trainer-1.key"]);
    cluster.run(&["account", "void", &second, "--key", "trainer-1.key"]);
    assert!(
        cluster.run(&["account", "holds", "--key", "buyer.key"]).as_array().unwrap().is_empty()
    );
    let statement =
        cluster.run(&["account", "statement", "--key", "trainer-1.key", "--limit", "1"]);
    let line = &statement[0];
    assert_eq!(
        (&line["cause"], &line["memo"]),
        (&"hold_posted".into(), &"deposit".into()),
        "{line}"
    );
    assert_eq!(
        (&line["balance_change"], &line["hold"]),
        (&"1.5".into(), &first.as_str().into()),
        "{line}"
    );
}

/// A file of payments is executed atomically.
fn payments(cluster: &Cluster) {
    let account = |key: &str| cluster.run(&["account", "show", "--key", key]);
    let id = |key: &str| account(key)["account"].as_str().unwrap().to_owned();
    let (first, second) = (id("trainer-1.key"), id("trainer-2.key"));
    let write = |text: String| std::fs::write(cluster.home.path().join("payments"), text).unwrap();
    let before = (account("buyer.key"), account("trainer-1.key"));
    write(format!("# payments\n{first}, 1, rent\n\n{},2\n{second},3\n", "00".repeat(20)));
    let (ended, message) =
        cluster.attempt(&["account", "pay", "payments", "--key", "buyer.key"]).unwrap_err();
    assert_eq!(ended, 1, "{message}");
    assert!(
        message.contains("payments:4: refused (unknown_account)")
            && message.contains("nothing was paid"),
        "{message}"
    );
    assert_eq!((account("buyer.key"), account("trainer-1.key")), before);
    write(format!("{first}, 1, rent\n{second}, 0.25"));
    let paid = cluster.run(&["account", "pay", "payments", "--key", "buyer.key"]);
    assert_eq!((&paid["payments"], &paid["total"]), (&2.into(), &"1.25".into()), "{paid}");
    let line = &cluster.run(&["account", "statement", "--key", "trainer-1.key", "--limit", "1"])[0];
    assert_eq!((&line["balance_change"], &line["memo"]), (&"1".into(), &"rent".into()), "{line}");
}

/// Tests hourly rentals: cancelling a waiting order, ordering a specific offer, and the payment
/// when the rental ends.
fn renting(cluster: &Cluster) {
    let text = |value: &serde_json::Value| value.as_str().unwrap().to_owned();
    let order = |args: &[&str]| {
        let place = ["order", "place", "--key", "buyer.key"];
        text(&cluster.run(&[&place[..], args].concat())["id"])
    };
    let listed = || cluster.run(&["order", "list", "--all", "--key", "buyer.key"]);
    let waiting = order(&[
        "--machines",
        "2",
        "--price",
        "0.000000001",
        "--total",
        "1",
        "--where",
        "cores >= 1",
    ]);
    assert_eq!(cluster.run(&["market", "book"])["orders"][0]["order"], waiting.as_str());
    cluster.run(&[
        "order",
        "amend",
        &waiting,
        "--total",
        "2",
        "--machines",
        "3",
        "--key",
        "buyer.key",
    ]);
    let found = listed()["orders"][0].clone();
    assert_eq!((&found["total_limit"], &found["least"]), (&"2".into(), &3.into()), "{found}");
    cluster.run(&["order", "cancel", &waiting, "--key", "buyer.key"]);
    assert_eq!(listed()["orders"].as_array().unwrap().len(), 0);

    let offer = text(&cluster.run(&["market", "book"])["offers"][0]["offer"]);
    let cheapest = &cluster.run(&[
        "market",
        "list",
        "--sort",
        "price",
        "--per-page",
        "1",
        "--where",
        "speed.fgemm > 0",
    ])[0];
    assert_eq!(
        (&cheapest["offer"], cheapest["price_of_speed"].is_string()),
        (&offer.as_str().into(), true),
        "{cheapest}"
    );
    assert_eq!(
        cluster.run(&["market", "list", "--region", "nowhere"]).as_array().unwrap().len(),
        0
    );
    let like = cluster.run(&["offer", "suggest", cheapest["machine"].as_str().unwrap()]);
    assert!(
        like["fgemm_ops_per_s"].as_u64().unwrap() > 0 && like["asked"]["count"].is_u64(),
        "{like}"
    );
    let taken = order(&["--offer", &offer, "--price", "100", "--total", "5", "--for", "600s"]);
    cluster.until("its machine has begun", |_| {
        listed()["agreements"][0]["started_ms"].as_u64() > Some(0)
    });
    let agreement = listed()["agreements"][0].clone();
    assert_eq!(
        (&agreement["order"], &agreement["closed"]),
        (&taken.as_str().into(), &"".into()),
        "{agreement}"
    );
    let owners = ["trainer-1.key", "trainer-2.key", "trainer-3.key"];
    let account = |key: &str| cluster.run(&["account", "show", "--key", key])["account"].clone();
    let owner = owners.into_iter().find(|key| account(key) == agreement["seller"]).unwrap();
    cluster.run(&["offer", "amend", &offer, "--price", "0.7", "--key", owner]);
    cluster.run(&["order", "end", agreement["agreement"].as_str().unwrap(), "--key", "buyer.key"]);
    let closed = listed()["agreements"][0].clone();
    assert_eq!(
        (&closed["closed"], &closed["held"]),
        (&"buyer".into(), &agreement["held"]),
        "{closed}"
    );
    let earned = &cluster.run(&["account", "statement", "--key", owner, "--limit", "1"])[0];
    assert_eq!(
        (&earned["cause"], &earned["balance_change"]),
        (&"pay_rent".into(), &closed["earned"]),
        "{earned}"
    );
    let offers = cluster.run(&["offer", "list"]);
    let again =
        offers.as_array().unwrap().iter().find(|row| row["offer"] == offer.as_str()).unwrap();
    assert_eq!((&again["status"], &again["price_per_hour"]), (&"open".into(), &"0.7".into()));
}

/// A refused command reports the refusal's name, exits with the matching code and changes nothing.
fn refusals(cluster: &Cluster) {
    let before = cluster.run(&["account", "list"])["accounts"].clone();
    let machine = cluster.workers[0].text("machine");
    let stranger = "00".repeat(20);
    let cases: [(&[&str], i32, &str); 11] = [
        (&["account", "transfer", &stranger, "1", "--key", "buyer.key"], 1, "unknown_account"),
        (
            &["account", "transfer", &stranger, "0.0000000001", "--key", "buyer.key"],
            2,
            "not an amount",
        ),
        (&["account", "transfer", "zz", "1", "--key", "buyer.key"], 2, "not an id"),
        (&["account", "hold", &stranger, "1", "--key", "buyer.key"], 1, "unknown_account"),
        (&["account", "post", &stranger, "--key", "buyer.key"], 1, "unknown_hold"),
        (&["faucet", "100000", "--key", "buyer.key"], 1, "faucet"),
        (&["offer", "make", &machine, "--price", "0", "--key", "trainer-1.key"], 1, "zero_price"),
        (
            &["offer", "make", &machine, "--price", "1", "--max-s", "0", "--key", "trainer-1.key"],
            1,
            "duration",
        ),
        (&["offer", "make", &machine, "--price", "1", "--key", "buyer.key"], 1, "not_your_machine"),
        (&["drill", "publish", "fgemm", "64,64,64,1", "--key", "buyer.key"], 1, "not_admin"),
        (&["job", "status", &stranger], 1, "NotFound"),
    ];
    for (args, code, word) in cases {
        let (ended, message) = cluster.attempt(args).unwrap_err();
        assert_eq!(ended, code, "{args:?} said: {message}");
        assert!(message.contains(word), "{args:?} said: {message}");
    }
    assert_eq!(cluster.run(&["account", "list"])["accounts"], before);
}

/// If a guard failed, these commands would dial or listen beyond loopback. They therefore run where
/// there is no other network.
#[test]
fn plaintext_is_refused_beyond_loopback() {
    isolated("by_hand::plaintext_is_refused_beyond_loopback", || {
        let home = tempfile::tempdir().unwrap();
        let attempt = |args: &[&str]| {
            let mut command = Command::new(env!("CARGO_BIN_EXE_matrixai"));
            command
                .args(args)
                .env_remove("MATRIXAI_TLS_CA")
                .current_dir(home.path())
                .output()
                .unwrap()
        };
        let outside = attempt(&["account", "list", "--cluster", "192.0.2.1:7600"]);
        assert_eq!(outside.status.code(), Some(2), "plaintext to another machine is wrong usage");
        assert!(String::from_utf8_lossy(&outside.stderr).contains("--tls-ca"), "{outside:?}");
        let exposed = attempt(&[
            "coordinator",
            "--data",
            "exposed",
            "--grpc",
            "0.0.0.0:0",
            "--web",
            "127.0.0.1:0",
        ]);
        assert_eq!(exposed.status.code(), Some(2));
        assert!(String::from_utf8_lossy(&exposed.stderr).contains("needs TLS"), "{exposed:?}");
    });
}

/// Certificates are never overwritten, and none is issued with another authority's key.
fn certificates(cluster: &Cluster) {
    let before = std::fs::read(cluster.home.path().join("certs/ca.key")).unwrap();
    let (code, message) = cluster.attempt(&["certs", "ca"]).unwrap_err();
    assert!(code == 4 && message.contains("not replaced"), "{message}");
    assert_eq!(std::fs::read(cluster.home.path().join("certs/ca.key")).unwrap(), before);
    let mode =
        std::fs::metadata(cluster.home.path().join("certs/ca.key")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let key = cluster.coordinators[0].text("node_key");
    std::fs::create_dir(cluster.home.path().join("mixed")).unwrap();
    cluster.run(&["certs", "ca", "--dir", "other"]);
    std::fs::copy(
        cluster.home.path().join("certs/ca.pem"),
        cluster.home.path().join("mixed/ca.pem"),
    )
    .unwrap();
    std::fs::copy(
        cluster.home.path().join("other/ca.key"),
        cluster.home.path().join("mixed/ca.key"),
    )
    .unwrap();
    let (code, message) = cluster
        .attempt(&["certs", "node", &key, "--host", "127.0.0.1", "--dir", "mixed"])
        .unwrap_err();
    assert!(code == 2 && message.contains("cannot be used"), "{message}");
    assert_eq!(
        std::fs::read_dir(cluster.home.path().join("mixed")).unwrap().count(),
        2,
        "nothing is left behind"
    );
}
