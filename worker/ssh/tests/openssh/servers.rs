//! Sets up the two servers. Each connection starts one as OpenSSH's `ProxyCommand`, in a mount
//! namespace whose `/etc/passwd` puts the home directory inside the test's directory.

use matrixai_ssh::{HostKey, ProcessSettings, serve, serve_sftp};
use std::{
    env,
    ffi::OsString,
    fs::File,
    io::{self, Read as _, Write as _},
    net::TcpListener,
    os::fd::AsFd as _,
    path::Path,
    process::{self, Command, Stdio},
    thread,
};
use tempfile::TempDir;
use tokio::net::unix::pipe;

/// The variable that makes this program a server instead of a test.
const ROLE: &str = "MATRIXAI_TEST_SERVER";
const HOST_KEY_SEED: [u8; 32] = [7; 32];
const PROGRAMS: [&str; 7] = ["sshd", "ssh", "scp", "sftp", "rsync", "script", "unshare"];
const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";
/// The time after which a case counts as hung.
const CASE_TIMEOUT: &str = "120s";

#[derive(Debug, Clone, Copy)]
pub(crate) enum Server {
    OpenSsh,
    Own,
}

#[derive(Debug)]
pub(crate) struct Testbed {
    root: TempDir,
    /// The port of a service on loopback, which returns its input in upper case.
    service_port: u16,
}

impl Testbed {
    /// Returns `None`, and reports the test as skipped, if sshd cannot run here.
    pub(crate) fn new() -> Option<Self> {
        if let Ok(role) = env::var(ROLE) {
            run_server(&role);
        }
        if let Some(reason) = obstacle() {
            // The test harness would hide the output of `eprintln!`.
            io::stderr().write_all(format!("SKIPPED: {reason}\n").as_bytes()).unwrap();
            return None;
        }
        let testbed = Self { root: tempfile::tempdir().unwrap(), service_port: start_service() };
        let mut setup = testbed.shell(Server::Own, include_str!("setup.sh"));
        setup.env("OWN_KEY", HostKey::from_seed(&HOST_KEY_SEED).to_openssh());
        assert!(setup.env("OWN_SERVER", server_script("ssh")).status().unwrap().success());
        Some(testbed)
    }

    /// Restores the initial files, and returns a command that runs `script` on the client's side.
    pub(crate) fn client(&self, server: Server, script: &str) -> Command {
        assert!(self.shell(server, include_str!("files.sh")).status().unwrap().success());
        self.shell(server, &format!("cd local; source ../functions; {script}"))
    }

    /// Runs a case, and returns its status, its output and the resulting files as text.
    pub(crate) fn run(&self, server: Server, script: &str) -> String {
        let ended = self.client(server, script).output().unwrap();
        let text = |bytes: &[u8]| bytes.escape_ascii().to_string().replace("\\n", "\n");
        let (status, output, errors) =
            (ended.status.code().unwrap(), text(&ended.stdout), text(&ended.stderr));
        format!("status {status}\noutput:\n{output}\nerrors:\n{errors}\nfiles:\n{}", self.files())
    }

    /// Lists all files with their attributes and checksums. Only times that a case has preserved or
    /// set are included.
    pub(crate) fn files(&self) -> String {
        let script = r"{ find local home other -printf '%p %M %n %U:%G %l' \
            \( -newermt 2021-01-01 -printf '\n' -o -printf ' %T@\n' \)
            find local home other -type f -exec cksum {} +; } | sort";
        let listed = self.shell(Server::Own, script).output().unwrap().stdout;
        listed.escape_ascii().to_string().replace("\\n", "\n")
    }

    fn shell(&self, server: Server, script: &str) -> Command {
        let (root, mut command) = (self.root.path(), Command::new("/usr/bin/timeout"));
        command.args([CASE_TIMEOUT, "bash", "-c", script]).current_dir(root).stdin(Stdio::null());
        command.env_clear().env("PATH", format!("{}/bin:{PATH}", root.display()));
        command.env("ROOT", root).env("SERVER", format!("{server:?}"));
        command.env("SERVICE", self.service_port.to_string());
        command
    }
}

fn obstacle() -> Option<String> {
    let is_installed = |name: &&str| env::split_paths(PATH).any(|dir| dir.join(name).exists());
    if let Some(missing) = PROGRAMS.into_iter().find(|name| !is_installed(name)) {
        return Some(format!("{missing} is not installed"));
    }
    let tried = Command::new("unshare").args(["--mount", "true"]).output().unwrap();
    (!tried.status.success()).then(|| "sshd needs root and a mount namespace".to_owned())
}

fn start_service() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut input = Vec::new();
            stream.read_to_end(&mut input).ok();
            stream.write_all(&input.to_ascii_uppercase()).ok();
        }
    });
    port
}

/// Returns a script that starts this program as a server. The test harness prints to the standard
/// output, so the server gets that stream as descriptor 3.
fn server_script(role: &str) -> String {
    let program = env::current_exe().unwrap();
    format!("{ROLE}={role} exec '{}' --exact commands 3>&1 >/dev/null", program.display())
}

fn run_server(role: &str) -> ! {
    let output = Path::new("/proc/self/fd/3");
    if role == "sftp" {
        serve_sftp(io::stdin().lock(), File::options().write(true).open(output).unwrap()).unwrap();
        process::exit(0);
    }
    let home = env::current_dir().unwrap();
    let settings = ProcessSettings {
        environment: vec![("PATH".into(), PATH.into()), ("HOME".into(), home.into())],
        sftp_command: ["/bin/sh", "-c", &server_script("sftp")].map(OsString::from).into(),
        exec_command: Vec::new(),
        job_command: None,
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let input = io::stdin().as_fd().try_clone_to_owned().unwrap();
        let input = pipe::Receiver::from_owned_fd(input).unwrap();
        let output = pipe::OpenOptions::new().open_sender(output).unwrap();
        // A client may leave without disconnecting, which is reported as an error.
        serve(tokio::io::join(input, output), HostKey::from_seed(&HOST_KEY_SEED), settings)
            .await
            .ok();
    });
    process::exit(0);
}
