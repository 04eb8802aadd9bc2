//! Sharing computers without their owner's key, release bundles, password-protected keys, and job
//! plans.
#![allow(clippy::unwrap_used)]

use crate::harness::{
    Cluster, PROGRAM, Process, founded::Founded, images, needs, person::Person, until,
};
use serde_json::{Value, json};
use std::{fs, os::unix::fs::PermissionsExt as _, path::Path, process::Command};

const INVITATION: &str = "00112233aabbccdd";

/// A guard that removes the shared worker even if the test fails.
struct Shared<'a>(&'a Person);

impl Drop for Shared<'_> {
    fn drop(&mut self) {
        self.0.run("share --remove", "");
    }
}

fn machine(owner: &Person) -> Value {
    owner.json("machine list", "")[0].clone()
}

#[test]
fn a_worker_without_a_key_waits_until_its_owner_has_signed() {
    let cluster = Cluster::start_replicated();
    let (mut me, stranger) = (Person::new(&cluster, "me"), Person::new(&cluster, "stranger"));
    let (folder, addresses) = (cluster.home.path().join("laptop"), cluster.addresses());
    let args =
        ["worker", "--data", "data", "--join", &addresses[0], "--owner-account", &me.account];
    let mut worker = Process::start(&folder, &args);
    let (id, invitation) = (worker.text("machine"), worker.text("invitation"));
    let link =
        format!("http://{}/share?invitation={invitation}", cluster.coordinators[0].text("web"));
    assert_eq!(worker.text("link"), link);
    worker.terminate();
    let mut worker = Process::start(&folder, &args[..5]);
    assert_eq!(worker.text("link"), link, "the link stays good");
    assert_eq!(stranger.run("machine enrol --yes", &invitation).status, 1);

    // Approve with a key file in the browser's format, at a coordinator that the worker does not
    // know.
    me.env.push(("MATRIXAI_PASSWORD", "two words".to_owned()));
    me.stdout_of("account backup saved.key", "");
    assert_eq!(me.run("account backup saved.key", "").status, 2, "nothing is overwritten");
    fs::set_permissions(me.directory.join("saved.key"), fs::Permissions::from_mode(0o644)).unwrap();
    let enrol = format!("machine enrol --yes --key saved.key --cluster {}", addresses[2]);
    assert_eq!(me.json(&enrol, &invitation)["id"], id);
    cluster.until("it is there", |_| machine(&me)["status"] != "offline");
    worker.terminate();
    assert!(Process::start(&folder, &args[..3]).ready["link"].is_null());

    for (password, reason) in [("other words", "wrong"), ("", "MATRIXAI_PASSWORD")] {
        me.env.push(("MATRIXAI_PASSWORD", password.to_owned()));
        let ended = me.run("account show --key saved.key", "");
        assert!(ended.status == 2 && ended.stderr.contains(reason), "{ended:?}");
    }
}

#[test]
fn the_status_shows_whether_a_coordinator_is_reachable() {
    let mut cluster = Cluster::builder().start();
    let me = Person::new(&cluster, "me");
    me.add_worker(&mut cluster, "");
    let data = cluster.home.path().join(format!("worker-{}/data", cluster.workers.len()));
    let data = data.to_str().unwrap();
    let has = |state: &str, connected: bool| {
        let status = me.json("worker status --data", data);
        status["state"] == state && status["connected"] == connected
    };
    cluster.until("the worker is connected", |_| has("working", true));
    assert!(me.stdout_of("worker status --data", data).starts_with("The worker is running."));
    me.stdout_of("worker pause --data", data);
    cluster.until("the paused worker gets answers", |_| has("paused", true));

    cluster.coordinators.iter_mut().for_each(Process::kill);
    until("the paused worker gets no answers", || has("paused", false));
    me.stdout_of("worker resume --data", data);
    until("the worker has no session", || has("working", false));
    assert!(me.stdout_of("worker status --data", data).contains("not connected"));
}

