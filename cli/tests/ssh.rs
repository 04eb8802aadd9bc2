//! Tests of `ssh` and `port`, with real containers and the real OpenSSH programs.
#![allow(clippy::unwrap_used)]

mod first_link;

use crate::harness::{Cluster, PROGRAM, Process, images, needs, person::Person};
use serde_json::json;
use std::{
    fs,
    io::{BufRead as _, BufReader, Lines, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    os::unix::fs::{PermissionsExt as _, symlink},
    os::unix::net::UnixListener,
    process::{Child, ChildStdout, Command, Stdio},
};
use tar::EntryType;

const OWN: &str = "programs = 'owner'\n";
/// A task that serves the image's `/srv` on its own loopback interface.
const SERVES: &str =
    "busybox httpd -p 127.0.0.1:8888 -h /srv && echo $$ > /dev/shm/ready; sleep 600";
/// A script that prints the rights of the process with the PID in `$p`.
const RIGHTS: &str = "busybox grep -E '^(Uid|Gid|Cap|Seccomp|NoNewPrivs)' /proc/$p/status; cat \
                      /proc/$p/cgroup; for n in user mnt net pid; do busybox readlink \
                      /proc/$p/ns/$n; done";

/// A running `matrixai` command whose standard input and output the test holds.
struct Interactive {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Interactive {
    fn start(user: &Person, args: &[&str]) -> Self {
        let mut command = user.command(PROGRAM);
        let mut child =
            command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        Self { lines: BufReader::new(child.stdout.take().unwrap()).lines(), child }
    }

    fn line(&mut self) -> String {
        self.lines.next().unwrap().unwrap()
    }

    fn ask(&mut self, line: &str) -> String {
        writeln!(self.child.stdin.as_ref().unwrap(), "{line}").unwrap();
        self.line()
    }

    fn signal(&self, name: &str) {
        let sent = Command::new("kill").args([name, &self.child.id().to_string()]).status();
        assert!(sent.unwrap().success());
    }

    /// Waits for the command to exit by itself. Its standard input stays open meanwhile.
    fn status(&mut self) -> Option<i32> {
        let _input = self.child.stdin.take();
        self.child.wait().unwrap().code()
    }
}

impl Drop for Interactive {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().unwrap();
    }
}

/// Starts the job `box` in a container, and returns its id once its web server is listening.
fn start_box(cluster: &Cluster, me: &Person) -> String {
    let config = json!({ "Env": ["PATH=/bin", "WHO=image"], "WorkingDir": "/srv", "User": "1234" });
    images::save(&me.directory.join("box.tar"), &config);
    let job = me.stdout_of("run -d --name box --image box.tar --no-folder -- sh -c", SERVES);
    cluster.until("the server listens", |_| {
        let tested = me.run("ssh box --", "test -s /dev/shm/ready");
        assert!(tested.status <= 1 && !tested.stderr.contains("matrixai:"), "{tested:?}");
        tested.status == 0
    });
    job.trim().to_owned()
}

fn get(address: &str) -> String {
    let (mut stream, mut response) = (TcpStream::connect(address).unwrap(), String::new());
    // A refused connection may be reset at any moment.
    stream.write_all(b"GET /greeting HTTP/1.0\r\n\r\n").ok();
    stream.read_to_string(&mut response).ok();
    response
}

/// Returns bytes that exceed every window between a client and a task.
fn large_data() -> Vec<u8> {
    (0..=250).collect::<Vec<u8>>().repeat(40_000)
}

#[test]
fn commands_and_ports_reach_a_container_with_exactly_its_rights() {
    if needs::lacks_containers(&[]) {
        return;
    }
    let mut cluster = Cluster::start();
    let (me, other) = (Person::new(&cluster, "me"), Person::new(&cluster, "other"));
    me.add_worker(&mut cluster, OWN);
    let job = start_box(&cluster, &me);

    let ended = me.run("ssh box --", "echo $WHO $(id -u) $(pwd) $MATRIXAI_JOB; echo e >&2; exit 7");
    let expected = format!("image 1234 /srv {job}\n");
    assert_eq!((ended.status, ended.stdout, ended.stderr), (7, expected, "e\n".to_owned()));
    assert_eq!(me.run("ssh box --", "kill -9 $$").status, 137);
    let rights = |pid: &str| me.stdout_of("ssh box --", &format!("p={pid}; {RIGHTS}"));
    assert_eq!(rights("$$"), rights("$(cat /dev/shm/ready)"));
    let terminal = me.stdout_of("ssh -t box --", "busybox stty size; echo hello > /dev/tty");
    assert_eq!(terminal, "24 80\r\nhello\r\n");

    fs::write(me.directory.join("large"), large_data()).unwrap();
    let input = fs::File::open(me.directory.join("large")).unwrap();
    let echoed = me.command(PROGRAM).args(["ssh", "box", "--", "cat"]).stdin(input).output();
    assert!(echoed.unwrap().stdout == large_data());

    // The same port number on the host must not be reachable through the task.
    let on_host = TcpListener::bind("127.0.0.1:0").unwrap();
    on_host.set_nonblocking(true).unwrap();
    let host_port = format!("0:{}", on_host.local_addr().unwrap().port());
    let mut ports = Interactive::start(&me, &["port", "box", "0:8888", &host_port]);
    let [served, closed] = [(); 2].map(|()| ports.line().split(' ').next().unwrap().to_owned());
    assert!(get(&served).ends_with("\r\n\r\nfrom the image\n"));
    assert!(get(&closed).is_empty() && on_host.accept().is_err());

    me.stdout_of(&format!("job share {job}"), &other.account);
    for line in [format!("ssh {job} -- true"), format!("port {job} 0:8888")] {
        let refused = other.run(&line, "");
        assert!(refused.status == 1 && refused.stderr.contains("only the owner"), "{refused:?}");
    }
    assert!(me.run("ssh box --task 1 -- true", "").stderr.contains("has no task 1"));

    let mut shell = Interactive::start(&me, &["ssh", "box"]);
    assert_eq!(shell.ask("echo $((6 * 7))"), "42");
    me.stdout_of("stop box", "");
    assert_ne!(shell.status(), Some(0));
    assert_eq!(ports.status(), Some(3));
    assert!(me.run(&format!("ssh {job} -- true"), "").stderr.contains("no running task"));
}

#[test]
fn openssh_copies_files_and_checks_the_host_key_over_tls() {
    if needs::lacks_containers(&["ssh", "scp", "sftp"]) {
        return;
    }
    let mut cluster = Cluster::builder().tls().start();
    let mut me = Person::new(&cluster, "me");
    let authority = cluster.home.path().join("certs/ca.pem").display().to_string();
    let (join, key) = (cluster.addresses().join(","), me.key.display().to_string());
    let worker = ["worker", "--data", "data", "--programs", "owner", "--join", &join];
    let worker = [&worker[..], &["--owner", &key, "--tls-ca", &authority]].concat();
    cluster.workers.push(Process::start(&cluster.home.path().join("worker"), &worker));
    me.env.push(("MATRIXAI_TLS_CA", authority));
    start_box(&cluster, &me);
    let config = me.stdout_of("ssh --config box", "");
    me.write("config", &config);
    // The block must work without the variables that produced it.
    let openssh = |program: &str, args: &[&str]| {
        let mut command = Command::new(program);
        command.args(["-F", "config"]).args(args).current_dir(&me.directory).stdin(Stdio::null());
        let output = command.output().unwrap();
        let text = [output.stdout, output.stderr].concat();
        (output.status.code(), String::from_utf8_lossy(&text).into_owned())
    };
    assert_eq!(
        openssh("ssh", &["box", "cat greeting; exit 3"]),
        (Some(3), "from the image\n".into())
    );

    me.write("project/code/run.sh", "echo ran");
    let path = |name: &str| me.directory.join(name);
    fs::set_permissions(path("project/code/run.sh"), fs::Permissions::from_mode(0o750)).unwrap();
    fs::write(path("project/large"), large_data()).unwrap();
    symlink("large", path("project/link")).unwrap();
    assert_eq!(openssh("scp", &["-rp", "project", "box:copy"]), (Some(0), String::new()));
    me.write("batch", "rename copy/large copy/moved\nrm copy/link\nln -s moved copy/link\n");
    assert_eq!(openssh("sftp", &["-b", "batch", "box"]).0, Some(0));
    assert_eq!(openssh("ssh", &["box", "busybox readlink copy/link"]).1, "moved\n");
    assert_eq!(openssh("scp", &["-rp", "box:copy", "back"]), (Some(0), String::new()));
    assert!(fs::read(path("back/moved")).unwrap() == large_data());
    assert_eq!(fs::metadata(path("back/code/run.sh")).unwrap().permissions().mode() & 0o777, 0o750);
    assert!(openssh("scp", &["box:missing", "."]).1.contains("No such file"));

    let other_job = me.json("job run --held -- true", "")["job"].as_str().unwrap().to_owned();
    let key_of = |job: &str| me.json("ssh --config", job)["host_key"].as_str().unwrap().to_owned();
    me.write("config", &config.replace(&key_of("box"), &key_of(&other_job)));
    assert!(openssh("ssh", &["box", "true"]).1.contains("Host key verification failed"));
}

/// Runs a script on the user's computer, and returns its exit status and all of its output.
fn script(user: &Person, script: &str) -> (Option<i32>, String) {
    let output = user.command("sh").args(["-c", script]).output().unwrap();
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
fn a_workspace_has_one_home_directory_with_the_images_files() {
    if needs::lacks_containers(&["ssh", "scp"]) {
        return;
    }
    let mut cluster = Cluster::start();
    let me = Person::new(&cluster, "me");
    me.add_worker(&mut cluster, OWN);
    let layer = [
        ("etc", EntryType::Directory, &b""[..]),
        ("etc/passwd", EntryType::Regular, b"root:x:0:0::/root:/bin/sh\n"),
        ("root", EntryType::Directory, b""),
        ("root/.bashrc", EntryType::Regular, b"activate\n"),
    ];
    images::save_with(&me.directory.join("box.tar"), &json!({ "Env": ["PATH=/bin"] }), &[&layer]);
    me.stdout_of("rent -d --name box --image box.tar --budget 0 --keep project", "");
    me.write("config", &me.stdout_of("ssh --config box", ""));
    me.write("one", "copied\n");
    let copy = "scp -F config one 'box:~/project/' && scp -F config one 'box:~root/two'";
    assert_eq!(script(&me, copy), (Some(0), String::new()));
    let inspect =
        "echo $USER ~ ~root $(pwd) $MATRIXAI_CHECKPOINT; cat ~/project/one ~/two ~/.bashrc";
    assert_eq!(
        me.stdout_of("ssh box --", inspect),
        "root /work /work /work /work/project\ncopied\ncopied\nactivate\n"
    );
}

#[test]
fn an_earlier_section_of_the_users_config_forwards_neither_agent_nor_display() {
    if needs::program("ssh").is_none() {
        return;
    }
    let mut cluster = Cluster::start();
    let mut me = Person::new(&cluster, "me");
    me.add_worker(&mut cluster, OWN);
    me.stdout_of("run -d --name box -- sleep 600", "");
    // OpenSSH offers an agent if it can connect to its socket. This one closes each connection.
    let agent = me.directory.join("agent");
    let listener = UnixListener::bind(&agent).unwrap();
    std::thread::spawn(move || listener.incoming().for_each(drop));
    me.env.push(("SSH_AUTH_SOCK", agent.display().to_string()));
    me.env.push(("HOME", me.directory.display().to_string()));
    me.env.push(("DISPLAY", ":987".to_owned()));
    let connect = || script(&me, "ssh -vv -F .ssh/config box 'exit 7'");
    let connects_safely = || {
        let (status, log) = connect();
        let forwards = log.contains("request auth-agent-req") || log.contains("request x11-req");
        assert!(status == Some(7) && !forwards, "{log}");
    };

    let unaffected = me.run("ssh --config box", "");
    let block = unaffected.stdout;
    assert_eq!(unaffected.stderr, "");
    me.write(".ssh/config", &format!("Host *\n  ForwardAgent yes\n{block}"));
    connects_safely();

    let other_agent = format!("ForwardAgent yes\n  IdentityAgent {}", agent.display());
    for (setting, symptom) in [
        (other_agent.as_str(), "access to your SSH agent"),
        ("ForwardX11 yes", "access to your X11 display"),
        ("ProxyCommand false", "Executing proxy command: exec false"),
    ] {
        me.write(".ssh/config", &format!("Host *\n  {setting}\n"));
        let printed = me.run("ssh --config box", "");
        let name = setting.split(' ').next().unwrap();
        assert!(printed.stdout == block && printed.stderr.contains(name), "{printed:?}");
        me.write(".ssh/config", &format!("Host *\n  {setting}\n{block}"));
        let (status, log) = connect();
        assert!(status == Some(255) && log.contains(symptom), "{log}");

        let installed = me.run("ssh --install-config box", "");
        assert!(installed.status == 0 && !installed.stderr.contains(name), "{installed:?}");
        connects_safely();
    }

    // The name now belongs to another job, whose block replaces the installed one.
    me.stdout_of("stop box", "");
    let job = me.stdout_of("run -d --name box -- sleep 600", "");
    me.stdout_of("ssh --install-config", job.trim());
    assert_eq!(script(&me, "ssh -F .ssh/config box 'echo $MATRIXAI_JOB'"), (Some(0), job));
}

#[test]
fn a_shell_survives_the_loss_of_its_link_and_of_the_leader_but_not_of_its_worker() {
    let mut cluster = Cluster::start_replicated();
    let me = Person::new(&cluster, "me");
    let log = me.add_worker(&mut cluster, OWN).with_file_name("log.txt");
    me.stdout_of("run -d --name plain -- sleep 600", "");
    let mut shell = Interactive::start(&me, &["ssh", "plain"]);
    assert_eq!(shell.ask("kept=before; echo $kept"), "before");

    shell.signal("-STOP");
    let leader = cluster.leader();
    cluster.coordinators[leader].kill();
    cluster.until("the link has timed out", |_| {
        fs::read_to_string(&log).unwrap().contains("a stream has lost its link")
    });
    shell.signal("-CONT");
    assert_eq!(shell.ask("echo $kept and after"), "before and after");

    cluster.workers[0].kill();
    cluster.workers[0].restart();
    assert_eq!(shell.status(), Some(3));
}

#[test]
fn run_forwards_a_port_while_its_task_runs() {
    if needs::lacks_containers(&[]) {
        return;
    }
    let mut cluster = Cluster::start();
    let me = Person::new(&cluster, "me");
    me.add_worker(&mut cluster, OWN);
    images::save(&me.directory.join("box.tar"), &json!({ "Env": ["PATH=/bin"] }));
    let script = "busybox httpd -p 127.0.0.1:8888 -h /srv; echo listening; cat";
    let mut command = me.command(PROGRAM);
    command.args("run --image box.tar --no-folder --port 0:8888 -- sh -c".split(' ')).arg(script);
    let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = piped.spawn().unwrap();
    let mut notes = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
    let mut run =
        Interactive { lines: BufReader::new(child.stdout.take().unwrap()).lines(), child };
    let note = notes.find(|note| note.contains("is forwarded")).unwrap();
    assert_eq!(run.line(), "listening");
    assert!(get(note.split(' ').next().unwrap()).ends_with("from the image\n"));
    drop(run.child.stdin.take());
    assert_eq!(run.status(), Some(0));
}
