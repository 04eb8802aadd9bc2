//! A backed network on the local chain, founded with the subcommands that an operator would run.

use super::chain::LocalChain;
use crate::harness::{Cluster, Process, minor};
use serde_json::Value;
use std::fs;

/// The options of `reserve deploy` and of `cluster init` that a test can replace.
const DEPLOY_DEFAULTS: [[&str; 2]; 5] = [
    ["--delay", "2s"],
    ["--daily-cap", "1000"],
    ["--sweep-fee", "0.1"],
    ["--sweep-min", "1"],
    ["--withdrawal-fee", "0.2"],
];
const INIT_DEFAULTS: [[&str; 2]; 4] =
    [["--beat", "200ms"], ["--stake", "0"], ["--dispute", "2s"], ["--voter-notice", "2s"]];

/// Four coordinators that tolerate a dishonest one. The cluster's home has the administrators' keys
/// `operator.key` and `second.key`, the key `guardian.wallet`, and `deployer.wallet` and
/// `sender.wallet`, which are the local chain's wallets 1 and 2.
#[derive(Debug)]
pub(crate) struct Backed {
    pub(crate) sender: Option<Process>,
    pub(crate) cluster: Cluster,
    pub(crate) chain: LocalChain,
    pub(crate) contract: String,
}

impl Backed {
    /// Founds a network with further options of `reserve deploy` and of `cluster init`, or reports
    /// the test as skipped if the local chain is not installed.
    pub(crate) fn start(deploy: &[&str], init: &[&str]) -> Option<Self> {
        let chain = LocalChain::start()?;
        let config = format!("[chain]\nurl = \"{}\"\npoll_interval_ms = 500\n", chain.url);
        let cluster = Cluster::four_waiting(&config);
        for (index, file) in [(1, "deployer.wallet"), (2, "sender.wallet")] {
            fs::copy(chain.wallet(index), cluster.home.path().join(file)).unwrap();
        }
        let run = |line: &str, defaults: &[[&str; 2]], options: &[&str]| {
            let kept = defaults.iter().filter(|[flag, _]| !options.contains(flag)).flatten();
            cluster.run(&Vec::from_iter(line.split(' ').chain(kept.chain(options).copied())))
        };
        let guardian = text(&run("reserve wallet guardian.wallet", &[], &[])["address"]);
        let line = format!(
            "reserve deploy --chain-url {} --wallet deployer.wallet --token {} --guardian {guardian}",
            chain.url, chain.token
        );
        let contract = text(&run(&line, &DEPLOY_DEFAULTS, deploy)["contract"]);
        let [first, second] = ["operator.key", "second.key"]
            .map(|key| text(&cluster.run(&["account", "key", "--key", key])["key"]));
        let line = format!(
            "cluster init --reserve {contract} --chain-url {} --tolerate 1 --no-measuring \
             --admin-threshold 2 --admin {first} --admin {second}",
            chain.url
        );
        run(&line, &INIT_DEFAULTS, init);
        Some(Self { sender: None, cluster, chain, contract })
    }

    /// Starts a transaction sender, whose log is `sender/log.txt` in the cluster's home.
    pub(crate) fn start_sender(&mut self) {
        self.start_sender_with(&[]);
    }

    /// Starts a transaction sender with further options, whose paths are relative to `sender`.
    pub(crate) fn start_sender_with(&mut self, options: &[&str]) {
        let line = format!(
            "--output json --cluster {} reserve send --chain-url {} --wallet ../sender.wallet \
             --poll-interval 500ms",
            self.cluster.addresses().join(","),
            self.chain.url
        );
        let directory = self.cluster.home.path().join("sender");
        let args = Vec::from_iter(line.split(' ').chain(options.iter().copied()));
        self.sender = Some(Process::start(&directory, &args));
    }

    /// Runs a subcommand with a key file of the cluster's home.
    pub(crate) fn run(&self, key: &str, line: &str) -> Value {
        self.cluster.run(&Vec::from_iter(line.split(' ').chain(["--key", key])))
    }

    /// Returns the balance of a key's account in minor units.
    pub(crate) fn balance(&self, key: &str) -> i128 {
        minor(&self.run(key, "account show")["balance"])
    }

    /// Sends tokens to a key's pay-in address, waits until the running sender has swept them and
    /// the ledger has credited them, and returns the account's id.
    pub(crate) fn pay_in(&self, key: &str, amount: &str) -> String {
        let target = self.run(key, "account pay-in");
        let before = self.balance(key);
        self.chain.transfer(&text(&target["address"]), amount);
        self.cluster.until("the pay-in is credited", |_| self.balance(key) > before);
        text(&target["account"])
    }

    /// Waits until the ledger has applied the contract's last transfer, and asserts that the
    /// contract holds exactly the accounts' money, the open withdrawals and the reported surplus.
    pub(crate) fn assert_solvent(&self) {
        let status = || self.cluster.run(&["reserve", "status"]);
        self.cluster.until("the ledger knows the contract's balance", |_| {
            minor(&status()["balance"]) == self.chain.balance(&self.contract)
        });
        let (status, accounts) = (status(), self.cluster.run(&["account", "list"]));
        assert_eq!((&accounts["conserved"], &status["shortfall"]), (&true.into(), &"0".into()));
        let supply = minor(&accounts["minted"]) - minor(&accounts["burned"]);
        let owed = supply + minor(&status["withdrawing"]);
        assert_eq!(
            self.chain.balance(&self.contract),
            owed + minor(&status["surplus"]),
            "{status}"
        );
    }
}

/// Returns a JSON string as text.
pub(crate) fn text(value: &Value) -> String {
    value.as_str().unwrap_or_else(|| panic!("{value} is not a string")).to_owned()
}
