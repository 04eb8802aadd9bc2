//! A training repeats the rounds that a convicted member has spoiled.

use super::{Market, accomplice::Forger};
use crate::{
    harness::{
        machine::{Behaviour, Machine},
        minor,
        person::Person,
        trainings::share,
    },
    language_models::buyer,
};
use matrixai_proto::v1::{assignment::Task, command::Kind};
use serde_json::json;
use std::fs;

/// A machine that also reports a false model after this many rounds, which the other member notices.
struct FalseModel<B>(B, u32);

impl<B: Behaviour> Behaviour for FalseModel<B> {
    async fn respond(&self, machine: &Machine, task: Task) -> Option<Kind> {
        let mut report = self.0.respond(machine, task).await?;
        if let Kind::RoundReduced(model) = &mut report
            && model.round == self.1
        {
            std::mem::swap(&mut model.weights, &mut model.momentum);
        }
        Some(report)
    }
}

#[test]
fn a_false_segment_outside_the_sample_is_trained_again_after_its_machine_is_convicted() {
    let mut market = Market::new(&["0.3"; 3], 2);
    // The member with the smaller id computes the first segment, which is in every sample.
    let [first, second] = if market.machine(0) < market.machine(1) { [0, 1] } else { [1, 0] };
    market.script(second, FalseModel(Forger::of_round(1), 3));
    // Work is paid by the ledger's clock, so it must outlast a tick of that clock.
    let job = "[data]\nfile = 'houses.csv'\nlabel = 'kind'\n[training]\nvirtual_workers = 2\nrounds = 5\n\
               steps_per_round = 200\nspot_checks = 0\n[order]\ntotal_limit = '1'\nmachines = 2";
    fs::write(market.cluster.home.path().join("table.toml"), job).unwrap();
    let (members, verifier) = (market.only(&[0, 1]), market.only(&[2]));
    let line = format!("job submit table.toml --where {members} --verifiers {verifier}");
    let job = buyer(&market.cluster, &line).unwrap()["job"].as_str().unwrap().to_owned();
    market.cluster.follow(&hex::decode(&job).unwrap(), "it is closed", |job| job.closed_ms > 0);

    let receipt = buyer(&market.cluster, &format!("job result {job}")).unwrap();
    let events = market.cluster.run(&["job", "events", &job]);
    let outcome = (&receipt["state"], &receipt["rollback_rounds"]);
    assert_eq!(outcome, (&json!("settled"), &json!([1])), "{events}");
    let [honest, liar] = [first, second].map(|worker| share(&receipt, &market.machine(worker)));
    assert!(minor(&honest["paid"]) > 0 && minor(&liar["paid"]) == 0, "{receipt}");
    // The first segment is sampled twice, so its machine has to open the same trace again.
    let sample = receipt["proof"]["replayed"].as_array().unwrap();
    assert!(sample.iter().all(|replay| replay["state"] == "equal"), "{receipt}");
    let text = Person::new(&market.cluster, "reader").stdout_of(&format!("job result {job}"), "");
    assert!(text.contains("Verified  yes") && text.contains("to the start of round 2"), "{text}");
    buyer(&market.cluster, &format!("proof make table --job {job}")).unwrap();
    assert_eq!(buyer(&market.cluster, "proof verify table --all").unwrap()["holds"], true);
    market.assert_lost(second);
    market.assert_unharmed(first);
}
