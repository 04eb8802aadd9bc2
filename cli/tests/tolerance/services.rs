//! One coordinator that serves false files, or that pretends to aggregate gradients, holds nobody up.

use crate::{
    harness::{Cluster, interposer, lazy_channel, person::Person},
    language_models::{buyer, with_buyer},
};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use matrixai_proto::v1::GetReply;
use prost::Message as _;
use std::{
    fs,
    sync::{Arc, OnceLock},
};
use tokio::runtime::Runtime;

#[test]
fn a_download_moves_on_from_a_coordinator_that_falsifies_it() {
    let (cluster, runtime) = (Cluster::start_replicated(), Runtime::new().unwrap());
    let (me, content) = (Person::new(&cluster, "me"), "genuine ".repeat(1_000));
    me.write("file", &content);
    let hash = me.json("artifact put file", "")["sha256"].as_str().unwrap().to_owned();
    let leader = runtime.block_on(async { lazy_channel(&cluster.addresses()[cluster.leader()]) });
    let lies: [fn(&mut GetReply); 3] = [
        |reply| reply.data.make_ascii_uppercase(),
        |reply| *reply = GetReply::default(),
        |reply| (reply.data, reply.size) = (reply.data.repeat(2), 2 * reply.size),
    ];
    for (number, lie) in lies.into_iter().enumerate() {
        // The address that the client asks first is the one that lies.
        let liar = Arc::new(OnceLock::new());
        let addresses = [0, 1].map(|own| {
            let (leader, liar) = (leader.clone(), Arc::clone(&liar));
            interposer::serve(&runtime, "127.0.0.1:0", move |path, requests| {
                let replies = interposer::forward(leader.clone(), path, requests);
                if !path.ends_with(".Artifacts/Get") || *liar.get_or_init(|| own) != own {
                    return replies;
                }
                let falsify = move |bytes: Vec<u8>| {
                    let mut reply = GetReply::decode(&*bytes).unwrap();
                    lie(&mut reply);
                    reply.encode_to_vec()
                };
                replies.map_ok(falsify).boxed()
            })
        });
        me.stdout_of(
            &format!("artifact get {hash} --to copy-{number} --cluster"),
            &addresses.join(","),
        );
        let copy = fs::read_to_string(me.directory.join(format!("copy-{number}"))).unwrap();
        assert!(copy == content && liar.get().is_some(), "lie {number} left {} bytes", copy.len());
    }
}

#[test]
fn members_find_the_aggregator_behind_a_coordinator_that_opens_every_stream() {
    let (mut cluster, runtime) = (with_buyer(), Runtime::new().unwrap());
    let leader = runtime.block_on(async { lazy_channel(&cluster.addresses()[cluster.leader()]) });
    // One member's stream ends at once, and the other's stays silent.
    let owners = [("first", true), ("second", false)].map(|(name, ends)| {
        let leader = leader.clone();
        let liar = interposer::serve(&runtime, "127.0.0.1:0", move |path, requests| {
            match path.ends_with(".Gradients/Exchange") {
                true if ends => stream::empty().boxed(),
                true => stream::pending().boxed(),
                false => interposer::forward(leader.clone(), path, requests),
            }
        });
        let owner = Person::new(&cluster, name);
        owner.add_worker_joining(&mut cluster, &liar, "cpu_limit = 0.3");
        owner
    });
    cluster.measure_workers();
    for (owner, worker) in owners.iter().zip(&cluster.workers) {
        owner.stdout_of("offer make --price 0.5", &worker.text("machine"));
    }
    let train = "train --data counting.jsonl --layers 1 --width 32 --heads 2 --sync step --steps 8 --machines 2 --out model";
    let receipt = buyer(&cluster, train).unwrap();
    assert_eq!(receipt["proof"]["verdict"], "accepted", "{receipt}");
}
