//! Disputes in trainings in rounds, both of MLPs and of language models.

use crate::{
    language_models,
    sim::{
        Behaviour, COUNTS, Sim,
        jobs::*,
        referee::{DEPOSIT, OUTAGE_S, refereed_market, staked_market},
        reports,
    },
};
use matrixai_proto::v1;
use matrixai_state::{
    closing::CloseReason,
    disputes::{DisputeStage, Subject, Verdict},
    ids::JobId,
    jobs::{JobState, MemberStatus, Stage},
    money::Money,
    verdicts::ReplayState,
};

/// A change of a machine's behaviour, with its name.
type Strategy = (&'static str, fn(&mut Behaviour));

/// Returns the specifications of an MLP and of a language model, with two rounds each.
pub(super) fn specs(workers: u32) -> [v1::TrainingSpec; 2] {
    [reports::spec(workers, 2, REPLAY_ALL), language_models::spec(workers, 2, 0)]
}

fn until_disputed(sim: &mut Sim) {
    sim.until("a dispute is open", |sim| !sim.verdicts().is_empty());
}

fn until_decided(sim: &mut Sim) {
    sim.until("a dispute is decided", |sim| sim.verdicts().iter().any(Option::is_some));
}

fn subjects(sim: &Sim) -> Vec<Subject> {
    sim.world.state.disputes().map(|row| row.subject).collect()
}

fn replay_states(sim: &Sim, job: JobId) -> Vec<ReplayState> {
    sim.world.state.replays_of(job).map(|replay| replay.state).collect()
}

#[test]
fn honest_machines_have_no_dispute() {
    for spec in specs(2) {
        let mut sim = refereed_market(3, 3);
        let job = sim.submit(2, spec, 3_600);
        assert_eq!((sim.until_closed(job), subjects(&sim)), (JobState::Settled, vec![]));
        check_replays(&sim, job);
        check_escrow(&sim, job);
    }
}

#[test]
fn a_buyer_that_controls_all_verifiers_pays_the_honest_provider() {
    let strategies: [Strategy; 6] = [
        ("false deltas", |of| of.lie_replay = true),
        ("false models", |of| of.lie_remade = true),
        ("false metrics", |of| of.lie_count = true),
        ("no replays", |of| of.mute_replay = true),
        ("no moves", |of| (of.lie_replay, of.mute_dispute) = (true, true)),
        ("no evidence", |of| (of.lie_replay, of.withholds_evidence) = (true, true)),
    ];
    for (spec, (name, strategy)) in specs(1).iter().flat_map(|of| strategies.map(|by| (of, by))) {
        for verifiers_play in [true, false] {
            let mut sim = if verifiers_play { refereed_market(5, 5) } else { staked_market(5, 5) };
            sim.upgrade("m1");
            sim.workers[1..].iter_mut().for_each(|worker| strategy(&mut worker.behaviour));
            let job = sim.submit(1, spec.clone(), 3_600);
            assert_eq!(sim.until_closed(job), JobState::Settled, "{name}, {verifiers_play}");
            sim.assert_paid_in_full(job, "m1");
            for row in sim.world.state.disputes().filter(|row| !row.is_about_storage()) {
                assert_eq!(row.verdict, Some(Verdict::ChallengerLost), "{name}");
                assert!(row.rounds.is_empty() || row.paid == row.cost, "{name}: {row:?}");
            }
            check_escrow(&sim, job);
        }
    }
}

#[test]
fn a_buyer_that_controls_all_other_members_pays_the_honest_one() {
    let strategies: [Strategy; 7] = [
        ("false reductions", |of| of.lie_reduce = true),
        ("false metrics", |of| of.lie_count = true),
        ("false deltas", |of| of.lie_delta = true),
        ("bad data", |of| of.bad_data = true),
        ("slander", |of| of.slanders = Some(0)),
        ("no reductions", |of| of.mute_reduce = true),
        ("no moves", |of| (of.lie_reduce, of.mute_dispute) = (true, true)),
    ];
    for (spec, (name, strategy)) in specs(3).iter().flat_map(|of| strategies.map(|by| (of, by))) {
        for others_play in [true, false] {
            let mut sim = if others_play { refereed_market(3, 3) } else { staked_market(3, 3) };
            sim.upgrade("m1");
            let job = start(&mut sim, 3, spec.clone(), JobState::Training);
            run_until_computing(&mut sim, job, 0);
            sim.workers[1..].iter_mut().for_each(|worker| strategy(&mut worker.behaviour));
            let end = sim.until_closed(job);
            let is_paid = matches!(end, JobState::Settled | JobState::Rejected);
            assert!(is_paid, "{name}, {others_play}: {}", sim.job(job).reason);
            sim.assert_paid_in_full(job, "m1");
            check_escrow(&sim, job);
        }
    }
}

#[test]
fn members_that_report_bad_data_cannot_void_the_work_of_an_absent_one() {
    for spec in specs(3) {
        let mut sim = refereed_market(3, 3);
        let job = start(&mut sim, 3, spec, JobState::Training);
        run_until_computing(&mut sim, job, 1);
        sim.kill("m1");
        sim.workers[1..].iter_mut().for_each(|worker| worker.behaviour.bad_data = true);
        sim.until("the job waits", |sim| sim.count("job.reduction_failed") == 1);
        assert_eq!(["m2", "m3"].map(|name| sim.standing(job, name)), [MemberStatus::Left; 2]);
        sim.revive("m1");
        assert_eq!(sim.until_closed(job), JobState::Settled);
        assert_eq!(models(&sim, job), expected_models(3, 2));
        sim.assert_paid_in_full(job, "m1");
        check_escrow(&sim, job);
    }
}

/// Starts a job of two rounds on `m1`, which disappears before it has reduced the model `round`.
fn lost_in_reduction(spec: v1::TrainingSpec, round: u32) -> (Sim, JobId) {
    let mut sim = refereed_market(2, 2);
    let job = sim.submit(1, spec, 7_200);
    run_until_computing(&mut sim, job, round - 1);
    sim.behaviour("m1").mute_reduce = true;
    sim.until("the round is computed", |sim| sim.job(job).stage == Stage::Reducing);
    sim.kill("m1");
    (sim, job)
}

#[test]
fn a_training_that_nobody_reduces_ends_with_its_rental_at_its_newest_model() {
    for spec in specs(1) {
        let (mut sim, job) = lost_in_reduction(spec, 2);
        assert_eq!(sim.until_closed(job), JobState::Settled);
        assert!(sim.job(job).closed_ms > sim.job(job).matched_ms + 7_200_000);
        assert_eq!(models(&sim, job), expected_models(1, 1));
        assert_eq!(sim.world.state.job_cut(job).unwrap().rounds_ordered, 2);
        check_escrow(&sim, job);
    }
}

#[test]
fn a_cancelled_training_waits_an_hour_for_a_machine_to_reduce_its_only_round() {
    for (spec, returns) in specs(1).iter().flat_map(|of| [(of, true), (of, false)]) {
        let (mut sim, job) = lost_in_reduction(spec.clone(), 1);
        let cancel = v1::command::Kind::CancelJob(v1::CancelJob { job: job.0.into() });
        assert_eq!(outcome_name(sim.send("buyer", cancel)), "done");
        sim.run_for(3_500_000);
        assert_eq!(sim.job(job).state, JobState::Training);
        if returns {
            sim.behaviour("m1").mute_reduce = false;
            sim.revive("m1");
            assert_eq!(sim.until_closed(job), JobState::Settled);
            sim.assert_paid_in_full(job, "m1");
        } else {
            assert_eq!(sim.until_closed(job), JobState::Failed);
            assert!(sim.job(job).closed_ms < sim.job(job).matched_ms + 7_200_000);
            check_refunded(&sim, job, CloseReason::ProviderLost);
        }
    }
}

#[test]
fn one_honest_verifier_convicts_a_lying_provider() {
    let lies: [Strategy; 3] = [
        ("a false delta", |of| of.lie_delta = true),
        ("a false trace", |of| of.lie_trace = true),
        ("a false model", |of| of.lie_reduce = true),
    ];
    for (spec, (name, lie)) in specs(1).iter().flat_map(|of| lies.map(|by| (of, by))) {
        let mut sim = refereed_market(2, 2);
        lie(sim.behaviour("m1"));
        let job = sim.submit(1, spec.clone(), 3_600);
        assert_eq!(sim.until_closed(job), JobState::Rejected, "{name}");
        assert_eq!(sim.job(job).closed, Some(CloseReason::ProofRejected));
        sim.assert_convicted(job, "m1");
        let first = sim.world.state.disputes().next().unwrap();
        let verifier_pay = sim.job(job).external_verifiers[0].paid;
        assert_eq!((first.path().len(), first.paid), (2, first.cost), "{name}");
        assert_eq!(sim.balance("t2").units(), verifier_pay.units() + first.cost.units(), "{name}");
        check_escrow(&sim, job);
    }
}

#[test]
fn a_training_whose_sample_is_false_pays_its_honest_member() {
    // The short rental has ended at the verdict, so that the training cannot be repeated.
    let ends = [(3_600, JobState::Settled), (120, JobState::Rejected)];
    for (spec, (rental_s, end)) in specs(2).iter().flat_map(|of| ends.map(|end| (of, end))) {
        let mut sim = refereed_market(2, 2);
        sim.behaviour("m2").lie_delta = true;
        let job = sim.submit(2, spec.clone(), rental_s);
        assert_eq!(sim.until_closed(job), end);
        assert_eq!(models(&sim, job) == expected_models(2, 2), end == JobState::Settled);
        sim.assert_convicted(job, "m2");
        sim.assert_paid_in_full(job, "m1");
        check_escrow(&sim, job);
    }
}

#[test]
fn one_honest_member_convicts_a_false_reduction() {
    for (spec, [liar, honest]) in
        specs(2).iter().flat_map(|of| [(of, ["m1", "m2"]), (of, ["m2", "m1"])])
    {
        let mut sim = refereed_market(2, 2);
        let job = start(&mut sim, 2, spec.clone(), JobState::Training);
        run_until_computing(&mut sim, job, 0);
        sim.behaviour(liar).lie_reduce = true;
        assert_eq!(sim.until_closed(job), JobState::Settled);
        assert_eq!(
            (subjects(&sim)[0], models(&sim, job)),
            (Subject::Reduction(1), expected_models(2, 2))
        );
        sim.assert_convicted(job, liar);
        sim.assert_paid_in_full(job, honest);
        check_escrow(&sim, job);
    }
}

#[test]
fn one_honest_member_convicts_a_false_delta_and_repeats_its_segment() {
    for spec in specs(2) {
        let mut sim = refereed_market(2, 2);
        sim.behaviour("m1").computes_deltas = true;
        sim.behaviour("m2").lie_delta = true;
        let job = sim.submit(2, spec, 3_600);
        assert_eq!(sim.until_closed(job), JobState::Settled);
        assert_eq!(
            (subjects(&sim)[0], models(&sim, job)),
            (Subject::Delta(0, 1), expected_models(2, 2))
        );
        sim.assert_convicted(job, "m2");
        sim.assert_paid_in_full(job, "m1");
        check_escrow(&sim, job);
    }
}

#[test]
fn one_honest_verifier_convicts_a_false_accuracy() {
    for [liar, honest] in [["m1", "m2"], ["m2", "m1"]] {
        let mut sim = refereed_market(2, 2);
        sim.behaviour(liar).lie_count = true;
        let job = sim.submit(2, reports::spec(2, 2, REPLAY_ALL), 3_600);
        assert_eq!(
            (sim.until_closed(job), subjects(&sim)),
            (JobState::Settled, vec![Subject::Accuracy])
        );
        assert_eq!(sim.job(job).accuracy.unwrap().last_correct, COUNTS.1);
        sim.assert_convicted(job, liar);
        sim.assert_paid_in_full(job, honest);
    }
}

#[test]
fn losing_to_an_accomplice_confirms_nothing() {
    for has_honest_verifier in [true, false] {
        let mut sim = refereed_market(3, 2);
        sim.behaviour("m1").lie_delta = true;
        sim.behaviour("m2").loses_on_purpose = true;
        let job = sim.submit(1, reports::spec(1, 1, REPLAY_ALL), 3_600);
        until_disputed(&mut sim);
        if has_honest_verifier {
            sim.offer("m3", 3);
        }
        let end = (sim.until_closed(job), replay_states(&sim, job), sim.convicted());
        if has_honest_verifier {
            assert_eq!(end, (JobState::Rejected, vec![ReplayState::Unequal], vec!["m1", "m2"]));
        } else {
            assert_eq!(end, (JobState::Settled, vec![ReplayState::Unchecked], vec!["m2"]));
        }
        assert_eq!(sim.world.state.power(sim.world.machine("m1")).unwrap().training_micro_ut, 0);
    }
}

#[test]
fn a_silent_party_forfeits_and_its_deposit_is_frozen_until_it_plays() {
    for is_honest in [true, false] {
        let mut sim = refereed_market(2, 2);
        sim.run("t1", "faucet amount=1MAI");
        let savings = sim.balance("t1").units();
        sim.behaviour("m1").mute_dispute = true;
        sim.behaviour("m1").lie_delta = !is_honest;
        sim.behaviour("m2").lie_replay = is_honest;
        let job = sim.submit(1, reports::spec(1, 1, REPLAY_ALL), 3_600);
        assert_eq!(sim.until_closed(job), JobState::Rejected);
        let row = sim.world.state.disputes().next().unwrap().clone();
        assert!(row.decided_ms - row.opened_ms > OUTAGE_S * 1_000 && !row.cost.is_zero());
        assert_eq!(sim.balance("t1").units(), savings - row.cost.units());

        // The deposit would return an hour after its machine is revoked or no longer offered.
        let machine = sim.world.machine("m1");
        let offers = sim.world.state.open_offers().filter(|offer| offer.machine == machine);
        for offer in offers.map(|offer| offer.id.0).collect::<Vec<_>>() {
            sim.world.names.insert("offer".to_owned(), offer);
            sim.run("t1", "withdraw offer=offer");
        }
        sim.skip(2 * 3_600_000);
        assert!(sim.world.state.is_deposit_frozen(machine));
        assert_eq!((sim.deposit("m1"), sim.convicted()), (DEPOSIT, vec![]));

        sim.behaviour("m1").mute_dispute = false;
        sim.until("the game is over", |sim| {
            sim.world.state.dispute(row.id).unwrap().stage == DisputeStage::Closed
        });
        sim.skip(600_000);
        // An honest machine gets everything back, because nobody challenges it again.
        sim.skip(3_600_000);
        sim.skip(600_000);
        let member = &sim.job(job).members[0];
        let pay = member.price_per_hour.rent_paid(member.trained_ms).unwrap().units();
        let expected = if is_honest { savings + DEPOSIT + pay } else { savings - row.cost.units() };
        assert_eq!(sim.balance("t1").units(), expected);
        assert_eq!(sim.convicted(), [if is_honest { "m2" } else { "m1" }]);
        sim.world.finish();
    }
}

#[test]
fn a_party_that_has_lost_by_silence_cannot_keep_the_coordinators_busy() {
    let mut sim = refereed_market(2, 2);
    (sim.behaviour("m2").lie_replay, sim.behaviour("m2").mute_dispute) = (true, true);
    sim.submit(1, reports::spec(1, 1, REPLAY_ALL), 3_600);
    until_decided(&mut sim);
    (sim.behaviour("m2").mute_dispute, sim.behaviour("m2").withholds_evidence) = (false, true);
    sim.until("a move is refused", |sim| sim.refused.contains(&("m2".to_owned(), "not_your_turn")));
    assert_eq!(sim.world.state.disputes().next().unwrap().hearing, 64);
    assert!(sim.world.state.is_deposit_frozen(sim.world.machine("m2")));
}

#[test]
fn an_outage_below_the_setting_costs_nothing() {
    let mut sim = refereed_market(2, 2);
    sim.run("admin", "propose do=outage seconds=3600");
    sim.behaviour("m2").lie_replay = true;
    let job = sim.submit(1, reports::spec(1, 1, REPLAY_ALL), 3_600);
    until_disputed(&mut sim);
    sim.kill("m1");
    sim.run_for(3_590_000);
    assert_eq!((sim.job(job).state, sim.verdicts()), (JobState::Verifying, vec![None]));
    assert_eq!(sim.world.state.hold(job).unwrap().paid, Money::ZERO);
    sim.revive("m1");
    assert_eq!((sim.until_closed(job), sim.convicted()), (JobState::Settled, vec!["m2"]));
    sim.assert_paid_in_full(job, "m1");
}

#[test]
fn an_outage_of_the_coordinators_is_not_charged_to_a_party() {
    let mut sim = refereed_market(2, 2);
    sim.behaviour("m2").lie_replay = true;
    let job = sim.submit(1, reports::spec(1, 1, REPLAY_ALL), 3_600);
    until_disputed(&mut sim);
    sim.skip(3 * 3_600_000);
    assert_eq!(sim.verdicts(), [None]);
    assert_eq!(sim.until_closed(job), JobState::Settled);
    sim.assert_paid_in_full(job, "m1");
}

#[test]
fn a_provider_whose_artifacts_are_not_stored_is_not_paid_without_a_replay() {
    let mut sim = refereed_market(2, 2);
    sim.stores_artifacts = false;
    sim.behaviour("m2").mute_replay = true;
    let job = sim.submit(1, reports::spec(1, 1, REPLAY_ALL), 3_600);
    assert_eq!(sim.until_closed(job), JobState::Failed);
    assert_eq!((sim.deposit("m1"), sim.convicted()), (DEPOSIT, vec![]));
    check_refunded(&sim, job, CloseReason::Undecided);
}

/// Starts a job in which the older worker `m1` trains alone. The current worker `m2` is elected as the
/// first verifier and does not report yet, and the current worker `m3` will be the second.
fn job_of_older_worker(lies: bool) -> (Sim, JobId) {
    let mut sim = staked_market(4, 2);
    ["m2", "m3"].into_iter().for_each(|name| sim.upgrade(name));
    sim.behaviour("m1").lie_delta = lies;
    let job = start(&mut sim, 1, reports::spec(1, 1, REPLAY_ALL), JobState::Training);
    sim.behaviour("m2").mute_replay = true;
    sim.until("it is verified", |sim| sim.job(job).state == JobState::Verifying);
    sim.offer("m3", 3);
    (sim, job)
}

#[test]
fn a_current_worker_defends_an_older_one() {
    let (mut sim, job) = job_of_older_worker(false);
    (sim.behaviour("m2").mute_replay, sim.behaviour("m2").lie_replay) = (false, true);
    until_decided(&mut sim);
    let row = sim.world.state.disputes().next().unwrap();
    let machines = row.machines().map(|id| sim.name_of(id)).collect::<Vec<_>>();
    assert_eq!(machines, ["m3", "m2", "m1"], "the defender, the challenger and the accused");
    assert_eq!((sim.until_closed(job), sim.convicted()), (JobState::Settled, vec!["m2"]));
    sim.assert_paid_in_full(job, "m1");
}

#[test]
fn an_older_worker_risks_its_pay_but_never_its_deposit() {
    let (mut sim, job) = job_of_older_worker(true);
    sim.behaviour("m2").mute_replay = false;
    sim.behaviour("m3").confirms_anything = true;
    assert_eq!((sim.until_closed(job), sim.convicted()), (JobState::Rejected, vec!["m3"]));
    assert_eq!((sim.standing(job, "m1"), sim.deposit("m1")), (MemberStatus::Guilty, DEPOSIT));
    assert_eq!(sim.job(job).members[0].paid(), Money::ZERO);
}

#[test]
fn older_workers_cannot_outvote_a_verifier_that_plays() {
    let mut sim = staked_market(3, 3);
    sim.upgrade("m1");
    sim.behaviour("m2").lie_delta = true;
    sim.behaviour("m3").confirms_anything = true;
    let job = sim.submit(2, reports::spec(2, 1, REPLAY_ALL), 3_600);
    sim.until_closed(job);
    assert_eq!(sim.count("job.disputed"), 1);
    sim.assert_paid_in_full(job, "m1");
}

#[test]
fn a_job_that_was_open_before_rules_with_disputes_keeps_the_vote() {
    let mut sim = refereed_market(3, 3);
    sim.behaviour("m1").lie_delta = true;
    let before = start(&mut sim, 1, reports::spec(1, 1, REPLAY_ALL), JobState::Training);
    sim.world.keep_votes_in_open_jobs();
    assert_eq!((sim.until_closed(before), subjects(&sim)), (JobState::Rejected, vec![]));
    assert_eq!((sim.standing(before, "m1"), sim.deposit("m1")), (MemberStatus::Guilty, DEPOSIT));

    let after = sim.submit(1, reports::spec(1, 1, REPLAY_ALL), 3_600);
    assert_eq!(sim.until_closed(after), JobState::Rejected);
    sim.assert_convicted(after, "m1");
}

#[test]
fn a_job_that_is_open_at_the_switch_to_the_newest_rules_keeps_its_disputes() {
    let mut sim = refereed_market(3, 3);
    sim.behaviour("m1").lie_delta = true;
    let job = start(&mut sim, 1, reports::spec(1, 1, REPLAY_ALL), JobState::Training);
    sim.world.begin_rules();
    assert_eq!(sim.until_closed(job), JobState::Rejected);
    sim.assert_convicted(job, "m1");
}
