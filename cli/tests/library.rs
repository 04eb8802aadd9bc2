//! The client library on a running cluster, used as its example and its guide use it.
#![allow(clippy::unwrap_used)]

#[allow(dead_code)]
#[path = "../client/examples/run_array.rs"]
mod run_array;

use crate::{
    arrays::{KEY, own_workers},
    harness::{Cluster, DEADLINE},
};
use matrixai_client::{Client, ErrorKind, JobState, Signer, array::ArraySpec, ids::IdKind, keys};
use tokio::{runtime::Runtime, time::timeout};

#[test]
fn the_library_submits_follows_and_reads_an_array_job() {
    let mut cluster = Cluster::start();
    own_workers(&mut cluster, 1);
    let (addresses, key_file) = (cluster.addresses(), cluster.home.path().join(KEY));
    let scenario = async {
        let mut output = Vec::new();
        run_array::run(&addresses.join(","), &key_file, None, &mut output).await.unwrap();
        assert_eq!(
            String::from_utf8_lossy(&output),
            "task 0: 0\ntask 1: 1\ntask 2: 4\ntask 3: 9\n"
        );

        // The owner finds the job by its name, and a client without a key sees its state.
        let client = Client::builder(&addresses).connect().await.unwrap();
        let owner = keys::read(&key_file).unwrap();
        let id = client.resolve_id(IdKind::Job, "squares", Some(&owner)).await.unwrap();
        assert_eq!(JobState::of(&client.job(&id).await.unwrap()), JobState::Completed);

        // Failures are identified by their kind and name, and their hints are not in the message.
        let private = client.task_records(&id).next_page().await.unwrap_err();
        assert_eq!((private.kind(), private.name()), (ErrorKind::Refused, "permission_denied"));
        assert!(private.hint().unwrap().contains("--key"), "{private:#}");
        assert!(!private.to_string().contains("--key"), "{private}");
        assert_eq!(client.job(&[7; 20]).await.unwrap_err().name(), "not_found");

        // A public job without files is refused by the ledger, because it uploads nothing first.
        let unknown = Signer::generate().unwrap();
        let spec = ArraySpec { public: true, ..ArraySpec::new(["true"]) };
        let array = spec.prepare(cluster.home.path(), client.observer()).unwrap();
        let plan = client.plan_arrays(&unknown, vec![array]).await.unwrap();
        assert_eq!(plan.submit(&client, &unknown).await.unwrap_err().name(), "unknown_signer");
    };
    Runtime::new().unwrap().block_on(async { timeout(DEADLINE, scenario).await }).unwrap();
}

/// The examples are compiled, so code that is quoted from them cannot become outdated unnoticed.
#[test]
fn the_guide_quotes_its_code_from_the_examples() {
    let unindented = |code: &str| code.lines().map(str::trim).collect::<Vec<_>>().join("\n");
    let examples = unindented(concat!(
        include_str!("../client/examples/failed_jobs.rs"),
        include_str!("../client/examples/run_array.rs"),
        include_str!("../client/examples/verify_proof.rs")
    ));
    let guide = include_str!("../../docs/use/client-library.md");
    let blocks: Vec<&str> =
        guide.split("```rust\n").skip(1).map(|rest| rest.split("```").next().unwrap()).collect();
    assert!(!blocks.is_empty());
    for block in blocks {
        assert!(examples.contains(&unindented(block)), "no example contains:\n{block}");
    }
}
