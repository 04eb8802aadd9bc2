//! A stream whose first link fails after the client's handshake and before the worker's.

use super::OWN;
use crate::harness::{Cluster, interposer, lazy_channel, person::Person};
use futures::{StreamExt as _, stream};
use matrixai_proto::v1;
use matrixai_streams::{Endpoint, EndpointKey, RelayRoute};
use matrixai_transport::Dialer;
use prost::Message as _;
use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicUsize, Ordering},
};
use tokio::runtime::Runtime;

/// Answers a request for a stream with an endpoint that accepts the link and drops it. The worker
/// hears nothing of this stream.
async fn drop_link(requests: interposer::Requests, dropped: Arc<AtomicUsize>) -> Vec<u8> {
    let request = requests.into_inner().next().await.unwrap();
    let envelope = v1::OpenStreamRequest::decode(&request[..]).unwrap().claim.unwrap();
    let client = v1::StreamClaim::decode(&envelope.payload[..]).unwrap().endpoint;
    let (key, no_relay) =
        (EndpointKey::generate(), RelayRoute::new(String::new(), 0, String::new()));
    let public_key = key.public();
    let endpoint = Endpoint::bind(key, &no_relay, &Dialer::new(None)).await.unwrap();
    let answer = v1::StreamAnswer {
        endpoint: public_key.into(),
        addresses: endpoint.addresses().iter().map(ToString::to_string).collect(),
        ..Default::default()
    };
    tokio::spawn(async move {
        let _link = endpoint.accept(&client).await.unwrap();
        dropped.fetch_add(1, Ordering::SeqCst);
    });
    let relay = Some(v1::RelayAccess::default());
    v1::OpenStreamReply { answer: Some(answer), relay }.encode_to_vec()
}

#[test]
fn a_command_runs_once_although_the_worker_never_accepted_its_first_link() {
    let (mut cluster, runtime) = (Cluster::start(), Runtime::new().unwrap());
    let mut me = Person::new(&cluster, "me");
    me.add_worker(&mut cluster, OWN);
    me.stdout_of("run -d --name plain -- sleep 600", "");
    me.stdout_of("ssh plain --", "echo before > turns");

    let leader = runtime.block_on(async { lazy_channel(&cluster.addresses()[cluster.leader()]) });
    let (is_first, dropped) = (AtomicBool::new(true), Arc::<AtomicUsize>::default());
    let counter = Arc::clone(&dropped);
    let address = interposer::serve(&runtime, "127.0.0.1:0", move |path, requests| {
        if path.ends_with("/OpenStream") && is_first.swap(false, Ordering::SeqCst) {
            return stream::once(drop_link(requests, Arc::clone(&counter))).map(Ok).boxed();
        }
        interposer::forward(leader.clone(), path, requests)
    });
    me.env.push(("MATRIXAI_CLUSTER", address));
    let turns = me.stdout_of("ssh plain --", "echo after >> turns; cat turns");
    assert_eq!((turns.as_str(), dropped.load(Ordering::SeqCst)), ("before\nafter\n", 1));
}
