//! Jobs with images and Python environments on a running cluster, with crun and a real registry.
#![allow(clippy::unwrap_used)]

use crate::harness::{
    Cluster,
    images::{self, Podman, Registry},
    minor, needs,
    person::{Person, files_with},
};
use serde_json::{Value, json};
use std::{
    collections::BTreeSet,
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    path::PathBuf,
};

/// Runs one task at a time, so that each task sees what the previous one left behind.
const OWN: &str = "programs = 'owner'\ncores = 1\n";
/// A script whose first attempt writes a checkpoint and then reaches its time limit.
const SAVES: &str =
    "[ -e state/n ] || { echo again > state/n; trap 'exit 0' TERM; sleep 600 & wait; }";

#[test]
fn an_image_runs_with_the_directory_and_returns_its_outputs() {
    if needs::lacks_containers(&[]) {
        return;
    }
    let mut cluster = Cluster::start();
    let me = Person::new(&cluster, "me");
    me.add_worker(&mut cluster, OWN);
    let config = json!({ "Env": ["PATH=/bin", "WHO=image"], "WorkingDir": "/srv", "Entrypoint": ["sh", "-c"], "Cmd": ["echo its own"], "User": "1234" });
    images::save(&me.directory.join("user.tar"), &config);
    assert_eq!(me.stdout_of("run --image user.tar", ""), "its own\n");

    for (path, text) in [
        ("code/train.sh", "echo trained > code/log; exit 7"),
        (".gitignore", "*.env\n*.tar\n"),
        ("my.env", "token"),
        ("notes", "one\n"),
    ] {
        me.write(path, text);
    }
    let script = "cat greeting; echo $WHO $(id -u) $(pwd); ls -A . /old; echo two >> notes; dd \
                  if=/dev/zero of=model bs=1k count=200; sh code/train.sh";
    let ended = me.run("run --image user.tar --", script);
    assert_eq!(
        (ended.status, ended.stdout.as_str()),
        (7, "from the image\nimage 1234 /srv\n.:\n.gitignore\ncode\ngreeting\nnotes\n"),
        "{ended:?}"
    );
    let back =
        ["notes", "code/log", "model"].map(|path| fs::read(me.directory.join(path)).unwrap());
    assert_eq!(
        back,
        [b"one\ntwo\n".to_vec(), b"trained\n".to_vec(), vec![0; 200 << 10]],
        "{ended:?}"
    );
    assert_eq!(fs::read_to_string(me.directory.join(".matrixai-replaced/notes")).unwrap(), "one\n");
    assert_eq!(
        me.stdout_of("run --image user.tar --", "ls -A"),
        ".gitignore\ncode\ngreeting\nmodel\nnotes\n"
    );
    assert!(!me.directory.join("greeting").exists(), "what it has not made stays in the image");

    // A container is reused for successive tasks until one makes an irreversible change. The start
    // time of its first process identifies it.
    images::save(&me.directory.join("root.tar"), &json!({ "Env": ["PATH=/bin"] }));
    let script = "ls /left /tmp/left /dev/shm/left left 2> /dev/null; cat /srv/greeting; busybox \
                  pidof sleep; busybox cut -d' ' -f22 /proc/1/stat; mkdir -p /left/a; touch \
                  /tmp/left /dev/shm/left left; busybox setsid sleep 600 & [ {index} = 2 ] && \
                  echo changed > /srv/greeting; true";
    let written = me.stdout_of("run --image root.tar --no-folder --tasks 6 -- sh -c", script);
    let (greetings, starts): (Vec<&str>, Vec<&str>) =
        written.lines().partition(|line| *line == "from the image");
    assert_eq!((greetings.len(), starts.len()), (6, 6), "{written}");
    assert_eq!(starts.iter().collect::<BTreeSet<_>>().len(), 2, "{written}");

    // Checkpoints, the files of other jobs and the cache are there as they are without an image.
    let script = &format!(
        "{SAVES}; cat state/n; mkdir -p $HF_HOME out; echo cached > $HF_HOME/model; echo made > \
         out/a"
    );
    let first = me.json(
        "run --image root.tar --no-folder --checkpoint state --time-limit-s 5 --retries 1 --keep \
         out -- sh -c",
        script,
    );
    assert_eq!(first["results"][0]["stdout"], "again\n", "{first}");
    let second = format!(
        "run --image root.tar --no-folder --files-of {} -- sh -c",
        first["job"].as_str().unwrap()
    );
    assert_eq!(me.stdout_of(&second, "cat out/a $HF_HOME/model"), "made\ncached\n");

    // The entrypoint is replaced together with the default command, and input reaches the
    // container.
    assert_eq!(me.stdout_of("run --image user.tar --no-folder --entrypoint echo", ""), "\n");
    assert_eq!(
        me.stdout_of("run --image user.tar --no-folder --entrypoint= -- echo", "plain"),
        "plain\n"
    );
    let mut piped = me.command(crate::harness::PROGRAM);
    piped.args(["run", "--image", "user.tar", "--no-folder", "--", "cat /dev/stdin"]);
    assert_eq!(
        piped.stdin(fs::File::open(me.directory.join("notes")).unwrap()).output().unwrap().stdout,
        b"one\ntwo\n"
    );

    // Symbolic links and empty directories are uploaded and returned.
    fs::create_dir(me.directory.join("results")).unwrap();
    std::os::unix::fs::symlink("notes", me.directory.join("alias")).unwrap();
    me.stdout_of(
        "run --image user.tar --",
        "cat alias > results/copy && mkdir fresh && busybox ln -s results/copy latest",
    );
    assert_eq!(fs::read_to_string(me.directory.join("latest")).unwrap(), "one\ntwo\n");
    assert!(me.directory.join("latest").is_symlink() && me.directory.join("fresh").is_dir());

    let missing = me.run("run --image root.tar --no-folder -- python", "");
    assert!(
        missing.status == 127 && missing.stderr.contains("python: No such file"),
        "{missing:?}"
    );
}

