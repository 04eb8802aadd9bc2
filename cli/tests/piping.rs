//! `run` carries standard input, links and empty folders between the user and a task.
#![allow(clippy::unwrap_used)]

use crate::harness::{
    Cluster, PROGRAM, Process,
    person::{Person, files_with},
};
use matrixai_protocol::sha256;
use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    os::unix::fs::{PermissionsExt as _, symlink},
    path::Path,
    process::{Command, Stdio},
};

/// Runs a shell script in which `matrixai` is the program under test. Returns its standard output
/// and error.
fn shell(me: &Person, script: &str) -> (String, String) {
    let script = format!("matrixai() {{ '{PROGRAM}' \"$@\"; }}\n{script}");
    let output = me.command("sh").args(["-c", &script]).output().unwrap();
    let [stdout, stderr] =
        [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    assert!(output.status.success(), "{script}: {stderr}");
    (stdout, stderr)
}

#[test]
fn input_links_and_empty_folders_travel() {
    let mut cluster = Cluster::start_replicated();
    let mut me = Person::new(&cluster, "me");
    // The client knows one follower, and the worker has its session with the other.
    let (leader, addresses) = (cluster.leader(), cluster.addresses());
    me.env.push(("MATRIXAI_CLUSTER", addresses[(leader + 1) % 3].clone()));
    let (join, key) = (&addresses[(leader + 2) % 3], me.key.display().to_string());
    let worker =
        ["worker", "--join", join, "--data", "data", "--owner", &key, "--programs", "owner"];
    cluster.workers.push(Process::start(&cluster.home.path().join("worker"), &worker));

    pipes_reach_a_single_task(&me);
    large_input_arrives_whole_in_every_attempt(&me);
    an_interrupted_input_is_no_success(&cluster, &me);
    links_and_empty_directories_round_trip(&me);
    a_dialogue_outlives_the_leader(&mut cluster, &me, leader);
}

fn pipes_reach_a_single_task(me: &Person) {
    let sorted = shell(
        me,
        "printf 'b\\na\\n' | matrixai run -- sh -c 'sort /dev/stdin | tee /dev/stderr > \
         /dev/stdout'",
    );
    assert!(sorted.0 == "a\nb\n" && sorted.1.ends_with("a\nb\n"), "{sorted:?}");
    assert_eq!(shell(me, "yes | matrixai run --public -- head -1").0, "y\n");
    let (stdout, stderr) = shell(me, "echo mine | { matrixai run --no-stdin -- cat; cat; }");
    assert!(stdout == "mine\n" && !stderr.contains("standard input"), "{stdout} {stderr}");
    for (command, notes) in [
        ("echo x | matrixai run --tasks 2 -- cat", 1),
        ("echo x | matrixai run --detach -- cat", 1),
        ("echo x | matrixai job run -- cat", 1),
        ("echo x | matrixai job run --each-line - -- cat", 0),
        ("matrixai job run -- cat < /dev/null", 0),
    ] {
        let (_, stderr) = shell(me, command);
        assert_eq!(
            stderr.matches("the standard input is not read").count(),
            notes,
            "{command}: {stderr}"
        );
    }
}

fn large_input_arrives_whole_in_every_attempt(me: &Person) {
    let input: Vec<u8> =
        (0..6u32 << 20).map(|at| (at.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    fs::write(me.directory.join("large"), &input).unwrap();
    let script = "cat large | matrixai run --retries 1 -- sh -c 'test $MATRIXAI_ATTEMPT = 2 && \
                  exec sha256sum; head -c 700000 > /dev/null; false'";
    assert_eq!(shell(me, script).0, format!("{}  -\n", hex::encode(sha256(&[&input]))));

    // A later job finds a small input in the bundle, and is refused if the input was only streamed.
    let fails = "matrixai run --name fails -- sh -c 'head -c 5; false' > /dev/null";
    let script = format!(
        "echo small > small; {fails} < small; matrixai job retry fails --wait > /dev/null; \
         matrixai logs fails"
    );
    assert_eq!(shell(me, &script).0, "small");
    let (_, stderr) = shell(me, &format!("{fails} < large; ! matrixai job retry fails"));
    assert!(stderr.contains("pipe it into `matrixai run` again"), "{stderr}");
}

fn an_interrupted_input_is_no_success(cluster: &Cluster, me: &Person) {
    let mut command = me.command(PROGRAM);
    command.args(["run", "--name", "interrupted", "--retries", "1", "--", "cat"]);
    let mut run =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut input = run.stdin.take().unwrap();
    writeln!(input, "half").unwrap();
    assert_eq!(
        BufReader::new(run.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap(),
        "half"
    );
    assert!(Command::new("kill").args(["-INT", &run.id().to_string()]).status().unwrap().success());
    assert_eq!(run.wait().unwrap().code(), Some(130));
    cluster.until("the task has ended", |_| me.json("job tasks interrupted", "")[0].is_object());
    let task = me.json("job tasks interrupted", "")[0].clone();
    assert_eq!((&task["end"], &task["stdout"]), (&"incomplete".into(), &"half\n".into()), "{task}");
}

fn links_and_empty_directories_round_trip(me: &Person) {
    me.write("data/base", "read through a link\n");
    fs::create_dir(me.directory.join("data/empty")).unwrap();
    symlink("base", me.directory.join("data/link")).unwrap();
    symlink("..", me.directory.join("data/up")).unwrap();
    let script = "test -d data/empty && test -L data/link && cat data/link && mkdir -p out/empty \
                  && cd out && echo true > tool && chmod +x tool && ln -s $PWD/tool latest && ln \
                  -s /etc outside";
    let ran = me.run("run --name maker --input data --keep out -- sh -c", script);
    assert_eq!((ran.status, ran.stdout.as_str()), (0, "read through a link\n"), "{ran:?}");
    assert!(ran.stderr.contains("not sent: data/up (a link that leads out"), "{ran:?}");

    let fetched = me.run("fetch maker -o got", "");
    assert!(
        fetched.status == 0 && fetched.stderr.contains("out/outside (it is a link that leads out"),
        "{fetched:?}"
    );
    let out = me.directory.join("got/out");
    assert_eq!(fs::read_link(out.join("latest")).unwrap(), Path::new("tool"));
    assert!(out.join("empty").is_dir() && !out.join("outside").is_symlink());
    assert_ne!(fs::metadata(out.join("tool")).unwrap().permissions().mode() & 0o100, 0);
    assert_eq!(
        me.stdout_of("run --files-of maker -- sh -c", "test -d out/empty && cat out/latest"),
        "true\n"
    );
}

/// The pipe stays open throughout, and is silent when the task starts and when it ends.
fn a_dialogue_outlives_the_leader(cluster: &mut Cluster, me: &Person, leader: usize) {
    let mut command: Command = me.command(PROGRAM);
    command.args(["run", "--", "sh", "-c", "echo ready; read a; echo ${#a}; read b; echo ${#b}"]);
    let mut run = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut input = run.stdin.take().unwrap();
    let mut lines = BufReader::new(run.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(lines.next().as_deref(), Some("ready"));
    writeln!(input, "unmentionable").unwrap();
    assert_eq!(lines.next().as_deref(), Some("13"));
    cluster.coordinators[leader].kill();
    writeln!(input, "again").unwrap();
    assert_eq!((lines.next().as_deref(), lines.next()), (Some("5"), None));
    assert!(run.wait().unwrap().success());
    assert_eq!(
        files_with(cluster.home.path(), "unmentionable"),
        [""; 0],
        "streamed input is stored nowhere"
    );
}
