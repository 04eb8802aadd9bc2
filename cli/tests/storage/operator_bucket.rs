//! A coordinator that keeps its artifacts and its sealed history in a real S3 server.

use super::{buckets::Server, noise};
use crate::{
    harness::{Cluster, lazy_channel, needs, person::Person, until},
    records::{metric, retired_job},
};
use matrixai_proto::v1::{self, artifacts_client::ArtifactsClient, jobs_client::JobsClient};
use matrixai_protocol::sha256;
use std::{
    fs, io,
    net::{Shutdown, TcpListener, TcpStream},
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    thread,
};
use tokio::runtime::Runtime;
use tonic::{Code, Status, transport::Channel};

const FAILING: &str = "matrixai_bucket_failing{work=\"artifacts\"}";

/// The network between the coordinators and the server. It has no list of connections while it is cut.
struct Link(Arc<Mutex<Option<Vec<TcpStream>>>>);

impl Link {
    /// Returns the link and its URL.
    fn to(server: &Server) -> (Self, String) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let target = server.variable("AWS_ENDPOINT_URL").replace("http://", "");
        let link = Self(Arc::new(Mutex::new(Some(Vec::new()))));
        let connections = Arc::clone(&link.0);
        thread::spawn(move || {
            for near in listener.incoming().flatten() {
                let mut connections = connections.lock().unwrap();
                let (Some(open), Ok(far)) = (connections.as_mut(), TcpStream::connect(&target))
                else {
                    continue;
                };
                for (from, to) in [(&near, &far), (&far, &near)] {
                    let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
                    thread::spawn(move || {
                        (io::copy(&mut from, &mut to), to.shutdown(Shutdown::Both))
                    });
                }
                open.push(near);
            }
        });
        (link, url)
    }

    fn cut(&self) {
        let connections = self.0.lock().unwrap().take().unwrap();
        connections.iter().for_each(|connection| drop(connection.shutdown(Shutdown::Both)));
    }

    fn mend(&self) {
        *self.0.lock().unwrap() = Some(Vec::new());
    }
}

/// Restarts the first coordinator with a bucket, and with room for a million bytes of artifacts.
fn use_bucket(cluster: &mut Cluster) -> (Server, Link) {
    let server = Server::start(&cluster.home.path().join("s3"));
    let (link, url) = Link::to(&server);
    let names =
        ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_REGION", "AWS_EC2_METADATA_DISABLED"];
    let mut variables = names.map(|name| format!("{name}={}", server.variable(name))).to_vec();
    variables.push(format!("AWS_ENDPOINT_URL={url}"));
    let settings =
        ["BUCKET__URL=s3://lab/net", "BUCKET__HISTORY_AFTER_S=0", "ARTIFACTS__BYTES_MAX=1000000"];
    variables.extend(settings.map(|setting| format!("MATRIXAI__{setting}")));
    cluster.coordinators[0].restart_with_variables(variables);
    (server, link)
}

fn data(cluster: &Cluster) -> PathBuf {
    cluster.home.path().join("coordinator-1/data")
}

/// Returns the key of the object that stands for a file of the first coordinator.
fn key(cluster: &Cluster, path: &Path) -> String {
    let name = path.strip_prefix(data(cluster)).unwrap().display();
    format!("net/{}/{name}", &cluster.coordinators[0].text("node_key")[..16])
}

/// Stores 300,000 bytes, and returns their hash and the path of their file on the first coordinator.
fn put(cluster: &Cluster, me: &Person, seed: u8) -> (String, PathBuf) {
    let bytes = noise(seed, 300_000);
    fs::write(me.directory.join("file"), &bytes).unwrap();
    me.stdout_of("artifact put file", "");
    let hash = hex::encode(sha256(&[&bytes]));
    (hash.clone(), data(cluster).join("artifacts").join(&hash[..2]).join(hash))
}

fn assert_readable(me: &Person, hash: &str) {
    me.stdout_of("artifact get --to got", hash);
    assert_eq!(hex::encode(sha256(&[&fs::read(me.directory.join("got")).unwrap()])), hash);
    fs::remove_file(me.directory.join("got")).unwrap();
}

/// Makes a single call, which the command line would repeat for half a minute.
fn assert_unavailable(cluster: &Cluster, reason: &str, call: impl AsyncFnOnce(Channel) -> Status) {
    let call = async { call(lazy_channel(&cluster.addresses()[0])).await };
    let status = Runtime::new().unwrap().block_on(call);
    assert!(status.code() == Code::Unavailable && status.message().contains(reason), "{status}");
}

fn wait_for_bytes(cluster: &Cluster, bytes: f64) {
    until("the bucket has the artifacts", || metric(cluster, 0, "matrixai_bucket_bytes") == bytes);
}