#[test]
fn an_engine_runs_the_same_jobs_and_only_its_owners() {
    if needs::lacks_containers(&["podman", "runc"]) {
        return;
    }
    let mut cluster = Cluster::start();
    let (me, podman) =
        (Person::new(&cluster, "me"), Podman::start(&cluster.home.path().join("podman")));
    // Without the internet, since probing that would have Podman add a bridge to the machine's own
    // network.
    me.add_worker(
        &mut cluster,
        &format!(
            "[containers]\nwhose = 'renters'\ninternet = 'none'\ncrun = '/missing'\nengine = \
             '{}'\n",
            podman.socket.display()
        ),
    );
    images::save(
        &me.directory.join("box.tar"),
        &json!({ "Env": ["PATH=/bin"], "WorkingDir": "/srv", "Entrypoint": ["sh", "-c"], "User": "1234" }),
    );
    me.write("code/notes", "one\n");
    me.write("unchanged", "");
    let script = "cat greeting; id -u; ls /run/.containerenv /old; echo two >> code/notes; dd \
                  if=/dev/zero of=model bs=1k count=200";
    let ran = me.json("run --image box.tar --", script);
    assert_eq!(ran["results"][0]["stdout"], "from the image\n1234\n/run/.containerenv\n", "{ran}");
    assert_eq!(
        ran["fetched"],
        json!([{ "path": "code/notes", "bytes": 8 }, { "path": "model", "bytes": 200 << 10 }])
    );

    let script = &format!("{SAVES}; cat state/n > out");
    me.stdout_of(
        "run --image box.tar --no-folder --checkpoint state --time-limit-s 5 --retries 1 --keep \
         out --",
        script,
    );
    assert_eq!(fs::read_to_string(me.directory.join("out")).unwrap(), "again\n");
    assert_eq!(
        me.stdout_of(
            "run --image box.tar --no-folder --tasks 3 --",
            "ls left; touch left; echo {index}"
        ),
        "0\n1\n2\n"
    );

    let features = &me.json("machine list", "")[0]["features"];
    let whose = if podman.run(&["info", "--format", "{{.Host.Security.Rootless}}"]) == "true\n" {
        "renters"
    } else {
        "owner"
    };
    assert_eq!(
        (&features["containers"], &features["internet"]),
        (&whose.into(), &"none".into()),
        "{features}"
    );
    cluster.until("no container is left", |_| podman.run(&["ps", "--all", "--quiet"]).is_empty());
}

