//! A private job on a running cluster. No subcommand, page or audit reveals its content to another
//! account, and its secrets appear in no log.
#![allow(clippy::unwrap_used)]

use crate::harness::{
    Cluster,
    person::{Person, files_with},
};
use std::fs;

/// A marker that occurs in all private data of the test.
const PRIVATE_MARKER: &str = "confidential";
const SECRET: &str = "hf_0123456789";

#[test]
fn another_account_sees_nothing_until_it_is_invited() {
    let mut cluster = Cluster::start();
    let (mut me, stranger) = (Person::new(&cluster, "me"), Person::new(&cluster, "stranger"));
    // The first of two machines returns a failing task, and reports the reason to the ledger.
    let data = [(); 2].map(|()| me.add_worker(&mut cluster, "programs = 'owner'\n"));
    cluster.workers.iter().for_each(|worker| me.wait_for_machine(worker, "streams"));
    me.env.push(("TOKEN", SECRET.to_owned()));
    me.write("confidential/rows", "confidential rows\n");
    me.write("lines", "confidential line\n");
    let script = "cat confidential/rows; echo $NOTE {line} $TOKEN; echo ${#TOKEN} > \
                  confidential.out; echo confidential error >&2; exit 3";
    let options = "run --env NOTE=confidential --secret TOKEN --input confidential --each-line \
                   lines --keep confidential.out -- sh -c";
    let ended = me.run(options, script);
    let written = "confidential rows\nconfidential confidential line ***\n";
    assert_eq!((ended.status, ended.stdout.as_str()), (3, written), "{ended:?}");
    let job = me.json("job list --mine", "")[0]["job"].as_str().unwrap().to_owned();
    for verb in ["job status", "job watch"] {
        assert!(
            me.run(&format!("--output json {verb}"), &job).stdout.contains("$NOTE"),
            "its owner reads the command by {verb}"
        );
    }

    let verbs = [
        "job status",
        "job tasks",
        "job output",
        "job events",
        "job logs",
        "job explain",
        "job fetch",
        "job result",
        "job retry",
        "job verify",
    ];
    for (verb, output) in verbs.into_iter().flat_map(|verb| [(verb, "table"), (verb, "json")]) {
        let seen = stranger.run(&format!("--output {output} {verb}"), &job);
        assert!(!format!("{seen:?}").contains(PRIVATE_MARKER), "{verb}: {seen:?}");
    }
    assert!(stranger.run("job output", &job).stderr.contains("private"));
    stranger.stdout_of("audit export --out audit", "");
    assert!(!files_with(&stranger.directory, &job).is_empty(), "the audit has the job");
    assert_eq!(files_with(&stranger.directory, PRIVATE_MARKER), [""; 0]);
    // The only files that contain the job's secret are the coordinators' stored copies of its
    // artifact.
    let with_secret = files_with(cluster.home.path(), SECRET);
    assert!(
        !with_secret.is_empty() && with_secret.iter().all(|file| file.contains("/artifacts/")),
        "{with_secret:?}"
    );
    assert!(data.iter().all(|data| files_with(data, SECRET).is_empty()));

    me.stdout_of(&format!("job share {job}"), &stranger.account);
    assert_eq!(stranger.stdout_of("job output", &job), written);
    stranger.stdout_of("job fetch -o got", &job);
    assert_eq!(
        fs::read_to_string(stranger.directory.join("got/confidential.out")).unwrap(),
        format!("{}\n", SECRET.len())
    );
    me.stdout_of(&format!("job share --end {job}"), &stranger.account);
    assert_ne!(stranger.run("job output", &job).status, 0);

    let shown = me.json("run --public --secret TOKEN -- sh -c", "echo for all $TOKEN");
    assert_eq!(stranger.stdout_of("job output", shown["job"].as_str().unwrap()), "for all ***\n");
}
