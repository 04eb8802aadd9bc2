//! A member without any money trains and serves models on the machines that one laboratory lends to its team.
#![allow(clippy::unwrap_used)]

use crate::{
    harness::{Cluster, PROGRAM, https::get_plain, person::Person},
    inference::{chat, random_model},
    serving::Server,
};
use serde_json::Value;
use std::fs;

const TINY: &str = "train --data counting.txt --layers 1 --width 32 --vocabulary 257 --sequence 16 --steps 16 --batch 4";

/// Asserts that a training has settled in-house with these checks, and that its whole proof holds. Returns its id.
#[track_caller]
fn assert_in_house(member: &Person, command: &str, directory: &str, checked: &str) -> String {
    let receipt = member.json(&format!("{command} --out {directory}"), "");
    assert!(receipt["state"] == "settled" && receipt["in_house"] == true, "{receipt}");
    assert_eq!(
        (&receipt["checked"], &receipt["escrow"]["held"]),
        (&checked.into(), &"0".into()),
        "{receipt}"
    );
    let found = member.json(&format!("proof verify {directory} --all"), "");
    assert!(found["holds"] == true && found["confirmed"]["verifiers"].is_null(), "{found}");
    assert!(found["not_checked"]["verifiers"].as_str().unwrap().contains("in-house"), "{found}");
    receipt["job"].as_str().unwrap().to_owned()
}

#[test]
fn a_member_without_money_trains_infers_and_serves_on_lent_machines() {
    let mut cluster = Cluster::start();
    let (lab, mut member) = (Person::new(&cluster, "lab"), Person::new(&cluster, "team"));
    for _ in 0..2 {
        lab.add_worker(&mut cluster, "programs = 'renters'\ncpu_limit = 0.4");
    }
    member.write("houses.csv", include_str!("../tables/tests/data/houses.csv"));
    member.write("counting.txt", &"one two three four five six seven eight\n\n".repeat(60));
    member.write("prompts.txt", "one\ntwo\nthree\n");
    fs::write(member.directory.join("model.gguf"), random_model(1)).unwrap();
    let table = "train --data houses.csv --label kind --rounds 2";

    lab.stdout_of("machine lend", &member.account);
    for (command, status) in
        [(table, 1), ("run -d --name early --no-folder -- true", 0), ("machine list", 0)]
    {
        let (ended, advice) = (member.run(command, ""), format!("machine borrow {}", lab.account));
        assert!(ended.status == status && ended.stderr.contains(&advice), "{command}: {ended:?}");
    }
    member.stdout_of("stop early", "");
    member.stdout_of("machine borrow", &lab.account);
    let listed = member.run("machine list", "").stderr;
    assert!(
        listed.contains(&format!("run on those of account {}", &lab.account[..10])),
        "{listed}"
    );
    member.stdout_of("access add ann --role submit --out ann.key", "");
    let key = member.directory.join("ann.key").display().to_string();
    member
        .env
        .iter_mut()
        .filter(|(name, _)| *name == "MATRIXAI_KEY")
        .for_each(|(_, value)| value.clone_from(&key));
    cluster.measure_workers();

    assert_in_house(&member, table, "table", "in-house");
    let job = member.json("verify table/receipt.json", "");
    assert_eq!(job["in_house"], true, "{job}");
    let text = member.stdout_of("job result", job["job"].as_str().unwrap());
    assert!(text.contains("Checked   in-house") && !text.contains("Verified"), "{text}");

    let trusting = format!("{TINY} --sync step --machines 2 --trust {}", lab.account);
    assert_in_house(&member, &trusting, "steps", "in-house");
    let alone = format!(
        "{TINY} --own-machines --where machine==\"{}\"",
        cluster.workers[0].text("machine")
    );
    let job = assert_in_house(&member, &format!("{alone} --sync rounds"), "rounds", "no");
    // The ledger records its storage checks as disputes, but the page must not alarm the user with them.
    let checks = member.json("dispute list", "");
    assert!(checks.as_array().unwrap().iter().any(|of| of["job"] == job), "{checks}");
    let url = format!("http://{}/jobs/{job}", cluster.coordinators[0].text("web"));
    let (status, page) = get_plain(&url, None);
    assert!(status == 200 && !page.contains("Dispute"), "{page}");
    assert_in_house(&member, &format!("{alone} --sync step"), "alone", "no");

    let batch = member
        .json("infer --model model.gguf --input prompts.txt --max-tokens 4 --out answers", "");
    let market = &batch["market"];
    assert!(
        batch["answered"] == 3 && market["in_house"] == true && market["equal"] == 3,
        "{batch}"
    );
    let found = member.json("proof verify answers", "");
    assert!(
        found["confirmed"]["checks"].is_null() && found["not_checked"]["in-house"].is_string(),
        "{found}"
    );

    let serve = "serve --output json --model model.gguf --name m --listen 127.0.0.1:0";
    let server = Server::start(member.command(PROGRAM).args(serve.split(' ')));
    let (status, response) = server.request("chat/completions", None, &chat(0));
    assert_eq!(status, 200, "{response}");
    let notes = server.stop("-TERM");
    assert!(notes.contains("because no budget is given"), "{notes}");
    let jobs = member.json("job list", "");
    let served = jobs.as_array().unwrap().iter().find(|job| job["name"] == "serve").unwrap();
    // A released server's job counts as cancelled, so the command's status is 1.
    let ended = member.run("--output json job result", served["id"].as_str().unwrap());
    let checks = &ended.stdout.parse::<Value>().unwrap()["verification"];
    assert!(checks["equal"] == 1 && checks["in_house"] == true, "{checks}");
    cluster.assert_conserved();
}
