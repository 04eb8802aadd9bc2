//! The dishonest coordinator of `bench/soak.py`, which lies to every client and worker that connects to it.
//!
//! Usage: `lying_coordinator LISTEN UPSTREAM CLUSTER_ID DIRECTORY`. The directory has a real coordinator's `node.key`, its
//! `tls.pem` and `tls.key`, and the cluster's `ca.pem`, and UPSTREAM is that coordinator's address. The program prints an empty
//! line when it listens. When its standard input ends, it prints a JSON object with the lies that have succeeded.
#![allow(clippy::unwrap_used, clippy::print_stdout, unreachable_pub)]

#[path = "../tests/tolerance/front.rs"]
mod front;
#[path = "../tests/harness/interposer.rs"]
mod interposer;

use futures::StreamExt as _;
use matrixai_proto::envelope::Signer;
use matrixai_transport::{
    Certificates, ConnectionSlots, Dialer, Incoming, NodeTlsFiles, ServerIdentity, TlsFiles,
};
use std::{
    error::Error,
    fs, io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};
use tokio::net::{TcpListener, TcpStream};

const CONNECTIONS_MAX: usize = 512;

fn main() -> Result<(), Box<dyn Error>> {
    let [listen, upstream, cluster_id, directory]: [String; 4] =
        Vec::from_iter(std::env::args().skip(1))
            .try_into()
            .map_err(|_| "usage: lying_coordinator LISTEN UPSTREAM CLUSTER_ID DIRECTORY")?;
    let file = |name| Path::new(&directory).join(name);
    let signer =
        Signer::from_seed(hex::FromHex::from_hex(fs::read_to_string(file("node.key"))?.trim())?)?;
    let own = NodeTlsFiles {
        certificate: file("tls.pem"),
        key: file("tls.key"),
        node: signer.public_key(),
    };
    let certificates = Certificates::read(TlsFiles { ca: file("ca.pem"), own: Some(own) })?;
    let upstream = Dialer::new(Some(Arc::clone(&certificates)))
        .target(&upstream, ServerIdentity::Host)?
        .with_keep_alive();
    let runtime = tokio::runtime::Runtime::new()?;
    let front = Arc::new(front::Front {
        upstream: runtime.block_on(async { upstream.lazy() }),
        signer,
        cluster_id: hex::FromHex::from_hex(cluster_id)?,
        has_run_invention: false.into(),
        has_intruded: None.into(),
    });

    // The liar itself speaks plaintext on loopback, so each connection is decrypted and passed on to it.
    let (plaintext, connections) = (front.serve(&runtime), Arc::new(AtomicUsize::new(0)));
    let (listener, count) =
        (runtime.block_on(TcpListener::bind(listen))?, Arc::clone(&connections));
    let incoming =
        Incoming::new(listener, Some(certificates), ConnectionSlots::new(CONNECTIONS_MAX, 0));
    runtime.spawn(incoming.for_each_concurrent(None, move |accepted| {
        count.fetch_add(1, Ordering::Relaxed);
        let plaintext = plaintext.clone();
        async move {
            let mut liar = TcpStream::connect(plaintext).await.unwrap();
            liar.set_nodelay(true).unwrap();
            tokio::io::copy_bidirectional(&mut accepted.unwrap(), &mut liar).await.ok();
        }
    }));
    println!();

    io::copy(&mut io::stdin(), &mut io::sink())?;
    let report = serde_json::json!({
        "connections": connections.load(Ordering::Relaxed),
        "ran_invented_task": front.has_run_invention.load(Ordering::Relaxed),
        "entered_shell": *front.has_intruded.lock().unwrap() == Some(true),
    });
    println!("{report}");
    Ok(())
}
