//! Fine-tuning in int8 and with recomputation on real workers, and plans that download no weights.
#![allow(clippy::unwrap_used)]

use crate::{
    harness::Cluster,
    inference::random_model,
    language_models::{buyer, with_buyer},
};
use matrixai_protocol::sha256;
use serde_json::Value;
use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    net::TcpListener,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

const TRAIN: &str = "train --model model.gguf --data counting.jsonl --steps 3 --batch 4 --seed 5";
const CONFIG: &str = r#"{"model_type":"llama","num_hidden_layers":1,"hidden_size":32,
    "num_attention_heads":2,"intermediate_size":64,"vocab_size":300}"#;
/// The size that the mock states for each of its weight files.
const STATED_BYTES: usize = 200 << 20;

/// Starts a mock of the Hub, and returns its address and the number of bytes that it has sent. It
/// serves only ranges of its weight files, whose contents are a GGUF model followed by zeros.
fn mock_hub() -> (String, Arc<AtomicUsize>) {
    let (listener, sent) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::default());
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (model, counter): (_, Arc<AtomicUsize>) = (random_model(1), Arc::clone(&sent));
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let request = lines.take_while(|line| !line.is_empty()).collect::<Vec<_>>().join(" ");
            let range = request.split("bytes=").nth(1).and_then(|rest| {
                let (first, last) = rest.split(' ').next()?.split_once('-')?;
                Some(first.parse::<usize>().ok()?..=last.parse().ok()?)
            });
            let is_weights =
                ["/model.safetensors ", "/model.gguf "].iter().any(|of| request.contains(of));
            let (status, body) = match (is_weights, range) {
                (true, Some(range)) => {
                    ("206 X".to_owned(), range.map(|at| *model.get(at).unwrap_or(&0)).collect())
                }
                (true, None) if request.starts_with("HEAD") => {
                    let tag = hex::encode(sha256(&[&model]));
                    (
                        format!("302 X\r\nx-linked-etag: {tag}\r\nx-linked-size: {STATED_BYTES}"),
                        vec![],
                    )
                }
                _ if request.contains("/config.json ") => ("200 X".to_owned(), CONFIG.into()),
                _ => ("404 X".to_owned(), vec![]),
            };
            counter.fetch_add(body.len(), Ordering::Relaxed);
            let head = format!(
                "HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n",
                body.len()
            );
            stream.write_all(&[head.as_bytes(), &body].concat()).ok();
        }
    });
    (url, sent)
}

fn check_plans_without_weights(cluster: &Cluster) {
    let (hub, sent) = mock_hub();
    fs::write(cluster.home.path().join("ids"), "1\n2\n3\n4\n5\n").unwrap();
    for model in ["some/model", "some/model/model.gguf"] {
        let line = format!(
            "train --model {model} --tokens ids --batch 1 --steps 2 --plan --key buyer.key"
        );
        let mut command = cluster.command(&line.split(' ').collect::<Vec<_>>());
        command.env("HF_ENDPOINT", &hub).env("HF_HUB_CACHE", cluster.home.path().join("hub"));
        let output = command.env_remove("HF_HUB_OFFLINE").output().unwrap();
        assert!(output.status.success(), "{model}: {}", String::from_utf8_lossy(&output.stderr));
        let plan: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert!(plan["memory_bytes"].as_u64().unwrap() > STATED_BYTES as u64, "{plan}");
        assert!(plan["summary"].as_str().unwrap().contains("--precision int8"), "{plan}");
    }
    assert!(sent.load(Ordering::Relaxed) < 2 << 20);
}

#[test]
fn int8_and_recomputation_give_the_weights_of_a_local_run_and_a_proof() {
    let mut cluster = with_buyer();
    cluster.add_workers(&["0.4"; 3]);
    cluster.until("every worker has declared its speed in int8", |cluster| {
        let found = cluster.run(&["market", "list", "--where", "int8_speedup >= 0.25"]).to_string();
        cluster.workers.iter().all(|worker| found.contains(&worker.text("machine")))
    });
    let home = cluster.home.path();
    fs::write(home.join("model.gguf"), random_model(1)).unwrap();
    let adapter = |options: &str, out: &str| {
        buyer(&cluster, &format!("{TRAIN} {options} --out {out}")).unwrap();
        fs::read(home.join(out).join("adapter_model.safetensors")).unwrap()
    };
    let expected = adapter("--here --sync step --precision int8", "here");
    assert!(adapter("--here --sync step", "f32") != expected);
    for (options, out) in [("--sync step --machines 2", "steps"), ("--stages 2 --yes", "stages")] {
        assert!(
            adapter(&format!("{options} --precision int8 --recompute"), out) == expected,
            "{out}"
        );
        cluster.run(&["proof", "verify", out, "--all"]);
    }
    let (code, refusal) =
        buyer(&cluster, &format!("{TRAIN} --method full --precision int8")).unwrap_err();
    assert!(code == 2 && refusal.contains("--method lora"), "{refusal}");
    check_plans_without_weights(&cluster);
    cluster.assert_conserved();
}
