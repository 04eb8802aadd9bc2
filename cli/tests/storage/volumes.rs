//! Volumes in real containers.

use super::{OWN, noise};
use crate::harness::{Cluster, images, needs, person::Person, prometheus::Prometheus};
use serde_json::json;
use std::fs;

const RUN: &str = "run --image box.tar --no-folder";

#[test]
fn a_volume_moves_between_machines_with_its_links_and_modes() {
    if needs::lacks_containers(&[]) {
        return;
    }
    let mut cluster = Cluster::start();
    let me = Person::new(&cluster, "me");
    me.add_worker(&mut cluster, OWN);
    images::save(&me.directory.join("box.tar"), &json!({ "Env": ["PATH=/bin"] }));
    let (write, read) = (
        format!("{RUN} --volume home:/data -- sh -c"),
        format!("{RUN} --volume home:/data:ro --tasks 2 -- sh -c"),
    );
    assert!(me.run(&write, "true").stderr.contains("home"), "the volume must exist");
    me.stdout_of("volume create home", "");

    me.write("source/a b/é.txt", "text\n");
    let mut large = noise(2, 24 << 20);
    fs::write(me.directory.join("source/large"), &large).unwrap();
    me.stdout_of("volume put home source", "");
    large[12 << 20] ^= 1;
    fs::write(me.directory.join("source/large"), &large).unwrap();
    let update = me.json("volume put home source", "");
    assert!((1..12 << 20).contains(&update["uploaded_bytes"].as_u64().unwrap()), "{update}");

    me.write("other/a b", "a file in the place of a directory");
    for words in ["volume put home other", "volume put home other /large"] {
        assert!(me.run(words, "").stderr.contains("is a directory in only one"), "{words}");
    }

    // The volume is saved even if the program fails, and before the command returns.
    let failed = me.run(&write, "cd /data; mkdir empty; printf '#!/bin/sh\\necho ran' > tool; chmod +x tool; ln -s /data/tool link; exit 3");
    assert_eq!(failed.status, 3, "{failed:?}");
    cluster.workers[0].kill();
    me.add_worker(&mut cluster, OWN);
    let script = "test -d /data/empty && test -L /data/link && ! touch /data/new && /data/link && cat /data/a*/*";
    assert_eq!(me.stdout_of(&read, script), "ran\ntext\n".repeat(2));

    // A writer excludes every other use, and what it had not committed is lost with its machine.
    let job = me.json(&format!("job {write}"), "rm /data/large; echo removed; sleep 600")["job"]
        .as_str()
        .unwrap()
        .to_owned();
    for (words, last) in
        [(&*read, "true"), ("volume put home source", ""), ("volume delete home", "")]
    {
        let refused = me.run(words, last);
        assert!(refused.status == 1 && refused.stderr.contains(&job[..8]), "{refused:?}");
    }
    cluster.until("the writer runs", |_| me.run("logs", &job).stdout.contains("removed"));
    cluster.workers[1].kill();
    // For an open job, this is the alias of `job cancel` that it has always been.
    me.stdout_of("job delete", &job);
    let status = me.json("job status", &job);
    assert!(status["state"] == "cancelled" && status["deleted"].is_null(), "{status}");
    me.stdout_of("volume get home -o back", "");
    assert!(fs::read(me.directory.join("back/large")).unwrap() == large);
    assert_eq!(fs::read_link(me.directory.join("back/link")).unwrap().to_str(), Some("/data/tool"));

    cluster.until("the volume can be deleted", |_| me.run("volume delete home", "").status == 0);
    cluster.until("its space is free", |_| {
        me.json("storage list", "")["bytes"].as_u64() < Some(12 << 20)
    });
}

#[test]
fn a_failed_task_changes_its_volume_once_and_caches_its_models_there() {
    if needs::lacks_containers(&[]) {
        return;
    }
    let mut cluster = Cluster::start();
    let me = Person::new(&cluster, "me");
    me.add_worker(&mut cluster, OWN);
    me.add_worker(&mut cluster, OWN);
    images::save(&me.directory.join("box.tar"), &json!({ "Env": ["PATH=/bin"] }));
    cluster.workers.iter().for_each(|worker| me.wait_for_machine(worker, "storage"));
    me.stdout_of("volume create models", "");
    let run = format!("{RUN} --volume models:/root/.cache/huggingface -- sh -c");
    let failed = me.run(&run, "echo entry >> $HF_HOME/log; cat $HF_HOME/log; exit 3");
    assert_eq!((failed.status, failed.stdout.as_str()), (3, "entry\n"), "{failed:?}");
    me.stdout_of("volume get models -o back", "");
    assert_eq!(fs::read_to_string(me.directory.join("back/log")).unwrap(), "entry\n");
}

#[test]
fn a_job_that_is_stopped_while_the_store_is_full_reports_its_lost_volume() {
    if needs::lacks_containers(&["prometheus"]) {
        return;
    }
    let mut cluster = Cluster::builder().config("[artifacts]\nbytes_max = 16_000_000\n").start();
    let me = Person::new(&cluster, "me");
    me.add_worker(&mut cluster, OWN);
    images::save(&me.directory.join("box.tar"), &json!({ "Env": ["PATH=/bin"] }));
    me.stdout_of("volume create home", "");
    let stop_after = |cluster: &mut Cluster, script: &str| {
        let script = format!("{script}; echo written; sleep 600");
        let job =
            me.json(&format!("job {RUN} --grace 1s --volume home:/data -- sh -c"), &script)["job"]
                .as_str()
                .unwrap()
                .to_owned();
        cluster.until("the task has written", |_| me.run("logs", &job).stdout.contains("written"));
        let stopped = me.run("job stop --output json", &job);
        let unsaved =
            serde_json::from_str::<serde_json::Value>(&stopped.stdout).unwrap()["unsaved_volumes"]
                .clone();
        assert_eq!(unsaved, me.json("job status", &job)["unsaved_volumes"]);
        (stopped.stderr, unsaved)
    };
    let (said, unsaved) = stop_after(&mut cluster, "echo kept > /data/small");
    assert!(!said.contains("lost") && unsaved.is_null(), "{said}");
    let (said, unsaved) = Prometheus::of(&cluster).expect(&["VolumeSaveLost"], || {
        stop_after(&mut cluster, "head -c 40000000 /dev/urandom > /data/large")
    });
    assert!(
        said.contains("the final save of the volume home") && unsaved == json!(["home"]),
        "{said}"
    );
    assert!(me.stdout_of("cluster status", "").contains("NOT ENOUGH DISK SPACE"));
    me.stdout_of("volume get home -o back", "");
    assert!(me.directory.join("back/small").exists() && !me.directory.join("back/large").exists());
}
