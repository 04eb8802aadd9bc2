//! Jobs and volumes that the coordinators cannot read.
#![allow(clippy::unwrap_used)]

mod models;
mod tampering;

use crate::harness::{
    Cluster, PROGRAM, images, needs,
    person::{Person, files_with},
};
use serde_json::json;
use std::{
    fs,
    io::{BufRead, BufReader, Write},
    os::unix::fs::FileExt,
    process::{Command, Stdio},
};

const OWN: &str = "programs = 'owner'\ncores = 1\n";

/// Adds a worker of this owner, and waits until it can run encrypted jobs.
fn add_machine(owner: &Person, cluster: &mut Cluster, join: &str, settings: &str) {
    let join = if join.is_empty() { cluster.addresses().join(",") } else { join.to_owned() };
    owner.add_worker_joining(cluster, &join, settings);
    owner.wait_for_machine(cluster.workers.last().unwrap(), "encryption");
}

/// Runs a command with this standard input, and returns its exit status and both outputs.
fn pipe(user: &Person, words: &str, last: &str, input: &[u8]) -> (Option<i32>, String) {
    let mut command = user.command(PROGRAM);
    command.args(words.split(' ')).args((!last.is_empty()).then_some(last));
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let output = std::thread::scope(|scope| {
        // A command may write before it has read everything, and one that fails may never do so.
        scope.spawn(move || stdin.write_all(input).ok());
        child.wait_with_output().unwrap()
    });
    (
        output.status.code(),
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
    )
}

/// Returns the coordinators' files and memory dumps that contain a text.
fn traces(cluster: &Cluster, text: &str) -> Vec<String> {
    dump_memory(cluster).iter().flat_map(|folder| files_with(folder, text)).collect()
}

/// Copies the writable memory of each coordinator into its folder, and returns the folders.
fn dump_memory(cluster: &Cluster) -> Vec<std::path::PathBuf> {
    let mut found = Vec::new();
    for (number, coordinator) in (1..).zip(&cluster.coordinators) {
        let (folder, process) = (
            cluster.home.path().join(format!("coordinator-{number}")),
            format!("/proc/{}", coordinator.id()),
        );
        let (memory, mut dump) = (
            fs::File::open(format!("{process}/mem")).unwrap(),
            fs::File::create(folder.join("memory")).unwrap(),
        );
        let pages = fs::File::open(format!("{process}/pagemap")).unwrap();
        for line in fs::read_to_string(format!("{process}/maps"))
            .unwrap()
            .lines()
            .filter(|line| line.contains(" rw"))
        {
            let (start, end) = line.split(' ').next().unwrap().split_once('-').unwrap();
            let [first, last] =
                [start, end].map(|address| u64::from_str_radix(address, 16).unwrap() / 4_096);
            let (mut entries, mut page) = (vec![0; (last - first) as usize * 8], [0; 4_096]);
            pages.read_exact_at(&mut entries, first * 8).ok();
            // The allocator reserves gigabytes that it has never touched. The top bits mark the pages that exist.
            for (index, _) in
                (first..).zip(entries.chunks(8)).filter(|(_, entry)| entry[7] & 0xc0 != 0)
            {
                if memory.read_exact_at(&mut page, index * 4_096).is_ok() {
                    dump.write_all(&page).unwrap();
                }
            }
        }
        found.push(folder);
    }
    found
}

