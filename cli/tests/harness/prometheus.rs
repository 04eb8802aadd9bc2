//! A real Prometheus with the rules of `deploy/prometheus/alerts.yml`, whose waiting times are shortened to seconds.

use super::{Cluster, needs, until};
use serde_json::{Value, json};
use std::{
    fs::{self, File},
    process::{Child, Command},
};
use tempfile::TempDir;

const RULES: &str = include_str!("../../../deploy/prometheus/alerts.yml");

/// The condition of `MatrixAIPeerLags` in the rules.
const LAG_RULE: &str = "(matrixai_peer_lag_entries) > 10000";

/// Returns the threshold of `MatrixAIPeerLags` in tests. It is the real one only in `.ci/full`, because that many entries take minutes.
pub fn lag_entries() -> u64 {
    if std::env::var_os("MATRIXAI_TEST_FULL_CAMPAIGNS").is_some() { 10_000 } else { 500 }
}

/// A running Prometheus, which is killed on drop.
pub struct Prometheus {
    child: Child,
    directory: TempDir,
}

/// Returns true, and reports the test as skipped, if Prometheus is not installed.
pub fn is_missing() -> bool {
    needs::program("prometheus").is_none()
}

impl Prometheus {
    /// Watches the coordinators of a cluster.
    pub fn of(cluster: &Cluster) -> Self {
        let targets = cluster.coordinators.iter().map(|of| of.text("web"));
        Self::watch("coordinator", &Vec::from_iter(targets), None)
    }

    /// Watches processes of one role, and returns when each of them has been scraped.
    pub fn watch(role: &str, targets: &[String], api_key: Option<&str>) -> Self {
        let directory = TempDir::new().unwrap();
        assert!(RULES.contains(LAG_RULE));
        let lag_rule = format!("(matrixai_peer_lag_entries) > {}", lag_entries());
        let hurried = RULES.lines().map(|line| match line.split_once(" for: ") {
            Some((indentation, _)) => format!("{indentation} for: 3s\n"),
            None => line.replace("[5m]", "[15s]").replace(LAG_RULE, &lag_rule) + "\n",
        });
        fs::write(directory.path().join("alerts.yml"), String::from_iter(hurried)).unwrap();
        let mut scrape = json!({ "job_name": format!("matrixai-{role}"), "static_configs": [{ "targets": targets }] });
        if let Some(key) = api_key {
            scrape["authorization"] = json!({ "credentials": key });
        }
        let intervals = json!({ "scrape_interval": "1s", "evaluation_interval": "1s" });
        let config = json!({ "global": intervals, "rule_files": ["alerts.yml"], "scrape_configs": [scrape] });
        fs::write(directory.path().join("prometheus.yml"), config.to_string()).unwrap();
        let child = Command::new("prometheus")
            .args([
                "--config.file=prometheus.yml",
                "--storage.tsdb.path=data",
                "--web.listen-address=127.0.0.1:0",
            ])
            .current_dir(directory.path())
            .stderr(File::create(directory.path().join("log.txt")).unwrap())
            .spawn()
            .unwrap();
        let prometheus = Self { child, directory };
        until("all targets are scraped", || prometheus.count("up == 1") == Some(targets.len()));
        prometheus
    }

    /// Returns the number of series that a query selects, or `None` while Prometheus starts.
    fn count(&self, query: &str) -> Option<usize> {
        let log = fs::read_to_string(self.directory.path().join("log.txt")).unwrap();
        let line = log.lines().find(|line| line.contains("\"Listening on\""))?;
        let url = format!("http://{}/api/v1/query", line.rsplit_once("address=")?.1);
        let agent = ureq::Agent::config_builder().proxy(None).build().new_agent();
        let text = agent.get(url).query("query", query).call().ok()?.body_mut().read_to_string();
        Some(text.unwrap().parse::<Value>().unwrap()["data"]["result"].as_array()?.len())
    }

    /// Whether an alert is firing. Its name is given without the prefix `MatrixAI`.
    pub fn is_firing(&self, alert: &str) -> bool {
        self.count(&format!("ALERTS{{alertname='MatrixAI{alert}',alertstate='firing'}}")).unwrap()
            > 0
    }

    /// Asserts that the conditions of the alerts are false before a fault, and that the alerts fire after it.
    pub fn expect<T>(&self, alerts: &[&str], fault: impl FnOnce() -> T) -> T {
        for alert in alerts {
            assert!(
                RULES.contains(&format!("alert: MatrixAI{alert}\n")),
                "no rule is named {alert}"
            );
            let pending = format!("ALERTS{{alertname='MatrixAI{alert}'}}");
            until(&format!("{alert} is silent"), || self.count(&pending) == Some(0));
        }
        let result = fault();
        for alert in alerts {
            until(&format!("{alert} fires"), || self.is_firing(alert));
        }
        result
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
