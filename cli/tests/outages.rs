//! Clients and workers recover when their connections go silent, as happens after an address change
//! or when a host drops packets.
#![allow(clippy::unwrap_used)]

use crate::{
    arrays::{own_workers, run, state},
    harness::{Cluster, DEADLINE, PROGRAM, Process, person::Person},
};
use std::{
    fs,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{Shutdown, TcpListener, TcpStream},
    os::unix::fs::PermissionsExt as _,
    process::Stdio,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
        mpsc,
    },
    thread,
};

/// A proxy on loopback that can discard what its connections carry without closing them.
#[derive(Clone)]
struct Proxy {
    address: String,
    accepted: Arc<AtomicUsize>,
    /// The proxy passes no traffic on connections whose number is lower than this.
    silent_below: Arc<AtomicUsize>,
}

impl Proxy {
    fn to(target: String) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let proxy = Self { address, accepted: Arc::default(), silent_below: Arc::default() };
        let shared = proxy.clone();
        thread::spawn(move || {
            for near in listener.incoming().flatten() {
                let number = shared.accepted.fetch_add(1, SeqCst);
                let Ok(far) = TcpStream::connect(&target) else { continue };
                for (from, to) in
                    [(near.try_clone().unwrap(), far.try_clone().unwrap()), (far, near)]
                {
                    let shared = shared.clone();
                    thread::spawn(move || shared.forward(number, from, to));
                }
            }
        });
        proxy
    }

    fn forward(&self, number: usize, mut from: TcpStream, mut to: TcpStream) {
        let passes = || number >= self.silent_below.load(SeqCst);
        let mut buffer = vec![0; 64 << 10];
        to.set_nodelay(true).unwrap();
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            if passes() && to.write_all(&buffer[..length]).is_err() {
                break;
            }
        }
        if passes() {
            let _ = to.shutdown(Shutdown::Both);
        }
    }

    /// Imitates an address change: the caller's connections are dead, and new ones work.
    fn silence_open_connections(&self) {
        self.silent_below.store(self.accepted.load(SeqCst), SeqCst);
    }

    fn silence_permanently(&self) {
        self.silent_below.store(usize::MAX, SeqCst);
    }
}

#[test]
fn a_run_ends_although_all_connections_and_the_first_coordinator_fall_silent() {
    let mut cluster = Cluster::start_replicated();
    let mut person = Person::new(&cluster, "ada");
    let proxies = || cluster.addresses().into_iter().map(Proxy::to).collect::<Vec<_>>();
    let (of_client, of_worker) = (proxies(), proxies());
    let addresses = |proxies: &[Proxy]| {
        proxies.iter().map(|of| of.address.as_str()).collect::<Vec<_>>().join(",")
    };
    person.env.push(("MATRIXAI_CLUSTER", addresses(&of_client)));

    let (join, key) = (addresses(&of_worker), person.key.display().to_string());
    let worker =
        ["worker", "--join", &join, "--data", "data", "--owner", &key, "--programs", "owner"];
    cluster.workers.push(Process::start(&cluster.home.path().join("worker"), &worker));

    // The task may run as another user, who has to see the file that ends it.
    let signals = tempfile::tempdir().unwrap();
    fs::set_permissions(signals.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let go = signals.path().join("go");
    let script =
        format!("echo started; until [ -e {} ]; do sleep 0.1; done; echo finished", go.display());
    let mut run = person.command(PROGRAM);
    let mut run =
        run.args(["run", "--", "sh", "-c", &script]).stdout(Stdio::piped()).spawn().unwrap();
    let (printed, lines) = mpsc::channel();
    let stdout = BufReader::new(run.stdout.take().unwrap());
    thread::spawn(move || {
        stdout.lines().map_while(Result::ok).try_for_each(|line| printed.send(line))
    });
    let started = lines.recv_timeout(DEADLINE);

    of_client.iter().chain(&of_worker).for_each(Proxy::silence_open_connections);
    of_client[0].silence_permanently();
    fs::write(&go, "").unwrap();
    let rest: Vec<String> = std::iter::from_fn(|| lines.recv_timeout(DEADLINE).ok()).collect();
    if lines.try_recv() != Err(mpsc::TryRecvError::Disconnected) {
        run.kill().unwrap();
    }
    assert!(run.wait().unwrap().success(), "{started:?}, then {rest:?}");
    assert_eq!(
        (started.as_deref(), rest.last().map(String::as_str)),
        (Ok("started"), Some("finished"))
    );

    let cache = cluster.home.path().join("ada-cache").join("matrixai").join("coordinators");
    let remembered = fs::read_to_string(cache).unwrap();
    assert!(!remembered.trim_end().ends_with(&of_client[0].address), "{remembered}");
}

#[test]
fn a_task_starts_once_although_its_machine_was_declared_lost() {
    let mut cluster = Cluster::start();
    own_workers(&mut cluster, 2);
    let signals = tempfile::tempdir().unwrap();
    fs::set_permissions(signals.path(), fs::Permissions::from_mode(0o777)).unwrap();
    let (starts, go) = (signals.path().join("starts"), signals.path().join("go"));
    let script =
        format!("echo >> {}; until [ -e {} ]; do sleep 0.1; done", starts.display(), go.display());
    let job = run(&cluster, &["--no-copies"], &["sh", "-c", &script]).unwrap();
    let job = job["job"].as_str().unwrap();
    cluster.until("the task has started", |_| starts.exists());
    let machine = state(&cluster, job)["machines"][0]["machine"].clone();
    let worker = cluster.workers.iter().find(|worker| worker.ready["machine"] == machine).unwrap();

    worker.freeze();
    cluster.until("the job waits for the machine", |cluster| {
        state(cluster, job).to_string().contains("is unreachable")
    });
    // The task ends during the outage, and its result counts afterwards.
    fs::write(&go, "").unwrap();
    worker.thaw();
    cluster.wait_for_state(job, "completed");
    assert_eq!(fs::read_to_string(&starts).unwrap(), "\n");

    let (code, message) = run(&cluster, &["--away", "2d"], &["true"]).unwrap_err();
    assert!(code == 1 && message.contains("at most a day"), "{message}");
}
