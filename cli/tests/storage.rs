//! Storage that can be seen and freed, volumes, buckets, and the exchange of files among machines.
#![allow(clippy::unwrap_used)]

mod buckets;
mod operator_bucket;
mod peers;
mod volumes;

use crate::harness::{
    Cluster,
    person::{Person, files_with},
};

const OWN: &str = "programs = 'owner'\ncores = 1\n";

/// Returns bytes that cannot be compressed and have no repeated chunks.
pub(crate) fn noise(seed: u8, bytes: usize) -> Vec<u8> {
    let (mut all, mut state) = (Vec::with_capacity(bytes + 8), u64::from(seed) + 1);
    while all.len() < bytes {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        all.extend_from_slice(&state.to_le_bytes());
    }
    all.truncate(bytes);
    all
}

#[test]
fn other_limits_leave_the_quota_alone_and_a_higher_price_is_announced() {
    let cluster = Cluster::builder().flags(&["--storage-quota", "4MiB"]).start();
    let me = Person::new(&cluster, "me");
    let after = |words: &[&str]| {
        cluster.run(&[&["admin", "--key", "operator.key"], words].concat());
        me.json("storage list", "")
    };
    assert_eq!(after(&["limits", "--open-max", "9"])["quota_bytes"], 4 << 20);
    assert!(after(&["limits", "--storage", "0"])["quota_bytes"].is_null());
    let list = after(&["storage-price", "2"]);
    assert!(list["price"] == "0" && list["next_price"]["price"] == "2000000000", "{list}");
    assert!(me.stdout_of("storage list", "").contains("storage will cost 2 MAI"));
    assert!(after(&["storage-price", "0"])["next_price"].is_null());
}

#[test]
fn a_deleted_job_frees_its_quota_on_every_coordinator() {
    let mut cluster = Cluster::builder().replicated().flags(&["--storage-quota", "4MiB"]).start();
    let (me, other) = (Person::new(&cluster, "me"), Person::new(&cluster, "other"));
    me.add_worker(&mut cluster, OWN);
    me.stdout_of(
        "job run --wait --name bulky --keep out -- sh -c",
        "(echo MARK$((6*7)); head -c 3000000 /dev/urandom) > out",
    );
    let stored = |cluster: &Cluster| {
        (1..=3)
            .filter(|n| {
                !files_with(&cluster.home.path().join(format!("coordinator-{n}")), "MARK42")
                    .is_empty()
            })
            .count()
    };
    cluster.until("the output is replicated", |cluster| stored(cluster) >= 2);
    let listed = me.json("storage list", "");
    let item = &listed["items"][0];
    assert!(
        item["name"] == "bulky"
            && item["output_bytes"].as_u64() > Some(3_000_000)
            && item["expires_ms"].is_u64(),
        "{listed}"
    );
    assert_eq!(other.json("storage list", "")["bytes"], 0);

    std::fs::write(me.directory.join("input"), noise(1, 2_000_000)).unwrap();
    let refused = me.run("job run --wait --input input -- true", "");
    assert!(refused.status == 1 && refused.stderr.contains("storage list"), "{refused:?}");
    assert_eq!(me.json("job list", "").as_array().unwrap().len(), 1, "nothing was submitted");

    assert_eq!(other.run("job delete", item["id"].as_str().unwrap()).status, 1);
    me.stdout_of("job delete bulky", "");
    for words in ["fetch bulky -o got", "logs bulky", "job tasks bulky"] {
        let refused = me.run(words, "");
        assert!(refused.status == 1 && refused.stderr.contains("deleted"), "{refused:?}");
    }
    cluster.until("no coordinator has the output", |cluster| stored(cluster) == 0);
    me.stdout_of("job run --wait --input input -- true", "");

    // An output that cannot be stored fails its task with the reason.
    let lost = me.run(
        "job run --wait --name large --keep out -- sh -c",
        "head -c 9000000 /dev/urandom > out",
    );
    let tasks = me.json("job tasks large", "").to_string();
    assert!(lost.status != 0 && tasks.contains("storage_exceeded"), "{lost:?} {tasks}");
}
