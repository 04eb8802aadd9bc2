//! A simulated command-line user with their own key and working directory.

use super::{Cluster, PROGRAM, Process, until};
use serde_json::Value;
use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

pub struct Person {
    pub account: String,
    pub key: PathBuf,
    /// The working directory in which the user's commands run.
    pub directory: PathBuf,
    /// The user's environment variables.
    pub env: Vec<(&'static str, String)>,
}

/// The exit status and output of a command.
#[derive(Debug)]
pub struct CommandOutput {
    pub status: i32,
    pub stdout: String,
    pub stderr: String,
}

impl Person {
    pub fn new(cluster: &Cluster, name: &str) -> Self {
        let (home, key) = (cluster.home.path(), format!("{name}.key"));
        let account =
            cluster.run(&["account", "new", "--key", &key])["account"].as_str().unwrap().to_owned();
        fs::create_dir(home.join(name)).unwrap();
        let path = |name: &str| home.join(name).display().to_string();
        let env = vec![
            ("MATRIXAI_CLUSTER", cluster.addresses().join(",")),
            ("MATRIXAI_KEY", path(&key)),
            ("XDG_CACHE_HOME", path(&format!("{name}-cache"))),
        ];
        Self { account, key: home.join(key), directory: home.join(name), env }
    }

    /// Returns a user of the same cluster who has the key file `NAME.key` beside this user's, which need not exist yet.
    pub fn colleague(&self, name: &str) -> Self {
        let (directory, key) =
            (self.directory.with_file_name(name), self.key.with_file_name(format!("{name}.key")));
        fs::create_dir(&directory).unwrap();
        let mut env = self.env.clone();
        env.push(("MATRIXAI_KEY", key.display().to_string()));
        env.push(("XDG_CACHE_HOME", format!("{}-cache", directory.display())));
        Self { account: self.account.clone(), key, directory, env }
    }

    /// Adds a member to this user's account with these options of `access add`, and returns it.
    pub fn add_member(&self, name: &str, options: &str) -> Self {
        let member = self.colleague(name);
        self.stdout_of(&format!("access add {name} {options} --out"), member.key.to_str().unwrap());
        member
    }

    /// Returns a user who has nothing but an empty directory below `home`.
    pub fn newcomer(home: &Path, name: &str) -> Self {
        let directory = home.join(name);
        fs::create_dir(&directory).unwrap();
        let env = ["XDG_CONFIG_HOME", "XDG_STATE_HOME", "XDG_CACHE_HOME"]
            .map(|variable| (variable, directory.join(variable).display().to_string()));
        Self { account: String::new(), key: PathBuf::new(), directory, env: env.into() }
    }

    /// Starts a worker owned by this user with the given settings, and returns its data directory.
    pub fn add_worker(&self, cluster: &mut Cluster, settings: &str) -> PathBuf {
        let join = cluster.addresses().join(",");
        self.add_worker_joining(cluster, &join, settings)
    }

    /// Works like [`Person::add_worker`], with other addresses of the coordinators.
    pub fn add_worker_joining(&self, cluster: &mut Cluster, join: &str, settings: &str) -> PathBuf {
        let directory = cluster.home.path().join(format!("worker-{}", cluster.workers.len() + 1));
        fs::create_dir(&directory).unwrap();
        fs::write(directory.join("worker.toml"), settings).unwrap();
        let key = self.key.display().to_string();
        cluster.workers.push(Process::start(
            &directory,
            &[
                "worker",
                "--join",
                join,
                "--data",
                "data",
                "--owner",
                &key,
                "--config",
                "worker.toml",
            ],
        ));
        directory.join("data")
    }

    /// Waits until the machine of one of this user's workers is online and has declared a feature. The ledger records
    /// these two facts in separate entries, in either order, and the scheduler ignores a machine until it has both.
    pub fn wait_for_machine(&self, worker: &Process, feature: &str) {
        let id = worker.text("machine");
        until(&format!("the machine is online and has declared `{feature}`"), || {
            self.json("machine list", "").as_array().unwrap().iter().any(|machine| {
                machine["id"] == id
                    && machine["status"] != "offline"
                    && machine["features"][feature] == true
            })
        });
    }

    pub fn write(&self, path: &str, text: &str) {
        fs::create_dir_all(self.directory.join(path).parent().unwrap()).unwrap();
        fs::write(self.directory.join(path), text).unwrap();
    }

    pub fn command(&self, program: impl AsRef<Path>) -> Command {
        let mut command = Command::new(program.as_ref());
        command.envs(self.env.clone()).current_dir(&self.directory).stdin(Stdio::null());
        command
    }

    /// Runs `matrixai WORDS LAST`. Only `last` may contain spaces, and it is omitted if empty.
    pub fn run(&self, words: &str, last: &str) -> CommandOutput {
        let output = self
            .command(PROGRAM)
            .args(words.split_whitespace())
            .args((!last.is_empty()).then_some(last))
            .output()
            .unwrap();
        let [stdout, stderr] = [output.stdout, output.stderr]
            .map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        CommandOutput { status: output.status.code().unwrap_or(-1), stdout, stderr }
    }

    /// Runs a command, asserts that it succeeds and returns its standard output.
    pub fn stdout_of(&self, words: &str, last: &str) -> String {
        let ended = self.run(words, last);
        assert_eq!(ended.status, 0, "{words} {last}: {ended:?}");
        ended.stdout
    }

    /// Runs a command that must be refused, and returns the name of the error.
    pub fn refusal(&self, words: &str) -> String {
        let ended = self.run(&format!("--output json {words}"), "");
        assert_ne!(ended.status, 0, "{words}: {ended:?}");
        let printed: Value = serde_json::from_str(
            ended.stdout.lines().last().unwrap_or_else(|| panic!("{words}: {ended:?}")),
        )
        .unwrap();
        printed["error"]["code"].as_str().unwrap_or_else(|| panic!("{words}: {ended:?}")).to_owned()
    }

    pub fn json(&self, words: &str, last: &str) -> Value {
        serde_json::from_str(
            self.stdout_of(&format!("--output json {words}"), last).lines().last().unwrap(),
        )
        .unwrap()
    }
}

/// Returns the files below a directory that contain the given text.
pub fn files_with(directory: &Path, text: &str) -> Vec<String> {
    let found = Command::new("grep")
        .args(["-rlF", "--devices=skip", "--no-messages", text])
        .arg(directory)
        .output()
        .unwrap();
    String::from_utf8_lossy(&found.stdout).lines().map(str::to_owned).collect()
}
