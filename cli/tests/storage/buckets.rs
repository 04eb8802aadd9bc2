//! Jobs that read and write a real S3 server, which `.ci/bucket.py` starts.

use super::{OWN, noise};
use crate::harness::{
    Cluster, needs,
    person::{Person, files_with},
};
use serde_json::Value;
use std::{
    fs,
    io::{BufRead as _, BufReader},
    path::Path,
    process::{Child, Command, Stdio},
};

/// The server, which stops when its standard input closes.
pub(super) struct Server {
    process: Child,
    variables: Value,
}

impl Server {
    pub(super) fn start(directory: &Path) -> Self {
        let mut command = Command::new("python3");
        command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/../.ci/bucket.py")).arg(directory);
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let line = BufReader::new(process.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        Self { process, variables: serde_json::from_str(&line).unwrap() }
    }

    pub(super) fn variable(&self, name: &str) -> String {
        self.variables[name].as_str().unwrap().to_owned()
    }

    /// Runs `curl` on the object with this percent-encoded key.
    pub(super) fn curl(&self, key: &str, options: &[&str]) -> Vec<u8> {
        let url = format!("{}/{key}", self.variable("BUCKET_FILES"));
        let output = Command::new("curl")
            .args(["--fail", "--silent", "--show-error", "--noproxy", "*", &url])
            .args(options)
            .output()
            .unwrap();
        assert!(output.status.success(), "{key}: {output:?}");
        output.stdout
    }

    pub(super) fn put(&self, key: &str, bytes: impl AsRef<[u8]>) {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, bytes).unwrap();
        self.curl(key, &["--upload-file", file.path().to_str().unwrap()]);
    }

    fn endpoint_setting(&self) -> String {
        format!(
            "{OWN}[buckets]\nendpoints = ['{}']\n",
            self.variable("AWS_ENDPOINT_URL").trim_start_matches("http://")
        )
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.process.wait().unwrap();
    }
}

fn start() -> Option<(Server, Cluster, Person)> {
    needs::program("weed")?;
    let cluster = Cluster::start();
    let (server, mut me) =
        (Server::start(&cluster.home.path().join("s3")), Person::new(&cluster, "me"));
    me.env.extend(
        ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_REGION", "AWS_ENDPOINT_URL"]
            .map(|name| (name, server.variable(name))),
    );
    me.env.extend([("AWS_EC2_METADATA_DISABLED", "true".to_owned())]);
    Some((server, cluster, me))
}

#[test]
fn machines_transfer_directly_and_never_see_the_credentials() {
    let Some((server, mut cluster, me)) = start() else { return };
    let large = noise(3, 20 << 20);
    server.put("in/large", &large);
    server.put("in/a%20b%2B%C3%A9..txt", "odd name\n");

    // A provider's private network is closed unless the provider lists the endpoint.
    me.add_worker(&mut cluster, OWN);
    let closed = me.run("run --input s3://lab/in -- true", "");
    assert!(closed.status != 0 && closed.stderr.contains("buckets.endpoints"), "{closed:?}");
    cluster.workers[0].kill();

    me.add_worker(&mut cluster, &server.endpoint_setting());
    let script = "cat in/a*; env; mkdir out; cp in/large out/copy; echo {index} > 'out/n +é'";
    let printed = me.stdout_of(
        "run --name first --input s3://lab/in --tasks 2 --keep out --upload-to s3://lab/results -- sh -c",
        script,
    );
    let secret = server.variable("AWS_SECRET_ACCESS_KEY");
    assert!(printed.starts_with("odd name\n") && !printed.contains(&secret), "{printed}");
    assert!(server.curl("results/0/out/copy", &[]) == large);
    assert_eq!(server.curl("results/1/out/n%20%2B%C3%A9", &[]), b"1\n");
    assert!(me.json("storage list", "")["bytes"].as_u64() < Some(100_000));
    let coordinators = (1..=cluster.coordinators.len()).map(|n| format!("coordinator-{n}"));
    for name in coordinators.chain(["worker-1", "worker-2"].map(String::from)) {
        assert_eq!(files_with(&cluster.home.path().join(name), &secret), [""; 0]);
    }

    assert!(me.run("run --files-of first -- true", "").stderr.contains("s3://lab/results/"));

    // An object that changes after the submission is not used.
    server.put("changing", "old");
    let held = me.json("job run --held --input s3://lab/changing -- cat changing", "")["job"]
        .as_str()
        .unwrap()
        .to_owned();
    server.put("changing", "new");
    me.stdout_of("job renew-urls", &held);
    me.stdout_of("job release", &held);
    let ended = me.run("job watch", &held);
    assert!(
        ended.status != 0 && me.json("job tasks", &held).to_string().contains("changed"),
        "{ended:?}"
    );
    let missing = me.run("run --input s3://lab/nothing -- true", "");
    assert!(missing.status == 2 && missing.stderr.contains("no such object"), "{missing:?}");
}

#[test]
fn a_training_and_a_batch_read_their_model_and_data_from_a_bucket() {
    let Some((server, _cluster, me)) = start() else { return };
    let (model, lines) =
        (crate::inference::random_model(1), ["sky blue\nsun red\n", "grass green\n"]);
    fs::write(me.directory.join("model.gguf"), &model).unwrap();
    server.put("models/model.gguf", &model);
    for (number, text) in lines.iter().enumerate() {
        server.put(&format!("data/train-{number}.txt"), text);
        me.write(&format!("data/train-{number}.txt"), text);
    }
    server.put("data/other.txt", "not matched");
    let train = "train --here --steps 2 --batch 2 --rank 2";
    me.stdout_of(&format!("{train} --model model.gguf --data data --out local"), "");
    me.stdout_of(&format!("{train} --model s3://lab/models/model.gguf --data s3://lab/data/train-*.txt --out remote"), "");
    let adapter =
        |name: &str| fs::read(me.directory.join(name).join("adapter_model.safetensors")).unwrap();
    assert!(adapter("local") == adapter("remote"));
    me.stdout_of("infer --here --model model.gguf --input s3://lab/data/train-0.txt --max-tokens 2 --out batch", "");
    assert_eq!(
        fs::read_to_string(me.directory.join("batch/output.jsonl")).unwrap().lines().count(),
        2
    );
}

#[test]
fn outputs_that_miss_the_bucket_are_reported_and_copied_there_later() {
    let Some((server, mut cluster, me)) = start() else { return };
    // This machine may not reach the endpoint, so it stores the output with the coordinators.
    me.add_worker(&mut cluster, OWN);
    me.stdout_of(
        "job run --name late --trust self --keep out --upload-to s3://lab/late -- sh -c",
        "echo kept > out",
    );
    cluster.until("the job has ended", |_| {
        me.run("job status late", "").stderr.contains("instead of the bucket")
    });
    me.stdout_of("job watch late", "");
    assert_eq!(server.curl("late/out", &[]), b"kept\n");
}