#[test]
fn layers_are_pulled_once_and_only_from_registries_that_the_owner_lists() {
    if needs::lacks_containers(&["docker-registry", "skopeo"]) {
        return;
    }
    let mut cluster = Cluster::start();
    let (me, other) = (Person::new(&cluster, "me"), Person::new(&cluster, "other"));
    let (registry, archive) =
        (Registry::start(cluster.home.path()), cluster.home.path().join("box.tar"));
    images::save(&archive, &json!({ "Env": ["PATH=/bin"], "Cmd": ["cat", "srv/greeting"] }));
    let name = registry.push(&archive, "team/box:1");
    let data = me.add_worker(
        &mut cluster,
        &format!("{OWN}[containers]\nregistries = ['{}']\n", registry.address),
    );
    other.add_worker(&mut cluster, OWN);

    let pulled = format!("run --image {name} --layers pull");
    let refused = other.run(&pulled, "");
    assert!(
        refused.status == 127 && refused.stderr.contains("has not listed that registry"),
        "{refused:?}"
    );
    assert_eq!(
        other.stdout_of(&format!("run --image {name}"), ""),
        "from the image\n",
        "a copy needs no registry"
    );
    assert_eq!(me.stdout_of(&pulled, ""), "from the image\n");

    // The image's layers survive a worker restart, so the registry is no longer needed.
    let job = me.json(&format!("job run --held --image {name} --layers pull"), "");
    drop(registry);
    cluster.workers[0].kill();
    cluster.workers[0].restart();
    let job = job["job"].as_str().unwrap();
    me.stdout_of("job release", job);
    assert_eq!(me.stdout_of("job output --follow", job), "from the image\n");
    assert_eq!(fs::read_dir(data.join("layers")).unwrap().count(), 2);
}

