//! The local chain of `deploy/chain`, which runs the execution client ethrex on loopback.

use crate::harness::{Process, minor, needs};
use std::{
    path::PathBuf,
    process::{Command, Stdio},
};
use tempfile::TempDir;

/// A chain that builds a block every second, and finalises all but the newest one.
#[derive(Debug)]
pub(crate) struct LocalChain {
    pub(crate) url: String,
    pub(crate) token: String,
    program: PathBuf,
    process: Process,
    directory: TempDir,
}

impl LocalChain {
    /// Starts the chain, or reports the test as skipped if it is not installed.
    pub(crate) fn start() -> Option<Self> {
        let (program, directory) = (needs::local_chain()?, tempfile::tempdir().unwrap());
        let data = directory.path().to_str().unwrap();
        let args = ["run", "--data", data, "--port", "0", "--finality-blocks", "1"];
        let process = Process::attempt(&program, directory.path(), &args).unwrap();
        let (url, token) = (process.text("url"), process.text("token"));
        Some(Self { url, token, program, process, directory })
    }

    /// Returns the key file of one of the eight wallets that have ether and tokens.
    pub(crate) fn wallet(&self, index: usize) -> &str {
        self.process.ready["wallets"][index]["file"].as_str().unwrap()
    }

    /// Runs a subcommand such as `finality stop` or `reorganise`, and returns its output.
    pub(crate) fn control(&self, line: &str) -> String {
        let output = Command::new(&self.program)
            .args(line.split(' '))
            .arg("--data")
            .arg(self.directory.path())
            .stdin(Stdio::null())
            .output()
            .unwrap();
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    /// Sends tokens from the first wallet with an ordinary transfer, and waits for its block.
    pub(crate) fn transfer(&self, address: &str, amount: &str) {
        self.control(&format!("transfer --wallet {} {address} {amount}", self.wallet(0)));
    }

    /// Returns the tokens of an address in minor units of MAI.
    pub(crate) fn balance(&self, address: &str) -> i128 {
        minor(&self.control(&format!("balance {address}")).into())
    }
}