/// Runs jobs that have `mark` in each private part, and checks that the owner gets it back from each.
fn use_every_part(me: &mut Person, cluster: &Cluster, mark: &str, trust: &str) {
    me.env.push(("TOKEN", format!("{mark}-secret")));
    me.write(&format!("{mark}.txt"), &format!("{mark}-input\n"));
    me.write("lines", &format!("{mark}-one\n{mark}-two\n"));
    let name = &mark[..1];
    let options = format!(
        "{trust}--name {name}1 --each-line lines --input {mark}.txt --env V={mark}-env --secret TOKEN --keep {mark}.*"
    );
    let script = format!(
        "cat {mark}.txt; echo {{line}} $V {mark}-argv; echo $TOKEN > {mark}.out; yes {mark} | head -c 17000000 > {mark}.big"
    );
    let printed = me.stdout_of(&format!("run {options} -- sh -c"), &script);
    assert!(
        printed.contains(&format!("{mark}-input\n{mark}-two {mark}-env {mark}-argv\n")),
        "{printed}"
    );
    me.stdout_of(&format!("fetch {name}1 -o got"), "");
    assert_eq!(
        fs::read_to_string(me.directory.join(format!("got/1/{mark}.out"))).unwrap(),
        format!("{mark}-secret\n")
    );
    assert_eq!(
        fs::metadata(me.directory.join(format!("got/0/{mark}.big"))).unwrap().len(),
        17_000_000
    );
    assert_eq!(
        me.stdout_of(
            &format!("run {trust}--files-of {name}1 -- sh -c"),
            "cat 1/*.out; cat 0/*.big | wc -c"
        ),
        format!("{mark}-secret\n17000000\n")
    );

    // This input is too large for the bundle, and this output for the record.
    let input = format!("{mark}\n").repeat(500_000);
    let (status, printed) = pipe(me, &format!("run {trust}-- cat"), "", input.as_bytes());
    assert!(status == Some(0) && printed.starts_with(&input), "{printed:.300}");

    // The first attempt stores a checkpoint and is cancelled, and a retry resumes from it.
    let script = format!(
        "cat state/{mark} && exit; echo {mark}-saved > state/{mark}; echo {mark}-live; sleep 3600"
    );
    me.stdout_of(&format!("job run {trust}--name {name}2 --checkpoint state -- sh -c"), &script);
    cluster.until("the running task's output arrives", |_| {
        me.run(&format!("logs {name}2"), "").stdout.contains("-live")
    });
    cluster.until("the checkpoint is stored", |_| {
        me.json(&format!("job status {name}2"), "")["checkpoint"]["tasks"] == 1
    });
    me.stdout_of(&format!("job cancel {name}2"), "");
    assert_eq!(me.run(&format!("job watch {name}2"), "").status, 1);
    assert!(
        me.stdout_of(&format!("job retry --wait {name}2"), "").contains(&format!("{mark}-saved"))
    );

    if !needs::lacks_containers(&[]) {
        images::save(
            &me.directory.join("box.tar"),
            &json!({ "Env": ["PATH=/bin", format!("IMAGE={mark}-image")] }),
        );
        me.stdout_of(
            &format!("volume create {name} {}", if trust.is_empty() { "" } else { "--encrypted" }),
            "",
        );
        me.stdout_of(&format!("volume put {name} {mark}.txt"), "");
        let typed = format!("cat /data/*.txt > home/{mark}; echo $IMAGE > /data/{mark}.new");
        let rent = format!("rent --image box.tar --budget 0 --volume {name}:/data --name {name}3");
        let (status, printed) =
            pipe(me, &format!("{rent} {trust}--keep home"), "", typed.as_bytes());
        assert_eq!(status, Some(0), "{printed}");
        me.stdout_of(&format!("stop {name}3"), "");
        me.stdout_of(&format!("volume get {name} -o got"), "");
        assert_eq!(
            fs::read_to_string(me.directory.join(format!("got/{mark}.new"))).unwrap(),
            format!("{mark}-image\n")
        );
        // A workspace that continues an encrypted one is encrypted without being told.
        let (_, printed) = pipe(me, &format!("{rent} --from {name}3"), "", b"cat home/*");
        assert!(printed.contains(&format!("{mark}-input")), "{printed}");
        me.stdout_of(&format!("stop {name}3"), "");
    }
}

