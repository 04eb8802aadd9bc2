//! Inference on real workers gives the answers of `--here`, whichever machines take part, fail or
//! lie, and a model in stages is fine-tuned to the same weights.
#![allow(clippy::unwrap_used)]

use crate::{
    disputes::assert_convicted,
    harness::{Cluster, DEADLINE},
    language_models::{buyer, with_buyer},
    serving::Server,
};
use matrixai_kernels::exact::WeightFormat;
use matrixai_model::gguf;
use matrixai_texts::scratch::{self, ModelSizeOptions};
use serde_json::{Value, json};
use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    net::TcpStream,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Stdio,
};

pub(crate) const INFER: &str = "infer --model model.gguf --input requests.jsonl";
const SERVE: &str = "serve --model model.gguf --name m --listen 127.0.0.1:0";

pub(crate) fn random_model(seed: u32) -> Vec<u8> {
    random_gguf(seed).finish()
}

pub(crate) fn random_gguf(seed: u32) -> gguf::GgufWriter {
    let size = ModelSizeOptions { layers: Some(4), width: Some(64), heads: None, inner: Some(128) };
    let decoder = scratch::decoder(size, 0, gguf::BYTE_TOKENIZER_TOKENS, 2_048).unwrap();
    gguf::random_model("llama", &decoder, WeightFormat::Q8_0, seed).unwrap()
}

/// Returns a chat request. Some have stop sequences, a grammar, scores or several choices.
pub(crate) fn chat(number: usize) -> Value {
    let messages = json!([{ "role": "user", "content": format!("Count to {number}.") }]);
    let mut body = json!({ "model": "m", "messages": messages, "max_tokens": 24, "seed": number });
    match number % 8 {
        1 => body["stop"] = json!(["a", "e", "7"]),
        2 => body["response_format"] = json!({ "type": "json_object" }),
        3 => (body["logprobs"], body["top_logprobs"]) = (json!(true), json!(2)),
        4 => body["n"] = json!(2),
        _ => {}
    }
    body
}

/// Starts a cluster with a model and this many requests, of which the third line is invalid.
pub(crate) fn market(workers: &[&str], requests: usize) -> Cluster {
    let mut cluster = with_buyer();
    cluster.add_workers(workers);
    furnish(&cluster, requests);
    cluster
}

/// Writes the model and the requests of [`market`] into a cluster's home directory.
pub(crate) fn furnish(cluster: &Cluster, requests: usize) {
    let line = |number: usize| {
        let (id, url) = (format!("r{number}"), "/v1/chat/completions");
        json!({ "custom_id": id, "method": "POST", "url": url, "body": chat(number) }).to_string()
    };
    let mut lines: Vec<String> = (0..requests).map(line).collect();
    lines.insert(2, "not JSON".to_owned());
    fs::write(cluster.home.path().join("requests.jsonl"), lines.join("\n")).unwrap();
    fs::write(cluster.home.path().join("model.gguf"), random_model(1)).unwrap();
}

/// Returns the id and the choices of each line of a batch's output.
pub(crate) fn choices(cluster: &Cluster, directory: &str) -> Vec<(Value, Value)> {
    let text = fs::read_to_string(cluster.home.path().join(directory).join("output.jsonl"));
    let lines = text.unwrap().lines().map(|line| line.parse().unwrap()).collect::<Vec<Value>>();
    let choices = |of: &Value| (of["custom_id"].clone(), of["response"]["body"]["choices"].clone());
    lines.iter().map(choices).collect()
}

pub(crate) fn answered_here(cluster: &Cluster) -> Vec<(Value, Value)> {
    buyer(cluster, &format!("{INFER} --here --out here")).unwrap();
    choices(cluster, "here")
}

fn serve(cluster: &Cluster, options: &str) -> Server {
    let line = format!("{SERVE} {options} --key buyer.key");
    Server::start(&mut cluster.command(&line.split(' ').collect::<Vec<_>>()))
}

