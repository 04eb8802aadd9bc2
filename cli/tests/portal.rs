//! Tests of the portal with real processes. `coordinator/pages/browser/test_sign_on.py` signs on at a real
//! identity provider.
#![allow(clippy::unwrap_used)]

mod notifications;
mod servers;
mod sign_on;

use crate::{
    harness::{Cluster, Process, client::submit_to_any},
    monitoring,
};
use matrixai_proto::{
    envelope::{COMMANDS, random},
    v1::{self, command::Kind},
};
use matrixai_transport::ReservedPort;
use prost::Message as _;
use serde_json::Value;
use servers::Receiver;
use std::{
    fs,
    path::{Path, PathBuf},
    time::{SystemTime, UNIX_EPOCH},
};

/// Settings that send notifications to loopback addresses without noticeable pauses.
const NOTIFICATIONS: &str = "[notifications]\nallowed_networks = ['127.0.0.1']\npoll_interval = '0.1s'\nretry_first = '0.01s'\nretry_max = '0.05s'\n";

/// A portal that its cluster names.
struct RunningPortal {
    process: Process,
    directory: PathBuf,
    _port: ReservedPort,
}

impl RunningPortal {
    fn start(cluster: &Cluster, sections: &str) -> Self {
        let (directory, port) = (cluster.home.path().join("portal"), ReservedPort::new().unwrap());
        fs::create_dir_all(&directory).unwrap();
        fs::write(
            directory.join("portal.toml"),
            format!("listen = '{}'\ndata = 'data'\n{sections}", port.address()),
        )
        .unwrap();
        let process = Self::serve(cluster, &directory);
        cluster.run(&["admin", "portal", &process.text("url"), "--key=operator.key"]);
        Self { process, directory, _port: port }
    }

    fn serve(cluster: &Cluster, directory: &Path) -> Process {
        let addresses = cluster.addresses().join(",");
        Process::start(
            directory,
            &["portal", "serve", "--config=portal.toml", "--output=json", "--cluster", &addresses],
        )
    }

    /// Stops the portal, runs `meanwhile`, and starts the portal again with the same settings and data.
    fn restart(self, cluster: &Cluster, meanwhile: impl FnOnce()) -> Self {
        let Self { process, directory, _port: port } = self;
        drop(process);
        meanwhile();
        Self { process: Self::serve(cluster, &directory), directory, _port: port }
    }

    /// Returns the value of a series, whose name lacks the common prefix.
    fn metric(&self, series: &str) -> f64 {
        monitoring::metric(&self.process.text("address"), &format!("matrixai_portal_{series}"))
    }

    fn log(&self) -> String {
        fs::read_to_string(self.directory.join("log.txt")).unwrap()
    }
}

/// A portal with one webhook, for the tests of events that are expensive to cause.
pub(crate) struct Subscriber {
    receiver: Receiver,
    _portal: RunningPortal,
}

impl Subscriber {
    /// Subscribes the account of a key file in the cluster's home directory.
    pub(crate) fn start(cluster: &Cluster, key_file: &str) -> Self {
        let (receiver, portal) = (Receiver::start(), RunningPortal::start(cluster, NOTIFICATIONS));
        cluster.run(&["notify", "add", "--webhook", &receiver.url, "--key", key_file]);
        Self { receiver, _portal: portal }
    }

    /// Waits for the first message of a type, stops the portal and returns the message's data.
    pub(crate) fn first(self, kind: &str) -> Value {
        self.receiver.data("/", kind).remove(0)
    }
}

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64
}

/// Submits commands with the key in a file, and returns the ids that they have created.
fn execute((cluster, id): (&Cluster, [u8; 32]), key: &Path, kinds: Vec<Kind>) -> Vec<Vec<u8>> {
    let commands = kinds.into_iter().map(|kind| v1::Command { kind: Some(kind) }).collect();
    let payload = v1::Batch { commands, ..Default::default() }.encode_to_vec();
    let envelope = matrixai_client::keys::read(key).unwrap().seal(
        id,
        COMMANDS,
        random().unwrap(),
        now_ms() + 300_000,
        payload,
    );
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let outcomes = runtime.block_on(submit_to_any(&cluster.addresses(), envelope)).outcomes;
    assert!(outcomes.iter().all(|outcome| outcome.code == 0), "{outcomes:?}");
    outcomes.into_iter().map(|outcome| outcome.id).collect()
}

/// Returns a job that waits for another one, or that is held if there is none.
fn idle_job(name: &str, after: Option<&Vec<u8>>) -> Kind {
    Kind::SubmitArray(Box::new(v1::SubmitArray {
        name: name.into(),
        tasks: 1,
        held: after.is_none(),
        after: after.into_iter().cloned().collect(),
        program: Some(v1::Program::default()),
        ..Default::default()
    }))
}

/// Submits a job and cancels it.
fn end_job(cluster: (&Cluster, [u8; 32]), key: &Path, name: &str) {
    let job = execute(cluster, key, vec![idle_job(name, None)]).remove(0);
    execute(cluster, key, vec![Kind::CancelJob(v1::CancelJob { job })]);
}
