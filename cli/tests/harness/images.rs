//! Container fixtures: images built from a static busybox, a registry on loopback, and a Podman
//! service.

use super::DEADLINE;
use matrixai_protocol::sha256;
use serde_json::{Value, json};
use std::{
    fs,
    io::{BufRead as _, BufReader},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::mpsc::channel,
};
use tar::{Builder, EntryType, Header};

const MISSING: &str = "tests of containers need the packages that .ci/install.sh names";
const APPLETS: &str = "sh cat echo id ls env pwd test mkdir rm touch sleep dd nc mount unshare \
                       hostname df chown head tail wc tr sha256sum";

/// Writes an image archive in the format of `docker save`. The second layer removes `/old` and adds
/// `/srv/greeting`. `config` holds settings such as `Entrypoint` and `User`.
pub fn save(file: &Path, config: &Value) {
    save_with(file, config, &[]);
}

/// The entries of an image layer, each with its path, type and contents. The contents of a link are
/// its target.
pub type Layer<'a> = &'a [(&'a str, EntryType, &'a [u8])];

/// Writes the same container image as [`save`] with additional layers on top.
pub fn save_with(file: &Path, config: &Value, more: &[Layer<'_>]) {
    let busybox = fs::read("/bin/busybox").expect(MISSING);
    let links: Vec<String> = APPLETS.split(' ').map(|name| format!("bin/{name}")).collect();
    let mut lower: Vec<(&str, EntryType, &[u8])> = vec![
        ("bin", EntryType::Directory, b""),
        ("bin/busybox", EntryType::Regular, &busybox),
        ("old", EntryType::Regular, b"old"),
    ];
    lower.extend(links.iter().map(|link| (link.as_str(), EntryType::Symlink, &b"busybox"[..])));
    let upper = [
        (".wh.old", EntryType::Regular, &b""[..]),
        ("srv", EntryType::Directory, b""),
        ("srv/greeting", EntryType::Regular, b"from the image\n"),
    ];
    let layers: Vec<Vec<u8>> =
        [&lower[..], &upper].iter().chain(more).map(|layer| archive(layer)).collect();
    let diff_ids: Vec<String> =
        layers.iter().map(|layer| format!("sha256:{}", hex::encode(sha256(&[layer])))).collect();
    let names: Vec<String> = (1..=layers.len()).map(|number| format!("{number}.tar")).collect();
    let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let config = json!({ "architecture": architecture, "os": "linux", "config": config, "rootfs": { "type": "layers", "diff_ids": diff_ids } }).to_string();
    let name = format!("{}.json", hex::encode(sha256(&[config.as_bytes()])));
    let manifest = json!([{ "Config": name, "RepoTags": ["box:1"], "Layers": names }]).to_string();
    let mut files = vec![(name.as_str(), EntryType::Regular, config.as_bytes())];
    files.extend(
        names
            .iter()
            .zip(&layers)
            .map(|(name, layer)| (name.as_str(), EntryType::Regular, &layer[..])),
    );
    files.push(("manifest.json", EntryType::Regular, manifest.as_bytes()));
    fs::write(file, archive(&files)).unwrap();
}

fn archive(entries: Layer<'_>) -> Vec<u8> {
    let mut builder = Builder::new(Vec::new());
    for (path, kind, bytes) in entries {
        let mut header = Header::new_gnu();
        header.set_entry_type(*kind);
        header.set_mode(0o755);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        let is_link = kind.is_symlink() || kind.is_hard_link();
        header.set_size(if is_link { 0 } else { bytes.len() as u64 });
        if is_link {
            builder.append_link(&mut header, path, str::from_utf8(bytes).unwrap()).unwrap();
        } else {
            builder.append_data(&mut header, path, *bytes).unwrap();
        }
    }
    builder.into_inner().unwrap()
}

/// A running instance of Debian's `docker-registry`, which is killed on drop.
pub struct Registry {
    process: Child,
    pub address: String,
}

impl Registry {
    pub fn start(directory: &Path) -> Self {
        let settings = json!({ "version": "0.1", "storage": { "filesystem": { "rootdirectory": directory.join("registry") } }, "http": { "addr": "127.0.0.1:0" } });
        fs::write(directory.join("registry.yml"), settings.to_string()).unwrap();
        let mut command = Command::new("docker-registry");
        command
            .args(["serve", "registry.yml"])
            .current_dir(directory)
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        let mut registry =
            Self { process: command.spawn().expect(MISSING), address: String::new() };
        registry.address = wait_for_log_line(&mut registry.process, "listening on ")
            .split('"')
            .next()
            .unwrap()
            .to_owned();
        registry
    }

    /// Pushes an image archive to the registry and returns the image's full name.
    pub fn push(&self, archive: &Path, name: &str) -> String {
        let name = format!("{}/{name}", self.address);
        let mut copy = Command::new("skopeo");
        copy.args(["--insecure-policy", "copy", "--dest-tls-verify=false"])
            .arg(format!("docker-archive:{}", archive.display()));
        let copied = copy.arg(format!("docker://{name}")).output().expect(MISSING);
        assert!(copied.status.success(), "{}", String::from_utf8_lossy(&copied.stderr));
        name
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

/// A Podman service with its own storage, which is killed on drop.
pub struct Podman {
    process: Child,
    directory: PathBuf,
    pub socket: PathBuf,
}

impl Podman {
    pub fn start(directory: &Path) -> Self {
        fs::create_dir(directory).unwrap();
        // Podman uses runc because Debian's crun rejects hosts that mount both cgroup versions. The
        // ulimits must not exceed those of the test process.
        let settings = "[engine]\nruntime = 'runc'\ncgroup_manager = 'cgroupfs'\nevents_logger = \
                        'none'\n[containers]\ndefault_ulimits = ['nofile=1024:1024', \
                        'nproc=4096:4096']\n";
        fs::write(directory.join("containers.conf"), settings).unwrap();
        let socket = directory.join("socket");
        let mut service = Self::command(directory);
        service.args([
            "--log-level",
            "info",
            "system",
            "service",
            "--time",
            "0",
            &format!("unix://{}", socket.display()),
        ]);
        let mut podman = Self {
            process: service.stderr(Stdio::piped()).stdout(Stdio::null()).spawn().expect(MISSING),
            directory: directory.to_owned(),
            socket,
        };
        wait_for_log_line(&mut podman.process, "API service listening on");
        podman
    }

    /// Builds a Podman command with the vfs storage driver, which needs no mounts and is deleted
    /// with the test's directory.
    fn command(directory: &Path) -> Command {
        let mut command = Command::new("podman");
        command
            .env("CONTAINERS_CONF", directory.join("containers.conf"))
            .args(["--storage-driver", "vfs"])
            .stdin(Stdio::null());
        for option in ["root", "runroot", "tmpdir"] {
            command.arg(format!("--{option}")).arg(directory.join(option));
        }
        command
    }

    pub fn run(&self, args: &[&str]) -> String {
        let output = Self::command(&self.directory).args(args).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }
}

impl Drop for Podman {
    fn drop(&mut self) {
        Self::command(&self.directory)
            .args(["rm", "--all", "--force", "--time", "0"])
            .output()
            .ok();
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

/// Waits until a server logs the given words, and returns the rest of that line.
fn wait_for_log_line(server: &mut Child, words: &'static str) -> String {
    let (lines, (sender, receiver)) =
        (BufReader::new(server.stderr.take().unwrap()).lines(), channel());
    std::thread::spawn(move || {
        let found = lines
            .map_while(Result::ok)
            .filter_map(|line| Some(line.split_once(words)?.1.to_owned()));
        found.for_each(|rest| drop(sender.send(rest)));
    });
    receiver.recv_timeout(DEADLINE).unwrap()
}