#[test]
fn no_coordinator_has_a_trace_of_an_encrypted_job_on_its_disk_or_in_its_memory() {
    let mut cluster = Cluster::start_replicated();
    let mut me = Person::new(&cluster, "me");
    add_machine(&me, &mut cluster, "", OWN);
    use_every_part(&mut me, &cluster, "HiddenMarker", "--trust self ");
    assert_eq!(traces(&cluster, "HiddenMarker"), [""; 0]);
    use_every_part(&mut me, &cluster, "VisibleMarker", "");
    let found = traces(&cluster, "VisibleMarker");
    assert!(
        found.iter().any(|path| path.ends_with("memory"))
            && found.iter().any(|path| path.contains("artifacts")),
        "{found:?}"
    );

    for (words, reason) in [
        ("--trust self --files-of V1", "must all have --trust"),
        ("--files-of H1", "must all have --trust"),
        ("--trust self --public", "--public"),
        ("--trust self --verify --tolerance 0.1", "--tolerance"),
        ("--trust 775d2fa41c", "full id"),
    ] {
        let refused = me.run(&format!("run {words} -- true"), "");
        assert!(refused.status == 2 && refused.stderr.contains(reason), "{refused:?}");
    }
}

#[test]
fn the_key_reaches_later_machines_readers_and_a_rotated_key() {
    let mut cluster = Cluster::start();
    let (me, reader) = (Person::new(&cluster, "me"), Person::new(&cluster, "reader"));
    assert!(
        me.run("run --trust self -- true", "")
            .stderr
            .contains("no machine that can run encrypted jobs")
    );
    add_machine(&me, &mut cluster, "", OWN);
    cluster.workers[0].kill();
    let job = me.json("job run --trust self --held --open --tasks 1 -- echo private", "")["job"]
        .as_str()
        .unwrap()
        .to_owned();
    assert_eq!(me.json("job status", &job)["name"], "job", "the name is public");
    add_machine(&me, &mut cluster, "", OWN);
    assert_eq!(me.json("job grant", &job)["machines"], 1);
    assert_eq!(me.json("job grant", &job)["machines"], 0);
    me.stdout_of("machine confirm", &cluster.workers[1].text("machine"));
    me.stdout_of(&format!("job append {job} --tasks 1 --last"), "");
    me.stdout_of("job release", &job);
    me.stdout_of("job watch", &job);

    assert_eq!(reader.run("logs", &job).status, 1);
    me.stdout_of(&format!("job share {job} {}", reader.account), "");
    assert_eq!(reader.stdout_of("logs", &job).matches("private").count(), 2);
    me.stdout_of(&format!("job share --end {job} {}", reader.account), "");
    assert_eq!(reader.run("logs", &job).status, 1);

    me.stdout_of("account rotate second.key", "");
    me.stdout_of("--key second.key account rotate third.key", "");
    assert!(me.stdout_of("--key third.key logs", &job).contains("private"));
    assert_eq!(me.stdout_of("--key third.key run --trust self -- echo again", ""), "again\n");
}

#[test]
fn a_recurring_job_asks_for_the_key_of_a_later_machine_and_passes_it_to_its_runs() {
    let mut cluster = Cluster::start();
    let me = Person::new(&cluster, "me");
    add_machine(&me, &mut cluster, "", OWN);
    me.write("job.toml", "name = 'r'\ncommand = ['true']\ntrust = ['self']\nevery = '* * * * *'\n[resources]\nlate = 1\n");
    let recurring = me.json("job submit job.toml", "")["job"].as_str().unwrap().to_owned();
    let runs = |state: &str| {
        let jobs = me.json("job list", "");
        Vec::from_iter(
            jobs.as_array()
                .unwrap()
                .iter()
                .filter(|job| job["state"] == state)
                .map(|job| job["job"].as_str().unwrap().to_owned()),
        )
    };
    cluster.until("the first run waits", |_| !runs("waiting").is_empty());
    add_machine(&me, &mut cluster, "", &format!("{OWN}resources = 'late=1'\n"));
    let status = me.stdout_of("job status", &runs("waiting")[0]);
    assert!(status.contains("`job grant`"), "{status}");
    assert_eq!(me.json("job grant", &recurring)["machines"], 1);
    cluster.until("that run and the next one have completed", |_| runs("completed").len() >= 2);
}

