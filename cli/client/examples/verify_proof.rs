//! Verifies the proof of training in a model directory, without contacting a cluster.
//!
//! Usage: `cargo run -p matrixai-client --example verify_proof -- DIRECTORY CLUSTER_ID`

use matrixai_client::{
    Silent, convert,
    proof::{ReplayDepth, TrustAnchor, Verification},
};
use std::{
    env,
    error::Error,
    io::{self, Write as _},
    path::Path,
};

fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = env::args().skip(1).collect();
    let [directory, cluster_id] = args.as_slice() else {
        return Err("usage: verify_proof DIRECTORY CLUSTER_ID".into());
    };
    // Anybody can create a cluster, so the proof must come from one that the caller trusts.
    let cluster_id = convert::hash(cluster_id)?.as_slice().try_into()?;
    let anchor = TrustAnchor { cluster_id: Some(cluster_id), ..TrustAnchor::default() };
    let (found, verdict) =
        Verification::of(Path::new(directory), &anchor, ReplayDepth::Challenged, &Silent);
    for finding in &found.confirmed {
        writeln!(io::stdout(), "{}: {}", finding.check, finding.text)?;
    }
    Ok(verdict?)
}