#[test]
fn one_command_shares_a_computer_which_is_measured_planned_for_and_rented() {
    if needs::lacks_containers(&[]) {
        return;
    }
    let cluster = Cluster::builder().measuring().dispute_s(3_600).start();
    let (mut me, buyer) = (Person::new(&cluster, "me"), Person::new(&cluster, "buyer"));
    let home = me.directory.display().to_string();
    me.env.extend(
        ["HOME", "XDG_CONFIG_HOME", "XDG_DATA_HOME", "XDG_STATE_HOME"]
            .map(|name| (name, home.clone())),
    );
    me.env.push(("MATRIXAI_NO_SERVICE", "1".to_owned()));
    let share = format!(
        "share --join {} --invitation {INVITATION} --cpu-limit 1 --owner-account",
        cluster.addresses()[0]
    );
    assert_eq!(me.run(&share, &"9".repeat(40)).status, 1);
    assert_eq!(me.run("share", "").status, 2, "nothing is saved yet");
    assert_eq!(fs::read_dir(&me.directory).unwrap().count(), 0, "for nobody nothing is installed");

    let _shared = Shared(&me);
    let first = me.json(&share, &me.account);
    assert_eq!(
        (&first["enrolled"], &first["containers_missing"]),
        (&false.into(), &Value::Null),
        "{first}"
    );
    let (id, program) =
        (first["machine"].as_str().unwrap(), Path::new(first["program"].as_str().unwrap()));
    assert_eq!(fs::metadata(program).unwrap().len(), fs::metadata(PROGRAM).unwrap().len());
    let process = || fs::read_to_string(me.directory.join("matrixai-share/worker.pid")).unwrap();
    let waiting = process();
    assert_eq!((&me.json("share", "")["invitation"], process()), (&INVITATION.into(), waiting));
    assert_eq!(me.json("machine enrol --yes", INVITATION)["id"], id);
    let (before, again) = (process(), me.json(&share, &me.account));
    assert_eq!(
        (&again["machine"], &again["enrolled"], process()),
        (&id.into(), &true.into(), before.clone())
    );
    assert!(me.run(&share, &buyer.account).stderr.contains("share --remove"));

    buyer.stdout_of("faucet 10", "");
    buyer.write(".gitignore", "*.tar\n");
    buyer.write("notes", "one\n");
    images::save(&buyer.directory.join("image.tar"), &json!({ "Env": ["PATH=/bin"] }));
    let run = |options: &str| format!("run {options} --image image.tar -- cat notes");
    let unplaced = buyer.json(&run("--plan"), "");
    assert!(
        unplaced["has_machines"] == false
            && unplaced["summary"].as_str().unwrap().contains("would wait")
    );
    let is_sure = |speed: &Value| speed["kernel"] == "fgemm" && speed["provisional"] == false;
    cluster.until("it is measured", |_| {
        machine(&me)["measured"].as_array().unwrap().iter().any(is_sure)
    });
    me.stdout_of("offer make --price 0.5", id);
    let plan = buyer.json(&run("--plan --budget 2"), "");
    let (rent, summary) = (&plan["rent"], plan["summary"].as_str().unwrap());
    assert_eq!(
        (&rent["machines"][0]["machine"], &plan["files"]),
        (&id.into(), &json!({ "count": 2, "bytes": 10 }))
    );
    for part in [&id[..10], "0.5 MAI an hour", "2 MAI are reserved", "image.tar (sha256:"] {
        assert!(summary.contains(part) && !summary.contains("--"), "{summary}");
    }
    let poor = buyer.run(&run("--plan --budget 11"), "");
    assert!(poor.status == 1 && poor.stdout.contains("less than the 11 MAI"), "{poor:?}");
    assert_eq!(
        (buyer.json("job list", ""), &buyer.json("account show", "")["balance"]),
        (json!([]), &"10".into())
    );
    assert_eq!(
        buyer.run("run --budget 2 --yes -- true", "").status,
        1,
        "nothing runs outside of a container"
    );

    let table = Path::new(env!("CARGO_MANIFEST_DIR")).join("tables/tests/data/houses.csv");
    let training =
        buyer.json("train --label kind --machines 1 --plan --data", table.to_str().unwrap());
    assert!(
        training["has_machines"] == false
            && training["summary"].as_str().unwrap().contains("Nobody could check")
    );
    assert_eq!(buyer.stdout_of(&run("--budget 2 --yes"), ""), "one\n");

    assert!(me.stdout_of("share", "").contains(
        "Renters can run models, WASI modules and containers, and see nothing of your files."
    ));
    assert_eq!(process(), before);
    let settings = Path::new(first["settings"].as_str().unwrap());
    let cautious = fs::read_to_string(settings).unwrap();
    fs::write(settings, cautious.replace("programs = \"none\"", "programs = \"renters\"")).unwrap();
    let opened = me.stdout_of("share", "");
    assert!(
        opened.contains("directly on this system") && !opened.contains("nothing of your files"),
        "{opened}"
    );
    let before = process();

    let is_free =
        || me.json("worker status --data", first["data"].as_str().unwrap())["free"].clone();
    cluster.until("the worker knows that the rental's pay is locked", |_| is_free() == false);
    let removed = me.run("share --remove --output json", "");
    assert!(removed.stderr.contains("can still challenge"), "{removed:?}");
    assert_eq!(serde_json::from_str::<Value>(&removed.stdout).unwrap()["machine"], id);
    let left = fs::read_dir(first["data"].as_str().unwrap()).unwrap().count();
    let line = fs::read(format!("/proc/{before}/cmdline")).unwrap_or_default();
    assert!(
        !program.exists() && left == 3 && line.is_empty(),
        "its key, its cluster and the lock stay: {left}"
    );
    assert_eq!(me.json("share --remove", "")["removed"], false);
}