#[test]
fn artifacts_exceed_the_local_limit_and_outlast_an_outage() {
    let Some(_) = needs::program("weed") else { return };
    let mut cluster = Cluster::start();
    let (server, link) = use_bucket(&mut cluster);
    let (me, mut stored) = (Person::new(&cluster, "me"), Vec::new());
    for seed in 1..=5 {
        stored.push(put(&cluster, &me, seed));
        wait_for_bytes(&cluster, f64::from(seed) * 3e5);
    }
    stored.iter().for_each(|(hash, _)| assert_readable(&me, hash));
    until("only the newest copy is left", || stored[..4].iter().all(|(_, file)| !file.exists()));

    // Uploads go on, and no artifact is reported as missing.
    link.cut();
    stored.push(put(&cluster, &me, 6));
    until("the outage is reported", || metric(&cluster, 0, FAILING) == 1.0);
    let sha256 = hex::decode(&stored[0].0).unwrap();
    assert_unavailable(&cluster, "bucket is unavailable", async |channel| {
        let request = v1::GetRequest { sha256, ..Default::default() };
        ArtifactsClient::new(channel).get(request).await.unwrap_err()
    });
    cluster.coordinators[0].kill();
    cluster.coordinators[0].restart();
    assert_readable(&me, &stored[5].0);
    link.mend();
    wait_for_bytes(&cluster, 18e5);
    stored.iter().for_each(|(hash, _)| assert_readable(&me, hash));

    // A corrupt object is never served, and its owner can store the artifact again.
    until("the copy is evicted", || !stored[0].1.exists());
    server.put(&key(&cluster, &stored[0].1), vec![0; 300_000]);
    assert_ne!(me.run("artifact get --to got", &stored[0].0).status, 0);
    put(&cluster, &me, 1);
    let object = key(&cluster, &stored[0].1);
    let is_intact = || server.curl(&object, &["--no-fail"]) == noise(1, 300_000);
    until("the object is replaced", is_intact);
    assert_readable(&me, &stored[0].0);

    // A file whose object has vanished is copied again instead of being evicted.
    server.curl(&object, &["--request", "DELETE"]);
    assert_readable(&me, &stored[1].0);
    until("the object is back", is_intact);
}

#[test]
fn an_object_that_the_operator_repairs_is_served_again() {
    let Some(_) = needs::program("weed") else { return };
    let mut cluster = Cluster::start();
    let (server, _link) = use_bucket(&mut cluster);
    let me = Person::new(&cluster, "me");
    let [(hash, file), _] = [1, 2].map(|seed| {
        let stored = put(&cluster, &me, seed);
        wait_for_bytes(&cluster, f64::from(seed) * 3e5);
        stored
    });
    until("the older copy is evicted", || !file.exists());
    let object = key(&cluster, &file);
    server.put(&object, vec![0; 300_000]);
    assert_ne!(me.run("artifact get --to got", &hash).status, 0);
    server.put(&object, noise(1, 300_000));
    // The thread that copies this artifact would first delete any unwanted object.
    put(&cluster, &me, 3);
    wait_for_bytes(&cluster, 6e5);
    assert_readable(&me, &hash);
    wait_for_bytes(&cluster, 9e5);
}

#[test]
fn a_deleted_volume_leaves_the_bucket() {
    let Some(_) = needs::program("weed") else { return };
    let mut cluster = Cluster::start();
    let (server, _link) = use_bucket(&mut cluster);
    let me = Person::new(&cluster, "me");
    fs::write(me.directory.join("file"), noise(1, 100_000)).unwrap();
    me.stdout_of("volume create home", "");
    me.stdout_of("volume put home file", "");
    until("the bucket has the volume", || metric(&cluster, 0, "matrixai_bucket_bytes") > 0.0);
    let directories = fs::read_dir(data(&cluster).join("artifacts")).unwrap().flatten();
    let is_shard = |dir: &fs::DirEntry| dir.file_name().len() == 2;
    let mut files = directories.filter(is_shard).flat_map(|dir| fs::read_dir(dir.path()).unwrap());
    let object = key(&cluster, &files.next().unwrap().unwrap().path());
    let status = || {
        server.curl(&object, &["--no-fail", "--output", "/dev/null", "--write-out", "%{http_code}"])
    };
    until("the object exists", || status() == b"200");
    me.stdout_of("volume delete home", "");
    until("the object is deleted", || status() == b"404");
}

#[test]
fn a_peer_supplies_an_artifact_during_an_outage() {
    let Some(_) = needs::program("weed") else { return };
    let mut cluster = Cluster::start_replicated();
    let (_server, link) = use_bucket(&mut cluster);
    let me = Person::new(&cluster, "me");
    let [(hash, file), _] = [1, 2].map(|seed| {
        let stored = put(&cluster, &me, seed);
        wait_for_bytes(&cluster, f64::from(seed) * 3e5);
        stored
    });
    until("the older copy is evicted", || !file.exists());
    link.cut();
    me.stdout_of(&format!("artifact get --to got --cluster {}", cluster.addresses()[0]), &hash);
    assert!(metric(&cluster, 0, "matrixai_artifacts_fetched_total") >= 1.0);
}

#[test]
fn old_records_move_to_the_bucket_and_return_when_they_are_read() {
    let Some(_) = needs::program("weed") else { return };
    let mut cluster = Cluster::start();
    cluster.run(&["admin", "retirement", "--after", "0s", "--key=operator.key"]);
    let me = Person::new(&cluster, "me");
    let job = retired_job(&mut cluster, &me);
    let shown = me.json("job show", &job);
    cluster.run(&["cluster", "snapshot", "save", "before.snapshot", "--key=operator.key"]);
    // Only a file with a successor is sealed, which would take 65,536 records.
    let tiles = data(&cluster).join("records/0000000000.tiles");
    fs::write(tiles.with_file_name("0000000001.tiles"), "").unwrap();
    let (server, link) = use_bucket(&mut cluster);
    until("the file has moved", || !tiles.exists());
    assert!(server.curl(&key(&cluster, &tiles), &[]).starts_with(b"MAIT"));
    let backup =
        format!("cluster backup backup --key ../operator.key --data {}", data(&cluster).display());
    let saved = me.run(&backup, "");
    assert!(saved.status == 0 && !saved.stderr.contains("tiles"), "{saved:?}");

    link.cut();
    let request = v1::GetJobRequest { job: hex::decode(&job).unwrap(), claim: None };
    assert_unavailable(&cluster, "cannot read its records", async |channel| {
        JobsClient::new(channel).get_job(request).await.unwrap_err()
    });
    link.mend();
    assert_eq!(me.json("job show", &job), shown);
}