pub(crate) fn files_below(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

/// Returns the path of a worker's cached copy of the model, which is made writable.
pub(crate) fn cached_model(cluster: &Cluster, worker: usize) -> PathBuf {
    let (genuine, data) = (random_model(1), format!("worker-{}/data", worker + 1));
    let files = files_below(&cluster.home.path().join(data));
    let is_model = |path: &PathBuf| path.is_file() && fs::read(path).is_ok_and(|of| of == genuine);
    let path = files.into_iter().find(is_model).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    path
}

/// Makes a worker compute with other weights than those of its job.
pub(crate) fn swap_model(cluster: &Cluster, worker: usize) {
    falsify_weights(&cached_model(cluster, worker));
}

/// Changes many weights in a mapped file without changing its CRC-32. The worker cannot notice that, so
/// it stands for a lie or for faulty hardware.
pub(crate) fn falsify_weights(path: &std::path::Path) {
    // This multiple of the checksum's polynomial spares the high bits of exponents, so every number stays
    // finite. It fits in one aligned load, so even a check that runs during the write gets the same checksum.
    const MASK: [u8; 8] = [0x3f, 0x80, 0x5e, 0x80, 0x8d, 0x00, 0xfd, 0x80];
    let (mut falsified, other) = (fs::read(path).unwrap(), random_model(2));
    for (bytes, other) in falsified.as_chunks_mut::<8>().0.iter_mut().zip(other.as_chunks::<8>().0)
    {
        // The header is equal in both models, and the holes of a sparse file are zero.
        let mut words = bytes.chunks(4).zip(other.chunks(4));
        if words.all(|(word, other)| word != other && word != [0; 4]) {
            bytes.iter_mut().zip(MASK).for_each(|(byte, mask)| *byte ^= mask);
        }
    }
    fs::File::options().write(true).open(path).unwrap().write_all(&falsified).unwrap();
}

/// Returns the position of the worker that runs this machine.
pub(crate) fn worker_of(cluster: &Cluster, machine: &str) -> usize {
    cluster.workers.iter().position(|worker| worker.text("machine") == machine).unwrap()
}

#[test]
fn one_or_five_machines_and_stages_give_the_same_answers_with_a_proof() {
    let mut cluster = market(&["0.4", "0.3", "0.3", "0.2", "0.2"], 40);
    let expected = answered_here(&cluster);
    assert_eq!(expected.len(), 40);
    assert_ne!(expected[0].1, expected[8].1);
    for (out, options) in
        [("one", "--machines 1"), ("five", "--machines 5"), ("split", "--stages 3")]
    {
        let result = buyer(&cluster, &format!("{INFER} --out {out} {options}")).unwrap();
        assert!(choices(&cluster, out) == expected, "{out}");
        let market = &result["market"];
        assert_eq!((&result["failed"], &market["rejected"]), (&json!(1), &json!([])), "{result}");
        assert!(out == "one" || market["equal"].as_u64() > Some(0), "{result}");
        assert!(out == "one" || market["equal"] == market["checks"], "{result}");
        // A finished batch is not paid again.
        let again = buyer(&cluster, &format!("infer --out {out}")).unwrap();
        assert_eq!((&again["market"]["jobs"], &again["answered"]), (&market["jobs"], &json!(40)));
    }
    let home = cluster.home.path().to_owned();
    let error: Value = fs::read_to_string(home.join("five/errors.jsonl")).unwrap().parse().unwrap();
    assert_eq!(error["error"]["line"], 3);
    cluster.assert_conserved();

    cluster.workers.iter_mut().chain(&mut cluster.coordinators).for_each(|process| process.kill());
    for out in ["five", "split"] {
        assert_eq!(cluster.run(&["proof", "verify", out, "--all"])["holds"], true);
        assert_eq!(cluster.run(&["proof", "show", out])["holds"], true);
        cluster.run(&["proof", "verify", out, "--answer", "r7"]);
        for name in ["output.jsonl", "proof/answers.pb", "proof/input.jsonl"] {
            let path = home.join(out).join(name);
            let genuine = fs::read(&path).unwrap();
            let mut forged = genuine.clone();
            forged[genuine.len() / 2] ^= 1;
            fs::write(&path, forged).unwrap();
            let verdict = cluster.attempt(&["proof", "verify", out, "--quick"]);
            assert!(verdict.is_err(), "{out}/{name}");
            fs::write(&path, genuine).unwrap();
        }
    }
}

#[test]
fn a_batch_has_the_right_answers_although_one_machine_lies_and_another_dies() {
    let mut cluster = market(&["0.1"; 5], 2_400);
    let expected = answered_here(&cluster);
    let submitted = buyer(&cluster, &format!("{INFER} --out paid --machines 5 --detach")).unwrap();
    let id = hex::decode(submitted["market"]["jobs"][0].as_str().unwrap()).unwrap();
    let workers = |job: &matrixai_proto::v1::Job| {
        let members = job.array.iter().flat_map(|array| &array.members);
        let reported = members.filter(|member| member.tasks > 0);
        reported.map(|of| worker_of(&cluster, &hex::encode(&of.machine))).collect::<Vec<_>>()
    };
    let busy = workers(&cluster.follow(&id, "two machines answer", |job| workers(job).len() >= 2));
    swap_model(&cluster, busy[0]);
    cluster.workers[busy[1]].kill();

    let result = buyer(&cluster, "infer --out paid").unwrap();
    let liar = cluster.workers[busy[0]].text("machine");
    assert_eq!(result["market"]["rejected"], json!([liar]), "{result}");
    assert_convicted(&cluster, &liar);
    assert!(choices(&cluster, "paid") == expected);
    assert_eq!(cluster.run(&["proof", "verify", "paid"])["holds"], true);
    cluster.assert_conserved();
}

/// Streams a long answer, calls `interrupt` after its first chunks, and returns its text.
pub(crate) fn streamed(server: &Server, interrupt: impl FnOnce()) -> String {
    let mut body = chat(0);
    // The bias keeps the answer from ending early.
    let letters: serde_json::Map<_, _> = (97..123).map(|id| (id.to_string(), json!(30))).collect();
    (body["stream"], body["max_tokens"], body["logit_bias"]) =
        (json!(true), json!(1_500), json!(letters));
    let (address, body) = (server.address(), body.to_string());
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    let head = format!("host: {address}\r\ncontent-type: application/json\r\ncontent-length");
    let request =
        format!("POST /v1/chat/completions HTTP/1.0\r\n{head}: {}\r\n\r\n{body}", body.len());
    stream.write_all(request.as_bytes()).unwrap();
    let events = BufReader::new(stream).lines().map(Result::unwrap);
    let mut texts = events.filter_map(|line| {
        let chunk: Value = line.strip_prefix("data: ")?.parse().ok()?;
        assert!(chunk["error"].is_null(), "{chunk}");
        chunk["choices"][0]["delta"]["content"].as_str().map(str::to_owned)
    });
    let start: String = texts.by_ref().take(5).collect();
    interrupt();
    start + &texts.collect::<String>()
}

/// Sends a request, and returns its choices and the machines of its stages.
pub(crate) fn ask(server: &Server, number: usize) -> (Value, Vec<String>) {
    let (status, response) = server.request("chat/completions", None, &chat(number));
    assert_eq!(status, 200, "{response}");
    let route = format!("receipts/{}", response["id"].as_str().unwrap());
    let (_, receipt) = server.request(&route, None, &Value::Null);
    let stages = receipt["sequences"][0]["stages"].as_array().into_iter().flatten();
    let machines = stages.map(|stage| stage["machine"].as_str().unwrap().to_owned());
    (response["choices"].clone(), machines.collect())
}

#[test]
fn a_served_answer_continues_when_a_stage_dies_and_a_liar_is_convicted() {
    let mut cluster = market(&["0.2"; 5], 2);
    let here = serve(&cluster, "--here");
    let expected = streamed(&here, || ());
    assert!(expected.len() > 1_000, "{expected}");

    let staged = serve(&cluster, "--budget 5 --stages 2");
    for number in 0..5 {
        assert_eq!(ask(&staged, number).0, ask(&here, number).0);
    }
    let victim = worker_of(&cluster, &ask(&staged, 0).1[1]);
    assert_eq!(streamed(&staged, || cluster.workers[victim].kill()), expected);
    assert!(staged.stop("-TERM").contains("is being replaced"));

    let whole = serve(&cluster, "--budget 5");
    let orders = buyer(&cluster, "job list").unwrap();
    let job = hex::decode(orders[0]["job"].as_str().unwrap()).unwrap();
    let job = cluster.follow(&job, "it exists", |_| true);
    let liar = hex::encode(&job.array.unwrap().members[0].machine);
    swap_model(&cluster, worker_of(&cluster, &liar));
    // A machine's first answer is always checked.
    assert_ne!(ask(&whole, 0).0, ask(&here, 0).0);
    cluster.wait_for_event("job.convicted", &hex::encode(&job.id));
    cluster.until("another machine answers", |_| ask(&whole, 0).1 != [liar.clone()]);
    assert_eq!(ask(&whole, 0).0, ask(&here, 0).0);
    assert_convicted(&cluster, &liar);
    whole.stop("-INT");
    cluster.assert_conserved();
}

#[test]
fn an_adapter_that_is_trained_in_stages_has_the_same_bits() {
    let cluster = market(&["0.3"; 3], 2);
    let train = "train --model model.gguf --data counting.jsonl --steps 12 --batch 4 --seed 5";
    let here = buyer(&cluster, &format!("{train} --sync step --here --out here")).unwrap();
    let staged = buyer(&cluster, &format!("{train} --stages 3 --out staged")).unwrap();
    for field in ["root", "losses", "held_back_loss"] {
        assert!(!here[field].is_null() && staged[field] == here[field], "{staged}");
    }
    for job in staged["jobs"].as_array().unwrap() {
        let id = hex::decode(job.as_str().unwrap()).unwrap();
        let checks =
            cluster.follow(&id, "it exists", |_| true).array.unwrap().verification.unwrap();
        assert!(checks.equal > 0 && checks.equal == checks.checks, "{checks:?}");
    }
    let tuned = "infer --model staged --input requests.jsonl --out";
    buyer(&cluster, &format!("{tuned} tuned-here --here")).unwrap();
    buyer(&cluster, &format!("{tuned} tuned --stages 2")).unwrap();
    assert_eq!(choices(&cluster, "tuned"), choices(&cluster, "tuned-here"));
    // The adapter names its base model, so a further training needs no --model.
    let further = "train --adapter staged --data counting.jsonl --steps 2 --batch 2 --seed 5";
    let here =
        buyer(&cluster, &format!("{further} --sync step --here --out further-here")).unwrap();
    let staged = buyer(&cluster, &format!("{further} --stages 2 --out further")).unwrap();
    assert_eq!(staged["root"], here["root"], "{staged}");
    cluster.assert_conserved();
}

#[test]
fn a_training_in_stages_continues_with_the_same_bits_when_a_machine_dies() {
    let mut cluster = market(&["0.3"; 4], 2);
    let train = "train --model model.gguf --data counting.jsonl --steps 150 --batch 4 --seed 5";
    let here = buyer(&cluster, &format!("{train} --sync step --here --out here")).unwrap();
    let line = format!("{train} --stages 2 --out staged --yes --key buyer.key --output json");
    let mut command = cluster.command(&line.split(' ').collect::<Vec<_>>());
    let mut training = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut notes = BufReader::new(training.stderr.take().unwrap()).lines().map(Result::unwrap);
    notes.find(|note| note.starts_with("step 1")).unwrap();
    let orders = buyer(&cluster, "job list").unwrap();
    let job = hex::decode(orders[0]["job"].as_str().unwrap()).unwrap();
    let stage = cluster.follow(&job, "it exists", |_| true).array.unwrap().members.remove(0);
    let victim = worker_of(&cluster, &hex::encode(stage.machine));
    cluster.workers[victim].kill();

    let notes: Vec<String> = notes.collect();
    assert!(notes.iter().any(|note| note.contains("is being replaced")), "{notes:?}");
    let printed = String::from_utf8(training.wait_with_output().unwrap().stdout).unwrap();
    let staged: Value = printed.lines().last().unwrap().parse().unwrap();
    assert!(!here["root"].is_null() && staged["root"] == here["root"], "{staged}");
}