#[test]
fn only_trusted_owners_run_and_verify_an_encrypted_job() {
    let mut cluster = Cluster::start();
    let [buyer, first, second, stranger] =
        ["buyer", "first", "second", "stranger"].map(|name| Person::new(&cluster, name));
    let sellers = [(&first, "0.5"), (&second, "0.5"), (&stranger, "0.01")];
    sellers.iter().for_each(|(seller, _)| {
        add_machine(seller, &mut cluster, "", "programs = 'renters'\ncores = 1\n")
    });
    cluster.measure_workers();
    for ((seller, price), worker) in sellers.iter().zip(&cluster.workers) {
        seller.stdout_of(&format!("offer make --price {price}"), &worker.text("machine"));
    }
    buyer.stdout_of("faucet 10", "");
    let run = "run --verify 1 --tasks 4 --budget 1 --keep out --trust";
    let refused = buyer.run(&format!("{run} {} -- true", first.account), "");
    assert!(
        refused.status == 1 && refused.stderr.contains("no independent verifier"),
        "{refused:?}"
    );

    let job = buyer.json(
        &format!("{run} {},{} -- sh -c", first.account, second.account),
        "yes HiddenMarker{index} | head -c 300000 > out; echo $$ >&2",
    );
    let checks = &job["verification"];
    assert!(checks["equal"] == 4 && checks["unchecked"] == 0, "{job}");
    assert!(!job.to_string().contains(&cluster.workers[2].text("machine")), "{job}");
    buyer.stdout_of("fetch -o got", job["job"].as_str().unwrap());
    assert_eq!(files_with(&buyer.directory.join("got"), "HiddenMarker3").len(), 1);
    if let Some(clang) = needs::program("clang") {
        crate::verified::compile(
            clang,
            &buyer,
            "#include <stdio.h>\nint main(void) { return puts(\"HiddenMarker in a module\") < 0; }",
        );
        let job = buyer.json(
            &format!(
                "run --wasm p.wasm --tasks 2 --budget 1 --trust {},{}",
                first.account, second.account
            ),
            "",
        );
        assert!(
            job["verification"]["equal"].as_u64() > Some(0)
                && job.to_string().contains("in a module"),
            "{job}"
        );
    }
    assert_eq!(traces(&cluster, "HiddenMarker"), [""; 0]);
    cluster.assert_conserved();
}

#[test]
fn the_machines_of_an_encrypted_gang_connect_and_the_pages_of_open_decrypt() {
    if needs::lacks_container_network() {
        return;
    }
    let mut cluster = Cluster::start();
    let me = Person::new(&cluster, "me");
    (0..2).for_each(|_| add_machine(&me, &mut cluster, "", OWN));
    images::save(&me.directory.join("box.tar"), &json!({ "Env": ["PATH=/bin"] }));
    let job = me.json("run --trust self --gang --tasks 2 --per-machine 1 --image box.tar --no-folder --keep out -- sh -c", "echo Hidden$((6*7)); yes Kept | head -c 300000 > out # Command42");
    let path = format!("/jobs/{}", job["job"].as_str().unwrap());
    let get = |url: String| {
        let output = Command::new("curl")
            .args(["--silent", "--noproxy", "*", "--location", "--cookie", "", &url])
            .output()
            .unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    let page = get(format!("http://{}{path}", cluster.coordinators[0].text("web")));
    assert!(page.contains("This job is encrypted") && !page.contains("Hidden42"), "{page}");

    let mut open = me
        .command(PROGRAM)
        .args(["--output", "json", "open", "--no-browser"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let ready = BufReader::new(open.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    let address = serde_json::from_str::<serde_json::Value>(&ready).unwrap()["address"]
        .as_str()
        .unwrap()
        .to_owned();
    let (origin, token) = address.split_once("/account?").unwrap();
    let [page, file] = ["", "/tasks/1/0"].map(|rest| get(format!("{origin}{path}{rest}?{token}")));
    open.kill().and_then(|()| open.wait()).unwrap();
    assert!(page.contains("Hidden42") && page.contains("Command42"), "{page}");
    assert!(file == "Kept\n".repeat(60_000), "{file:.300}");
}