/// This script writes a Python wheel, so that the test needs no package index.
const PACKAGE: &str = r#"
import zipfile
with zipfile.ZipFile("answer-1-py3-none-any.whl", "w") as wheel:
    wheel.writestr("answer.py", "VALUE = 42")
    wheel.writestr("answer-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: answer\nVersion: 1\n")
    wheel.writestr("answer-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
    wheel.writestr("answer-1.dist-info/RECORD", "")
"#;

#[test]
fn an_environment_is_built_once_and_without_secrets() {
    if needs::lacks_container_network() {
        return;
    }
    let mut cluster = Cluster::start();
    let mut me = Person::new(&cluster, "me");
    let data = me.add_worker(&mut cluster, "programs = 'owner'\ncores = 2\n");
    assert!(me.command("python3").args(["-c", PACKAGE]).status().unwrap().success());
    me.write("requirements.txt", "--no-index\n./answer-1-py3-none-any.whl\n");
    me.write(
        "ask.py",
        "import answer, os\nprint(answer.VALUE, os.access(answer.__file__, os.W_OK))\n",
    );
    assert_eq!(
        me.stdout_of("run --requirements requirements.txt --tasks 20 -- python ask.py", ""),
        "42 False\n".repeat(20)
    );
    assert_eq!(
        me.stdout_of("run --requirements requirements.txt -- python ask.py", ""),
        "42 False\n"
    );
    let log = fs::read_to_string(data.with_file_name("log.txt")).unwrap();
    assert_eq!(log.matches("building a Python environment").count(), 1, "{log}");

    assert!(
        me.command("python3")
            .args(["-c", &PACKAGE.replace("42", "43")])
            .status()
            .unwrap()
            .success()
    );
    assert_eq!(
        me.stdout_of("run --requirements requirements.txt -- python ask.py", ""),
        "43 False\n",
        "a package of the folder has changed"
    );

    // pip would substitute the secret for its variable name.
    me.env.push(("PLACE", "./answer-1-py3-none-any.whl".to_owned()));
    me.write("other.txt", "--no-index\n${PLACE}\n");
    let failed = me.run("run --requirements other.txt --secret PLACE -- python ask.py", "");
    assert!(
        failed.status == 127
            && failed.stderr.contains("cannot be built")
            && failed.stderr.contains("${PLACE}"),
        "{failed:?}"
    );
}

/// Returns a program that runs crun, and the file whose existence makes it fail instead.
fn breakable_crun(owner: &Person) -> (PathBuf, PathBuf) {
    let (crun, broken) = (owner.directory.join("crun"), owner.directory.join("broken"));
    let fails = format!(
        "[ \"$1\" != --version -a -e {} ] && {{ echo the runtime is broken >&2; exit 1; }}",
        broken.display()
    );
    owner.write("crun", &format!("#!/bin/sh\n{fails}\nexec crun \"$@\"\n"));
    fs::set_permissions(&crun, Permissions::from_mode(0o755)).unwrap();
    (crun, broken)
}

#[test]
fn a_budget_rents_by_the_second_and_renter_data_is_removed() {
    if needs::lacks_containers(&[]) {
        return;
    }
    let mut cluster = Cluster::builder().measuring().start();
    let (seller, mut buyer) = (Person::new(&cluster, "seller"), Person::new(&cluster, "buyer"));
    let (crun, broken) = breakable_crun(&seller);
    let settings =
        format!("cpu_limit = 0.3\n[containers]\nwhose = 'renters'\ncrun = '{}'\n", crun.display());
    let data = seller.add_worker(&mut cluster, &settings);
    cluster.measure_workers();
    seller.stdout_of("offer make --price 0.6", &cluster.workers[0].text("machine"));
    buyer.stdout_of("faucet 10", "");
    images::save(&buyer.directory.join("box.tar"), &json!({ "Env": ["PATH=/bin"] }));
    buyer.write("data.txt", "the renter's rows");
    buyer.env.push(("TOKEN", "the renter's token".to_owned()));

    let hungry = buyer.run("run --image box.tar --gpus 1 --budget 2 -- true", "");
    assert!(
        hungry.status != 0 && hungry.stderr.contains("meets the other conditions has `gpus >= 1`"),
        "{hungry:?}"
    );
    let ended = buyer.run(
        "run --image box.tar --secret TOKEN --budget 2 -- sh -c",
        "cat data.txt > $MATRIXAI_CACHE/kept; cat data.txt; echo $TOKEN",
    );
    assert_eq!((ended.status, ended.stdout.as_str()), (0, "the renter's rows***\n"), "{ended:?}");
    assert!(
        !files_with(&data, "the renter's rows").is_empty()
            && files_with(&data, "the renter's token").is_empty()
    );

    let rents = buyer.json("order list --all", "");
    let rent = &rents["agreements"][0];
    assert_eq!(
        (&rent["fault"], minor(&rent["earned"])),
        (&"nobody".into(), minor(&"0.01".into())),
        "one minute: {rent}"
    );
    cluster.until("nothing of the renter is left", |_| {
        files_with(&data, "the renter's").is_empty()
            && files_with(&data, "from the image").is_empty()
    });

    // A machine that broke after its probe is rented, and is paid nothing.
    fs::write(broken, "").unwrap();
    let failed = buyer.run("run --image box.tar --budget 2 -- true", "");
    assert!(failed.status != 0 && failed.stderr.contains("the runtime is broken"), "{failed:?}");
    let rents = buyer.json("order list --all", "");
    let mut earned: Vec<i128> =
        rents["agreements"].as_array().unwrap().iter().map(|rent| minor(&rent["earned"])).collect();
    earned.sort_unstable();
    assert_eq!(earned, [0, minor(&"0.01".into())], "{rents}");
    cluster.assert_conserved();
}

#[test]
fn only_working_capabilities_are_advertised() {
    if needs::lacks_container_network() {
        return;
    }
    let mut cluster = Cluster::start();
    let me = Person::new(&cluster, "me");
    let (crun, broken) = breakable_crun(&me);
    // The device file of this mock GPU does not exist.
    let card = json!({ "name": "0", "containerEdits": { "deviceNodes": [{ "path": "/dev/mock-gpu-that-is-missing" }] } });
    me.write(
        "cdi/mock.json",
        &json!({ "kind": "mock.example/gpu", "devices": [card] }).to_string(),
    );
    let settings = format!(
        "{OWN}task_gpus = '0'\n[containers]\ninternet = 'none'\nold_crun = true\ncrun = '{}'\ncdi \
         = ['{}']\n",
        crun.display(),
        me.directory.join("cdi").display()
    );
    let data = me.add_worker(&mut cluster, &settings);
    let missing = cluster.workers[0].text("containers_missing");
    assert!(
        missing.starts_with("Containers run, but without GPUs: ")
            && missing.contains("mock-gpu-that-is-missing"),
        "{missing}"
    );
    images::save(&me.directory.join("box.tar"), &json!({ "Env": ["PATH=/bin"] }));
    assert_eq!(me.stdout_of("run --image box.tar --no-folder -- echo", "works"), "works\n");
    let features = || -> Value { me.json("machine list", "")[0]["features"].clone() };
    assert_eq!((&features()["containers"], &features()["gpus"]), (&"owner".into(), &0.into()));

    // The task goes back to the ledger without a record, and so it still runs once the machine is
    // repaired.
    me.write("broken", "");
    let job = me.json("job run --image box.tar --no-folder -- echo", "later");
    let job = job["job"].as_str().unwrap();
    cluster.wait_for_event("job.lease_failed", job);
    cluster.until("containers are withdrawn", |_| features()["containers"] == "none");
    let reason = "Containers cannot run on this machine: the runtime is broken.";
    assert!(fs::read_to_string(data.with_file_name("log.txt")).unwrap().contains(reason));
    cluster.workers[0].terminate();
    cluster.workers[0].restart();
    assert!(
        cluster.workers[0].text("containers_missing").starts_with(reason),
        "{}",
        cluster.workers[0].ready
    );
    assert_eq!(cluster.workers[0].ready["containers"], "none");
    fs::remove_file(broken).unwrap();
    cluster.workers[0].terminate();
    cluster.workers[0].restart();
    assert_eq!(me.stdout_of("job output --follow", job), "later\n");
}
