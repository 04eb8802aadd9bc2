//! Tests of the texts and the JSON with which the command line describes a workspace.
#![allow(clippy::unwrap_used)]

use crate::harness::{Cluster, images, needs, person::Person};
use serde_json::json;

#[test]
fn every_view_shows_the_save_and_a_spent_rental_is_no_failure() {
    if needs::lacks_containers(&[]) {
        return;
    }
    let mut cluster = Cluster::start();
    let (buyer, seller) = (Person::new(&cluster, "buyer"), Person::new(&cluster, "seller"));
    seller.add_worker(&mut cluster, "programs = 'renters'\n");
    cluster.measure_workers();
    seller.stdout_of("offer make --price 0.5", &cluster.workers[0].text("machine"));
    buyer.stdout_of("faucet 10", "");
    images::save(&buyer.directory.join("box.tar"), &json!({ "Env": ["PATH=/bin"] }));

    let rent = "rent -d --image box.tar --name box --keep project --for 80s --where";
    let id = buyer.stdout_of(rent, "cores >= 1")[..10].to_owned();
    buyer.stdout_of("ssh box --", "echo precious > project/a");
    cluster.until("the directory is saved", |_| {
        buyer.json("job status box", "")["workspace"]["bytes"] == 9
    });
    let shown = buyer.stdout_of("show box", "");
    for part in ["ends with its rental in", "idle for 30min", &format!("matrixai ssh {id}")] {
        assert!(shown.contains(part), "{shown}");
    }
    assert_eq!(buyer.json("show box", "")["workspace"]["bytes"], 9);

    let continuation =
        format!("matrixai rent --name box --image box.tar --where 'cores >= 1' --from {id}");
    let cut_off = buyer.run("ssh box -- sleep 600", "");
    assert_eq!(cut_off.status, 3, "{cut_off:?}");
    assert!(!cut_off.stderr.contains("in progress"), "{cut_off:?}");
    let too_late = buyer.run(&format!("ssh {id} -- true"), "");
    assert_eq!(too_late.status, 1, "{too_late:?}");
    let [show, status] = ["show box", "job status box"].map(|words| buyer.stdout_of(words, ""));
    for text in [&cut_off.stderr, &too_late.stderr, &show, &status] {
        for part in ["budget is spent", "ago (9 B)", &format!("matrixai fetch {id}"), &continuation]
        {
            assert!(text.contains(part), "{part:?} is missing in {text}");
        }
        assert!(!text.contains("fail") && !text.contains("lost"), "{text}");
    }
    for words in ["ps -a", "job list", "top --once"] {
        let text = buyer.stdout_of(words, "");
        for part in ["ended", "workspace, saved", "(9 B)"] {
            assert!(text.contains(part), "{part:?} is missing in {text}");
        }
    }
    let (listed, top) = (buyer.json("ps -a", ""), buyer.json("top", ""));
    for job in [&listed[0], &top["jobs"][0], &buyer.json("show box", "")] {
        assert_eq!((&job["state"], &job["workspace"]["bytes"]), (&json!("cancelled"), &json!(9)));
    }
}

#[test]
fn an_interactive_program_is_not_shown_as_a_workspace() {
    if needs::lacks_containers(&[]) {
        return;
    }
    let mut cluster = Cluster::start();
    let me = Person::new(&cluster, "me");
    me.add_worker(&mut cluster, "programs = 'owner'\n");
    images::save(&me.directory.join("box.tar"), &json!({ "Env": ["PATH=/bin"] }));
    assert_eq!(me.run("run -i --name shell --image box.tar -- sh -c", "exit 3").status, 3);
    for words in ["ps -a", "show shell", "job status shell"] {
        let text = me.stdout_of(words, "");
        assert!(text.contains("1 failed") && !text.contains("workspace"), "{text}");
    }
    me.stdout_of("rent -d --name box --image box.tar --budget 0", "");
    assert!(me.stdout_of("ps", "").contains("workspace, nothing saved"));
}