/// Returns a user with a separate home directory, and the command that shares that user's computer.
fn sharing_user(cluster: &Cluster) -> (Person, String) {
    let mut me = Person::new(cluster, "me");
    let home = me.directory.display().to_string();
    me.env.extend(
        ["HOME", "XDG_CONFIG_HOME", "XDG_DATA_HOME", "XDG_STATE_HOME"]
            .map(|name| (name, home.clone())),
    );
    me.env.push(("MATRIXAI_NO_SERVICE", "1".to_owned()));
    let share = format!("share --join {} --owner-account {}", cluster.addresses()[0], me.account);
    (me, share)
}

#[test]
fn a_stopped_worker_is_started_although_no_coordinator_is_reachable() {
    let mut cluster = Cluster::builder().start();
    let (me, share) = sharing_user(&cluster);
    let _shared = Shared(&me);
    let first = me.json(&share, "");
    let status = || me.json("worker status --data", first["data"].as_str().unwrap());
    let pid = fs::read_to_string(me.directory.join("matrixai-share/worker.pid")).unwrap();
    assert!(Command::new("kill").args(["-KILL", pid.trim()]).status().unwrap().success());
    until("the worker has stopped", || status()["running"] == false);
    cluster.coordinators.iter_mut().for_each(Process::kill);

    let ended = me.run("share", "");
    assert!(ended.status == 3 && ended.stderr.contains("worker is running"), "{ended:?}");
    until("the worker runs", || status()["running"] == true);
    assert_eq!(status()["connected"], false);
}

#[test]
fn the_remedies_for_damaged_files_keep_the_machine() {
    let cluster = Cluster::builder().start();
    let (me, share) = sharing_user(&cluster);
    let _shared = Shared(&me);
    let first = me.json(&share, "");
    me.stdout_of("machine enrol --yes", first["invitation"].as_str().unwrap());
    let [settings, data] = ["settings", "data"].map(|name| first[name].as_str().unwrap());
    let connected = || me.json("worker status --data", data)["connected"] == true;
    until("the worker is connected", connected);

    for (bytes, remedy) in [([0xff, 0xfe, b'#', 0], "UTF-8"), ([0; 4], "delete it")] {
        fs::write(settings, bytes).unwrap();
        for ended in [me.run("share", ""), me.run("worker --config", settings)] {
            let is_explained = ended.stderr.contains(settings) && ended.stderr.contains(remedy);
            assert!(ended.status == 2 && is_explained, "{ended:?}");
        }
    }
    fs::remove_file(settings).unwrap();
    assert_eq!(me.json(&share, "")["machine"], first["machine"]);

    let format = Path::new(data).join("format.json");
    fs::write(&format, [0; 4]).unwrap();
    assert!(me.run("share", "").stderr.contains("delete only this file"));
    fs::remove_file(&format).unwrap();
    assert_eq!(me.json(&share, "")["machine"], first["machine"]);
    until("the worker is connected without a new enrolment", connected);
}

/// Writes a release bundle whose programs print their name, `build` and their first argument.
fn write_bundle(directory: &Path, programs: &[&str], build: &str) {
    fs::create_dir_all(directory).unwrap();
    for name in programs {
        fs::write(directory.join(name), format!("#!/bin/sh\necho ran {name} {build} $1\n"))
            .unwrap();
    }
    let sums = Command::new("sha256sum").args(programs).current_dir(directory).output().unwrap();
    fs::write(directory.join("SHA256SUMS"), sums.stdout).unwrap();
    fs::write(directory.join("VERSION"), concat!(env!("CARGO_PKG_VERSION"), "\n")).unwrap();
}

