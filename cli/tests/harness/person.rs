//! Somebody at a terminal, with a key and a folder of his own.

use super::{Cluster, PROGRAM, Process};
use serde_json::Value;
use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

pub struct Person {
    pub account: String,
    pub key: PathBuf,
    /// Where he types.
    pub folder: PathBuf,
    /// What he has exported.
    pub env: Vec<(&'static str, String)>,
}

/// What a command has come to.
#[derive(Debug)]
pub struct Ended {
    pub status: i32,
    pub stdout: String,
    pub stderr: String,
}

impl Person {
    pub fn new(cluster: &Cluster, name: &str) -> Self {
        let (home, key) = (cluster.home.path(), format!("{name}.key"));
        let account = cluster.run(&["account", "new", "--key", &key])["account"].as_str().unwrap().to_owned();
        fs::create_dir(home.join(name)).unwrap();
        let path = |name: &str| home.join(name).display().to_string();
        let env = vec![
            ("MATRIXAI_CLUSTER", cluster.addresses().join(",")),
            ("MATRIXAI_KEY", path(&key)),
            ("XDG_CACHE_HOME", path(&format!("{name}-cache"))),
        ];
        Self { account, key: home.join(key), folder: home.join(name), env }
    }

    /// Starts a worker of his with these settings; answers its data folder.
    pub fn add_worker(&self, cluster: &mut Cluster, settings: &str) -> PathBuf {
        let folder = cluster.home.path().join(format!("worker-{}", cluster.workers.len() + 1));
        fs::create_dir(&folder).unwrap();
        fs::write(folder.join("worker.toml"), settings).unwrap();
        let (join, key) = (cluster.addresses().join(","), self.key.display().to_string());
        cluster.workers.push(Process::start(
            &folder,
            &["worker", "--join", &join, "--data", "data", "--owner", &key, "--config", "worker.toml"],
        ));
        folder.join("data")
    }

    pub fn write(&self, path: &str, text: &str) {
        fs::create_dir_all(self.folder.join(path).parent().unwrap()).unwrap();
        fs::write(self.folder.join(path), text).unwrap();
    }

    pub fn command(&self, program: impl AsRef<Path>) -> Command {
        let mut command = Command::new(program.as_ref());
        command.envs(self.env.clone()).current_dir(&self.folder).stdin(Stdio::null());
        command
    }

    /// `matrixai WORDS LAST`, where only `last` may have spaces, and is left out if it is empty.
    pub fn types(&self, words: &str, last: &str) -> Ended {
        let output = self
            .command(PROGRAM)
            .args(words.split_whitespace())
            .args((!last.is_empty()).then_some(last))
            .output()
            .unwrap();
        let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        Ended { status: output.status.code().unwrap_or(-1), stdout, stderr }
    }

    /// The output of a command that succeeds.
    pub fn reads(&self, words: &str, last: &str) -> String {
        let ended = self.types(words, last);
        assert_eq!(ended.status, 0, "{words} {last}: {ended:?}");
        ended.stdout
    }

    pub fn json(&self, words: &str, last: &str) -> Value {
        serde_json::from_str(self.reads(&format!("--output json {words}"), last).lines().last().unwrap()).unwrap()
    }
}

/// The files below a folder that have these bytes in them.
pub fn files_with(folder: &Path, text: &str) -> Vec<String> {
    let found =
        Command::new("grep").args(["-rlF", "--devices=skip", "--no-messages", text]).arg(folder).output().unwrap();
    String::from_utf8_lossy(&found.stdout).lines().map(str::to_owned).collect()
}
