//! The machines of one job fetch its files from each other.

use super::{OWN, noise};
use crate::harness::machine::{Behaviour, Machine};
use crate::harness::{Cluster, person::Person};
use matrixai_proto::v1::{StreamAnswer, StreamOffer, assignment::Task, command::Kind};
use matrixai_protocol::sha256;
use matrixai_streams::{Endpoint, EndpointKey};
use std::{
    fs,
    io::{self, Read as _, Write as _},
    net::{Shutdown, TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// Forwards connections to `target`, counts the bytes that come back, and returns its own address.
fn counting_proxy(target: &str, sent: &Arc<AtomicUsize>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, target, sent) =
        (listener.local_addr().unwrap().to_string(), target.to_owned(), Arc::clone(sent));
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(server) = TcpStream::connect(&target) else { continue };
            [&client, &server].iter().for_each(|stream| stream.set_nodelay(true).unwrap());
            let (mut from, mut to, sent) =
                (client.try_clone().unwrap(), server.try_clone().unwrap(), Arc::clone(&sent));
            thread::spawn(move || {
                io::copy(&mut from, &mut to).ok();
                to.shutdown(Shutdown::Both).ok()
            });
            thread::spawn(move || {
                let mut buffer = vec![0; 1 << 16];
                while let Ok(length @ 1..) = (&server).read(&mut buffer)
                    && (&client).write_all(&buffer[..length]).is_ok()
                {
                    sent.fetch_add(length, Ordering::Relaxed);
                }
                client.shutdown(Shutdown::Both).ok()
            });
        }
    });
    address
}

#[test]
fn the_coordinators_send_an_input_about_once() {
    const BYTES: usize = 64 << 20;
    let (mut cluster, sent) = (Cluster::start_replicated(), Arc::default());
    let me = Person::new(&cluster, "me");
    fs::write(me.directory.join("input"), noise(4, BYTES)).unwrap();
    let join = cluster
        .addresses()
        .iter()
        .map(|address| counting_proxy(address, &sent))
        .collect::<Vec<_>>()
        .join(",");
    for _ in 0..3 {
        me.add_worker_joining(&mut cluster, &join, &format!("{OWN}[artifacts]\nshare = true\n"));
    }
    let sums =
        me.stdout_of("run --gang --tasks 3 --per-machine 1 --input input -- sha256sum input", "");
    assert_eq!(sums.matches(&hex::encode(sha256(&[&noise(4, BYTES)]))).count(), 3, "{sums}");
    let sent = sent.load(Ordering::Relaxed);
    assert!((BYTES..BYTES * 3 / 2).contains(&sent), "{sent}");
}

const PART_BYTES: usize = 16 << 20;

/// A machine that runs nothing, and answers every request for a part with zeros. It counts those requests.
struct WrongParts(Arc<AtomicUsize>);

impl Behaviour for WrongParts {
    async fn respond(&self, _: &Machine, _: Task) -> Option<Kind> {
        None
    }

    async fn answer_stream(&self, offer: StreamOffer) -> Option<StreamAnswer> {
        let (key, caller, requests) =
            (EndpointKey::generate(), offer.claim?.endpoint, Arc::clone(&self.0));
        let (public, route) = (key.public(), matrixai_worker::relay_route(offer.relay?));
        let endpoint = Endpoint::bind(key, &route, &Default::default()).await.ok()?;
        let addresses = endpoint.addresses().iter().map(ToString::to_string).collect();
        tokio::spawn(async move {
            let (mut from, mut to, closed) = endpoint.accept(&caller).await.ok()?.into_parts();
            from.read_exact(&mut [0; 33]).await.ok()?;
            requests.fetch_add(1, Ordering::Relaxed);
            to.write_u32(PART_BYTES as u32).await.ok()?;
            to.write_all(&vec![0; PART_BYTES]).await.ok()?;
            Some(closed.await)
        });
        Some(StreamAnswer {
            number: offer.number,
            endpoint: public.into(),
            addresses,
            ..Default::default()
        })
    }
}

/// `MATRIXAI_INPUT_MIB` sets the size of the input, a multiple of 16, for the figure in bench/README.md.
#[test]
fn six_machines_share_an_input_although_one_is_killed_and_one_sends_wrong_parts() {
    let bytes =
        std::env::var("MATRIXAI_INPUT_MIB").map_or(384, |mib| mib.parse::<usize>().unwrap()) << 20;
    let (mut cluster, sent, lies) =
        (Cluster::start(), Arc::<AtomicUsize>::default(), Arc::<AtomicUsize>::default());
    let (me, input, runtime) =
        (Person::new(&cluster, "me"), noise(5, bytes), tokio::runtime::Runtime::new().unwrap());
    fs::write(me.directory.join("input"), &input).unwrap();
    let join =
        Vec::from_iter(cluster.addresses().iter().map(|address| counting_proxy(address, &sent)))
            .join(",");
    for _ in 0..6 {
        me.add_worker_joining(&mut cluster, &join, &format!("{OWN}[artifacts]\nshare = true\n"));
    }
    cluster.workers.iter().for_each(|worker| me.wait_for_machine(worker, "shares_inputs"));
    // The liar is first in the ranking for the first part, so that the others must ask it.
    let rank = |worker: &usize| {
        sha256(&[
            &hex::decode(cluster.workers[*worker].text("machine")).unwrap(),
            &sha256(&[&input[..PART_BYTES]]),
        ])
    };
    let liar = (0..6).min_by_key(rank).unwrap();
    Machine::take_over(&mut cluster, liar).serve(&runtime, WrongParts(Arc::clone(&lies)));

    me.stdout_of(
        "job run --name six --tasks 6 --per-machine 1 --input input -- sh -c",
        "sha256sum input; sleep 900",
    );
    cluster.until("a quarter has been sent", |_| sent.load(Ordering::Relaxed) > bytes / 4);
    cluster.workers[(liar + 1) % 6].kill();
    // Each quarter has a deadline of its own, so that a large input is not taken for a hung transfer.
    for quarters in 2..=3 {
        cluster.until("another quarter has been sent", |_| {
            sent.load(Ordering::Relaxed) > quarters * bytes / 4
        });
    }
    let sum = hex::encode(sha256(&[&input]));
    cluster.until("the four honest machines have the input", |_| {
        me.run("logs six", "").stdout.matches(&sum).count() >= 4
    });
    let ratio = sent.load(Ordering::Relaxed) as f64 / bytes as f64;
    writeln!(io::stderr(), "The coordinators sent {ratio:.2} times the input.").unwrap();
    assert!(lies.load(Ordering::Relaxed) > 0 && ratio <= 1.5, "{lies:?} {ratio}");
}