/// Returns the command on the page "Share a device", as a visitor copies it.
fn copied_command(page: &str) -> String {
    let (_, rest) = page.split_once("<div class=\"command\"><pre><code>").expect(page);
    let entities = [("&quot;", "\""), ("&#39;", "'"), ("&gt;", ">"), ("&amp;", "&")];
    let escaped = rest.split_once("</code>").unwrap().0.to_owned();
    entities.iter().fold(escaped, |line, (entity, character)| line.replace(entity, character))
}

#[test]
fn a_release_bundle_gives_each_platform_its_program_and_can_be_replaced() {
    const PROGRAMS: [&str; 3] =
        ["matrixai-x86_64-linux", "matrixai-aarch64-linux", "matrixai-x86_64-windows.exe"];
    let home = tempfile::tempdir().unwrap();
    let (bundle, config) = (home.path().join("bundle"), home.path().join("coordinator.toml"));
    write_bundle(&bundle, &PROGRAMS, "first");
    fs::write(&config, format!("[public]\nrelease_bundle = {bundle:?}\n")).unwrap();
    let options = ["--new-cluster", "1", "--config", config.to_str().unwrap()];
    let cluster = Founded::first(&options).complete();
    cluster.wait_for_installer();
    let (web, key) =
        (cluster.coordinators[0].text("web"), cluster.operator.json("account key", ""));
    let cookie = format!("key{}={}", web.rsplit_once(':').unwrap().1, key["key"].as_str().unwrap());
    // The `curl.exe` of Windows 10 has no TLS 1.3. The result ends with the response's status.
    let from_windows = |path: &str| {
        let mut curl = Command::new("curl");
        curl.args(["--disable", "--silent", "--noproxy", "*", "--tls-max", "1.2", "--cacert"]);
        curl.arg(cluster.ca()).args(["--user-agent", "Mozilla/5.0 (Windows NT 10.0; Win64; x64)"]);
        curl.args(["--cookie", &cookie, "--write-out", "%{http_code}"]);
        String::from_utf8(curl.arg(format!("https://{web}{path}")).output().unwrap().stdout)
            .unwrap()
    };
    let linux_command = || copied_command(&from_windows("/share?system=linux"));
    let paste = |line: &str, system: &str| {
        let mut shell = Command::new("sh");
        shell.arg("-c").arg(format!("uname() {{ echo {system}; }}; {line}"));
        let ended = shell.env("TMPDIR", home.path()).env("no_proxy", "*").output().unwrap();
        let printed = String::from_utf8_lossy(&[ended.stdout, ended.stderr].concat()).into_owned();
        assert_eq!(ended.status.success(), printed.contains("ran matrixai"), "{printed}");
        printed
    };

    let first = linux_command();
    for (system, expected) in [
        ("Linux x86_64", "ran matrixai-x86_64-linux first share"),
        ("Linux aarch64", "ran matrixai-aarch64-linux first share"),
        ("Linux riscv64", "no program for Linux riscv64"),
    ] {
        let printed = paste(&first, system);
        assert!(printed.contains(expected), "{printed}");
    }
    let sums = fs::read_to_string(bundle.join("SHA256SUMS")).unwrap();
    let windows = copied_command(&from_windows("/share"));
    let check = format!("findstr {} ", &sums.lines().last().unwrap()[..64]);
    assert!(windows.contains(&check), "{windows}");
    let download = format!("/download/{}", PROGRAMS[2]);
    assert!(from_windows(&download).ends_with("windows.exe first $1\n200"));
    for absent in ["/download/matrixai-aarch64-macos", "/download/VERSION"] {
        assert!(from_windows(absent).ends_with("404"), "{absent}");
    }

    write_bundle(&bundle, &PROGRAMS, "second");
    assert!(paste(&first, "Linux aarch64").contains("matrixai: FAILED"));
    assert!(paste(&linux_command(), "Linux aarch64").contains("aarch64-linux second share"));

    fs::write(bundle.join(PROGRAMS[2]), "damaged").unwrap();
    let (page, refusal) = (from_windows("/share"), from_windows(&download));
    assert!(page.contains("no program for Windows") && page.contains("does not match"), "{page}");
    assert!(refusal.contains("does not match") && refusal.ends_with("404"), "{refusal}");
    assert!(paste(&copied_command(&page), "Linux x86_64").contains("x86_64-linux second share"));

    fs::write(bundle.join("VERSION"), "<b>0.0.0").unwrap();
    let page = from_windows("/share");
    assert!(page.contains("&lt;b&gt;0.0.0") && !page.contains("<b>0.0.0"), "{page}");
    assert!(copied_command(&page).contains("/download/matrixai;"), "{page}");
}
