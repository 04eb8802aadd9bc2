//! Tests of the networks of gangs, with real containers and machines that cannot reach each other.
#![allow(clippy::unwrap_used)]

use crate::harness::{
    Cluster, Process, images,
    machine::Machine,
    namespaces::{Host, isolated, shell},
    needs,
    person::Person,
};
use matrixai_proto::{
    envelope::{STREAM_OPEN, random},
    v1::{OpenStreamRequest, StreamClaim, streams_client::StreamsClient},
};
use prost::Message as _;
use serde_json::json;
use std::{
    fs,
    net::TcpListener,
    time::{SystemTime, UNIX_EPOCH},
};

/// Every other task sends 5 MB to the first one, which prints how many bytes it has received.
const EXCHANGE: &str = "if [ $RANK = 0 ]; then
        for rank in $(busybox seq $((WORLD_SIZE - 1))); do nc -l -p 700$rank -e wc -c; done
    else
        until got=$(head -c 5000000 /dev/zero | nc $MASTER_ADDR 700$RANK); do sleep 0.1; done
        echo $(hostname) $got
    fi 2> /dev/null";
/// The time limit is the deadline for a task that waits for the first one to listen.
const GANG: &str = "run --gang --image box.tar --no-folder --time-limit 300";

fn save_image(user: &Person) {
    images::save(&user.directory.join("box.tar"), &json!({ "Env": ["PATH=/bin"] }));
}

/// Asks for a link to a gang's first machine with the key of a stopped worker, and returns the
/// refusal.
fn call_from(cluster: &mut Cluster, worker: usize, job: &str) -> tonic::Code {
    let Machine { signer, cluster_id, address } = Machine::take_over(cluster, worker);
    let claim = StreamClaim {
        job: hex::decode(job).unwrap(),
        endpoint: vec![1; 32],
        attempt: 2,
        ..StreamClaim::default()
    };
    let expires_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() + 60_000;
    let (id, claim) = (random().unwrap(), claim.encode_to_vec());
    let claim = Some(signer.seal(cluster_id, STREAM_OPEN, id, expires_ms as u64, claim));
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let mut client = StreamsClient::connect(format!("http://{address}")).await.unwrap();
        client.open_stream(OpenStreamRequest { claim }).await.unwrap_err().code()
    })
}

#[test]
fn a_private_network_connects_the_gang_and_nothing_else() {
    if needs::lacks_container_network() {
        return;
    }
    let mut cluster = Cluster::start();
    let me = Person::new(&cluster, "me");
    for _ in 0..2 {
        me.add_worker(&mut cluster, "programs = 'owner'\ncores = 2\n");
    }
    me.add_worker(&mut cluster, "");
    save_image(&me);

    // Two of the three tasks share a machine.
    let printed = me.stdout_of(&format!("{GANG} --tasks 3 --network private -- sh -c"), EXCHANGE);
    assert_eq!(printed, "task-1 5000000\ntask-2 5000000\n");
    let hosts = me.stdout_of(&format!("{GANG} --tasks 3 -- sh -c"), "echo $MATRIXAI_HOSTS");
    assert_eq!(hosts, "127.0.0.1,127.0.0.1,127.0.0.1\n".repeat(3));

    let on_host = TcpListener::bind("127.0.0.1:0").unwrap();
    let waits = "--tasks 2 --per-machine 1 --network private -d --name gang -- sleep 600";
    let job = me.stdout_of(&format!("{GANG} {waits}"), "").trim().to_owned();
    cluster.until("both tasks run", |_| {
        me.run("ssh gang --task 1 --", "nc -w 1 task-0 1 2>&1").stdout.contains("refused")
    });
    let port = on_host.local_addr().unwrap().port();
    assert_ne!(me.run("ssh gang --", &format!("nc 127.0.0.1 {port}")).status, 0);
    assert_eq!(me.stdout_of("ssh gang --", "ls /sys/class/net"), "gang0\nlo\n");
    assert_eq!(call_from(&mut cluster, 2, &job), tonic::Code::PermissionDenied);
}

#[test]
fn machines_in_two_homes_use_the_relay_or_are_not_paid() {
    if needs::lacks_container_network() {
        return;
    }
    isolated("gangs::machines_in_two_homes_use_the_relay_or_are_not_paid", || {
        // Both homes reach the coordinator, but no packet is forwarded between them.
        shell("ip address add 203.0.113.1/32 dev lo; echo 0 > /proc/sys/net/ipv4/ip_forward");
        let (mut cluster, authority) = Cluster::bootstrap_single_at("203.0.113.1");
        let (mut buyer, seller) = (Person::new(&cluster, "buyer"), Person::new(&cluster, "seller"));
        buyer.env.push(("MATRIXAI_TLS_CA", authority.clone()));
        let (join, key) = (cluster.addresses().join(","), seller.key.display().to_string());
        let homes = [Host::start(), Host::start()];
        for (number, home) in homes.iter().enumerate() {
            shell(&format!(
                "ip link add home{number} type veth peer name wire netns {}
                ip address add 10.0.{number}.1/24 dev home{number}; ip link set home{number} up",
                home.id()
            ));
            let directory = cluster.home.path().join(format!("worker-{number}"));
            fs::create_dir(&directory).unwrap();
            cluster.workers.push(home.within(|| {
                shell(&format!(
                    "ip address add 10.0.{number}.2/24 dev wire; ip link set wire up
                    ip route add default via 10.0.{number}.1"
                ));
                let worker = ["worker", "--data", "data", "--programs", "renters", "--cores", "1"];
                let cluster = ["--join", &join, "--owner", &key, "--tls-ca", &authority];
                Process::start(&directory, &[&worker[..], &cluster].concat())
            }));
        }
        cluster.measure_workers();
        for worker in &cluster.workers {
            let machine = worker.text("machine");
            cluster.run(&["offer", "make", &machine, "--price", "0.5", "--key", "seller.key"]);
        }
        buyer.stdout_of("faucet 10", "");
        let balance = || buyer.json("account show", "")["balance"].clone();
        let before = balance();

        let refused = buyer.run("run --gang --tasks 2 --rent 2 --budget 1 --", "true");
        assert!(refused.status == 1 && refused.stderr.contains("--network private"), "{refused:?}");
        cluster.until("all of the money is returned", |_| balance() == before);

        save_image(&buyer);
        let printed =
            buyer.stdout_of(&format!("{GANG} -n 2 --rent 2 --budget 1 -- sh -c"), EXCHANGE);
        assert_eq!(printed, "task-1 5000000\n");
        cluster.assert_conserved();
    });
}
