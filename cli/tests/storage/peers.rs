//! The machines of one job fetch its files from each other.

use super::{OWN, noise};
use crate::harness::{Cluster, person::Person};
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
    let (mut cluster, sent) = (Cluster::bootstrap_without_measuring(), Arc::default());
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
    assert_eq!(
        sums.matches(&hex::encode(matrixai_protocol::sha256(&[&noise(4, BYTES)]))).count(),
        3,
        "{sums}"
    );
    let sent = sent.load(Ordering::Relaxed);
    assert!((BYTES..BYTES * 3 / 2).contains(&sent), "{sent}");
}
