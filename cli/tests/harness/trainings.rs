//! Helpers that submit tiny training jobs with custom terms and check the account statements of
//! jobs that end unpaid, and that read the results of trainings.
#![allow(clippy::unwrap_used)]

use super::{Cluster, client::Client, minor};
use matrixai_proto::v1::{CancelJob, Job, OrderTerms, SubmitTraining, TrainingSpec, command::Kind};
use serde_json::Value;
use std::fs;
use tokio::runtime::{Builder, Runtime};

/// A funded account and a data set for submitting tiny training jobs.
pub struct Trainings {
    runtime: Runtime,
    client: Client,
    account: String,
    dataset: Vec<u8>,
    dataset_bytes: u64,
}

impl Trainings {
    pub fn new(cluster: &Cluster) -> Self {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let client = Client::new(cluster.id(), &cluster.addresses());
        let account = hex::encode(runtime.block_on(client.open(10_000_000_000)));
        // The data set has a single feature, which equals the label.
        let (dataset, dataset_bytes) = put(cluster, "0,0\n1,1\n".repeat(20).as_bytes());
        Self { runtime, client, account, dataset, dataset_bytes }
    }

    /// Submits a training job that accepts any machine, after `change` has adjusted the
    /// specification and the order.
    pub fn submit(&self, change: impl FnOnce(&mut TrainingSpec, &mut OrderTerms)) -> Vec<u8> {
        self.submit_with_verifiers("", change)
    }

    /// Works like [`Trainings::submit`], with a query that selects the verifiers.
    pub fn submit_with_verifiers(
        &self,
        query: &str,
        change: impl FnOnce(&mut TrainingSpec, &mut OrderTerms),
    ) -> Vec<u8> {
        let mut spec = TrainingSpec {
            dataset: self.dataset.clone(),
            dataset_bytes: self.dataset_bytes,
            features: 1,
            classes: 2,
            feature_scale: 1,
            validate_every: 5,
            learning_rate_e6: 100_000,
            batch: 4,
            virtual_workers: 1,
            rounds: 1,
            steps_per_round: 1,
            outer_rate_e6: 1_000_000,
            seed: 1,
            ..TrainingSpec::default()
        };
        let mut order = OrderTerms {
            machines: 1,
            price_limit: "1000000000".into(),
            total_limit: "1000000000".into(),
            duration_s: 600,
            ..OrderTerms::default()
        };
        change(&mut spec, &mut order);
        let job = SubmitTraining {
            in_house: false,
            trust: None,
            name: "a moment".into(),
            verifier_query: query.to_owned(),
            spec: Some(spec),
            order: Some(order),
            vault: Vec::new(),
        };
        self.runtime.block_on(self.client.execute(vec![Kind::SubmitTraining(job)])).outcomes[0]
            .id
            .clone()
    }

    pub fn cancel(&self, job: &[u8]) {
        self.runtime
            .block_on(self.client.execute(vec![Kind::CancelJob(CancelJob { job: job.to_vec() })]));
    }

    /// Waits until the job closes for the given reason, then asserts that its hold was refunded and
    /// that no trainer's statement mentions it.
    pub fn ends_unpaid(&self, cluster: &Cluster, job: &[u8], closed: &str, fault: &str) -> Job {
        let ended = cluster.follow(job, closed, |job| !job.closed.is_empty());
        assert_eq!((&*ended.closed, &*ended.fault), (closed, fault), "{}", ended.reason);
        let id = hex::encode(job);
        let lines = |args: &[&str]| {
            let statement = cluster.run(&[&["account", "statement", "--all"], args].concat());
            let mut lines = statement.as_array().unwrap().clone();
            lines.retain(|line| line["job"] == id.as_str());
            lines
        };
        let paid = lines(&[&self.account]);
        let sum = |field: &str| paid.iter().map(|line| minor(&line[field])).sum::<i128>();
        assert_eq!((sum("balance_change"), sum("held_change")), (0, 0), "{paid:?}");
        assert_eq!(
            (&paid[0]["cause"], &paid.last().unwrap()["cause"]),
            (&"refund".into(), &"hold".into()),
            "{paid:?}"
        );
        for trainer in 1..=cluster.workers.len() {
            assert_eq!(
                lines(&["--key", &format!("trainer-{trainer}.key")]),
                Vec::<serde_json::Value>::new()
            );
        }
        ended
    }
}

/// Uploads bytes with `artifact put`, and returns their hash and length.
pub fn put(cluster: &Cluster, bytes: &[u8]) -> (Vec<u8>, u64) {
    fs::write(cluster.home.path().join("artifact"), bytes).unwrap();
    let put = cluster.run(&["artifact", "put", "artifact", "--key", "trainer-1.key"]);
    (hex::decode(put["sha256"].as_str().unwrap()).unwrap(), bytes.len() as u64)
}

/// Returns the weight file of the language model in a directory of the cluster's home.
pub fn weights(cluster: &Cluster, directory: &str) -> Vec<u8> {
    fs::read(cluster.home.path().join(directory).join("model.safetensors")).unwrap()
}

/// Returns a machine's entry in the receipt of a training.
pub fn share<'a>(receipt: &'a Value, machine: &str) -> &'a Value {
    receipt["shares"].as_array().unwrap().iter().find(|share| share["machine"] == machine).unwrap()
}
