//! Tests of the scheduler: whole jobs in the simulation, and single rules with scripted events.
#![allow(clippy::disallowed_methods, reason = "no other machine reproduces the values of a test")]

mod simulation;

use matrixai_gradients::dealing::{BatchProfile, Deal, Dealer, ReadyReport};
use matrixai_protocol::philox::Draw;
use simulation::{Fault, Host, Sampling, Scenario, StepTrace, run, uniform};

/// Three unlike machines that need about 18 s for a step, with free transfers.
fn typical() -> Scenario {
    let host = |gflops| Host {
        gflops,
        rated_gflops: gflops / 1.5,
        up_mbit: 50.0,
        down_mbit: 50.0,
        delay_ms: 20.0,
    };
    Scenario {
        hosts: [80.0, 50.0, 25.0].map(host).to_vec(),
        steps: 48,
        batch: 16,
        tokens: (100, 300),
        ops_per_token: 0.87e9,
        update_ops: 0.0,
        share_mbit: 0.0,
        total_mbit: 0.0,
        aggregator_mbit: 1_000.0,
        sum_ms: 0.0,
        jitter: 0.1,
        sampling: Sampling::NONE,
        checks: false,
        faults: Vec::new(),
    }
}

fn duration_ms(trace: &[StepTrace]) -> f64 {
    trace.iter().map(|step| step.ms).sum()
}

/// Returns the time that the steps would take on one machine of this speed.
fn ideal_ms(scenario: &Scenario, trace: &[StepTrace], gflops: f64) -> f64 {
    let tokens: f64 = trace.iter().map(|step| step.work_tokens).sum();
    tokens * scenario.ops_per_token / gflops / 1e6
}

#[track_caller]
fn assert_efficiency(scenario: &Scenario, trace: &[StepTrace], gflops: f64, least: f64) {
    let efficiency = ideal_ms(scenario, trace, gflops) / duration_ms(trace);
    assert!(efficiency > least, "{efficiency}");
}

#[test]
fn unlike_machines_are_used_in_proportion_to_their_speed() {
    assert_efficiency(&typical(), &run(&typical()), 155.0, 0.96);
}

#[test]
fn false_benchmarks_are_corrected_within_the_first_step() {
    let mut scenario = typical();
    (scenario.hosts[0].rated_gflops, scenario.hosts[2].rated_gflops) = (20.0, 200.0);
    let trace = run(&scenario);
    assert_efficiency(&scenario, &trace[..1], 155.0, 0.8);
    assert_efficiency(&scenario, &trace[1..], 155.0, 0.96);
}

#[test]
fn steps_of_twenty_milliseconds_are_divided_well() {
    let mut scenario = Scenario { ops_per_token: 1e6, ..typical() };
    scenario.hosts.iter_mut().for_each(|host| host.delay_ms = 0.1);
    assert_efficiency(&scenario, &run(&scenario)[2..], 155.0, 0.92);
}

#[test]
fn a_large_batch_is_divided_among_many_machines() {
    let mut scenario = Scenario { batch: 1024, steps: 3, ..typical() };
    scenario.hosts = scenario.hosts.into_iter().cycle().take(33).collect();
    assert_efficiency(&scenario, &run(&scenario), 11.0 * 155.0, 0.98);
}

#[test]
fn checks_are_finished_within_a_segment_at_little_more_than_their_own_cost() {
    let scenario = Scenario { checks: true, steps: 64, ..typical() };
    let trace = run(&scenario);
    assert!(trace[15].backlog_tokens > 2_000.0);
    assert_eq!([30, 46, 62].map(|step| trace[step].backlog_tokens), [0.0; 3]);
    assert_efficiency(&scenario, &trace[16..], 155.0, 0.96 * 16.0 / 17.0);
}

#[test]
fn a_dead_machine_costs_its_share_and_a_few_seconds() {
    for (fault, index) in [Fault::Freeze, Fault::Disconnect].into_iter().cycle().zip([0, 0, 2, 2]) {
        for at_ms in (40_000..58_000).step_by(1_500).map(f64::from) {
            let scenario = Scenario { steps: 6, faults: vec![(at_ms, index, fault)], ..typical() };
            let (trace, lost) = (run(&scenario), scenario.hosts[index].gflops);
            let first = trace.iter().position(|step| step.tokens[index] == 0).unwrap_or(0);
            let excess_ms =
                trace[first].ms - ideal_ms(&scenario, &trace[first..=first], 155.0 - lost);
            assert!(excess_ms < 4_000.0, "{fault:?} of {index} at {at_ms}: {excess_ms}");
            assert_efficiency(&scenario, &trace[first + 1..], 155.0 - lost, 0.95);
        }
    }
}

#[test]
fn a_machine_that_is_too_slow_gets_nothing_until_a_probe_shows_its_recovery() {
    let faults = vec![(30_000.0, 1, Fault::Speed(0.01)), (300_000.0, 1, Fault::Speed(100.0))];
    let scenario = Scenario { faults, ..typical() };
    let trace = run(&scenario);
    assert!(trace[2..10].iter().all(|step| step.tokens[1] == 0));
    assert_efficiency(&scenario, &trace[5..10], 105.0, 0.95);
    assert_efficiency(&scenario, &trace[26..], 155.0, 0.95);
}

/// Three equal machines in GRPO, which need 7 s for a group with advantages and 2.3 s for another.
fn grpo(skip_probability: f64) -> Scenario {
    Scenario {
        hosts: vec![Host { gflops: 30.0, ..typical().hosts[1] }; 3],
        batch: 24,
        tokens: (230, 250),
        share_mbit: 20.0,
        total_mbit: 25.0,
        sampling: Sampling { work: 0.33, skip_probability },
        ..typical()
    }
}

#[test]
fn examples_of_unpredictable_cost_cause_few_additional_shares_and_little_repeated_work() {
    for scenario in [0.3, 0.65, 0.9].map(grpo) {
        let trace = run(&scenario);
        let shares: usize = trace.iter().map(|step| step.shares).sum();
        assert!(shares < 5 * trace.len(), "{shares}");
        let repeated: u32 = trace.iter().map(|step| step.starts - scenario.batch).sum();
        assert!(repeated < scenario.steps * scenario.batch / 100, "{repeated}");
        assert_efficiency(&scenario, &trace, 90.0, 0.88);
    }
}

#[test]
fn examples_of_unpredictable_cost_do_not_bias_the_measured_speeds() {
    for (batch, skip_probability) in [(24, 0.3), (24, 0.65), (8, 0.3)] {
        let scenario = Scenario { batch, steps: 96, ..grpo(skip_probability) };
        let trace = run(&scenario);
        let tokens: u64 = trace.iter().flat_map(|step| &step.tokens).sum();
        let ms_per_token = ideal_ms(&scenario, &trace, 30.0) / tokens as f64;
        for index in 0..3 {
            let measured =
                trace.iter().map(|step| 1e3 / step.tokens_per_s[index].expect("a speed"));
            let ratio = measured.sum::<f64>() / trace.len() as f64 / ms_per_token;
            assert!((0.93..1.07).contains(&ratio), "{batch}, {skip_probability}: {ratio}");
        }
    }
}

#[test]
fn a_frozen_machine_is_noticed_although_the_cost_of_examples_is_unpredictable() {
    for at_ms in (100_000..140_000).step_by(2_500).map(f64::from) {
        let scenario = Scenario { steps: 6, faults: vec![(at_ms, 0, Fault::Freeze)], ..grpo(0.65) };
        for step in run(&scenario).chunks(1) {
            let excess_ms = duration_ms(step) - ideal_ms(&scenario, step, 60.0);
            assert!(excess_ms < 15_000.0, "at {at_ms}: {excess_ms}");
        }
    }
}

#[test]
fn every_step_completes_whatever_the_speeds_delays_and_faults() {
    let rng = &mut Draw::new(&[3; 32], 0);
    for _ in 0..120 {
        let mut scenario = Scenario { steps: 12, jitter: 0.95, checks: true, ..typical() };
        (scenario.batch, scenario.share_mbit) = (1 + rng.below(24) as u32, uniform(rng, 0.0, 40.0));
        scenario.ops_per_token = 10f64.powf(uniform(rng, 6.0, 9.5));
        if rng.below(2) == 0 {
            scenario.sampling = Sampling { work: 0.1, skip_probability: uniform(rng, 0.0, 1.0) };
        }
        for (index, host) in scenario.hosts.iter_mut().enumerate() {
            (host.rated_gflops, host.delay_ms) =
                (uniform(rng, 1.0, 900.0), uniform(rng, 0.0, 400.0));
            let faults = [Fault::Speed(0.05), Fault::Freeze, Fault::Disconnect];
            let fault = faults[rng.below(index as u64 + 1) as usize];
            scenario.faults.push((uniform(rng, 0.0, 60_000.0), index, fault));
        }
        assert_eq!(run(&scenario).len(), 12);
    }
}

const A: [u8; 20] = [1; 20];
const B: [u8; 20] = [2; 20];

/// Returns a dealer for four examples and two equal members that need 10 ms per token.
fn dealer() -> Dealer {
    let profile = BatchProfile { batch: 4, tokens_max: 100, mean_tokens: 50, ops_per_token: 1e7 };
    let mut dealer = Dealer::new(profile);
    [A, B].into_iter().for_each(|machine| dealer.admit(machine, 1_000_000_000, true));
    dealer.set_limit(100);
    dealer
}

fn report(step: u32) -> ReadyReport {
    let tokens = vec![10, 20, 30, 40];
    ReadyReport { step, next_tokens: tokens.clone(), tokens, backlog_tokens: 0 }
}

fn deal_both(dealer: &mut Dealer, step: u32) -> Vec<Deal> {
    dealer.begin(step, 0.0);
    [A, B].into_iter().for_each(|machine| dealer.ready(machine, report(step), 0.0));
    dealer.poll(0.0)
}

fn examples(deals: &[Deal]) -> Vec<([u8; 20], &[u32])> {
    deals.iter().map(|deal| (deal.machine, &deal.examples[..])).collect()
}

#[test]
fn the_first_deal_waits_briefly_and_later_ones_need_no_round_trip() {
    let mut dealer = dealer();
    dealer.ready(A, report(0), 0.0);
    assert_eq!(dealer.poll(2_999.0), []);
    assert_eq!(examples(&dealer.poll(3_000.0)), [(A, &[3, 2, 1, 0][..])]);
    dealer.begin(1, 4_000.0);
    assert_eq!(examples(&dealer.poll(4_000.0)), [(A, &[3, 2, 1, 0][..])]);
    dealer.begin(2, 5_000.0);
    assert_eq!(dealer.poll(5_000.0), [], "a member that is two totals behind gets nothing");
}

#[test]
fn invalid_token_counts_are_replaced_by_the_mean() {
    for tokens in [vec![1, 2, 3], vec![1, 2, 3, 101], vec![0, 1, 2, 3]] {
        let mut dealer = dealer();
        dealer.ready(A, ReadyReport { tokens, ..report(0) }, 0.0);
        dealer.poll(3_000.0);
        assert_eq!(dealer.tokens_of(&[0, 1, 2, 3]), 200);
    }
}

#[test]
fn an_enormous_backlog_takes_at_most_half_a_step() {
    let mut dealer = dealer();
    for machine in [A, B] {
        dealer.ready(machine, ReadyReport { backlog_tokens: u64::MAX, ..report(0) }, 0.0);
    }
    let deals = dealer.poll(0.0);
    assert_eq!(Vec::from_iter(deals.iter().map(|deal| dealer.tokens_of(&deal.examples))), [40, 60]);
}

#[test]
fn the_first_complete_share_wins_a_race_against_an_overdue_member() {
    for winner in [A, B] {
        let mut dealer = dealer();
        let deals = deal_both(&mut dealer, 0);
        assert_eq!(examples(&deals), [(A, &[3, 0][..]), (B, &[2, 1][..])]);
        let generation = deals[0].generation;
        dealer.started(A, generation, 3, false, 0.0);
        dealer.started(B, generation, 2, false, 0.0);
        dealer.started(B, generation, 1, true, 300.0);
        dealer.started(A, generation, 0, true, 400.0);
        assert!(dealer.offer(B, generation, &[1, 2], 500.0));
        assert_eq!(dealer.poll(2_400.0), []);
        assert_eq!(examples(&dealer.poll(2_600.0)), [(B, &[3, 0][..])]);
        dealer.started(B, generation, 3, false, 2_600.0);
        assert_eq!(dealer.poll(2_600.0), []);
        assert!(dealer.offer(winner, generation, &[0, 3], 3_100.0) && dealer.is_covered());
        let loser = if winner == A { B } else { A };
        assert!(!dealer.offer(loser, generation, &[0, 3], 3_100.0));
        assert!(dealer.poll(3_100.0).iter().any(|deal| deal.generation != generation));
    }
}

#[test]
fn an_example_is_timed_if_the_member_sends_its_share_early() {
    let mut dealer = dealer();
    let generation = deal_both(&mut dealer, 0)[0].generation;
    dealer.started(A, generation, 3, false, 0.0);
    [2_000.0, 3_000.0].into_iter().for_each(|ms| dealer.block_received(A, generation, ms));
    assert!(dealer.offer(A, generation, &[3], 3_000.0));
    assert_eq!(dealer.tokens_per_s(A), Some(20.0));
}

#[test]
fn a_member_that_keeps_wasting_work_is_suspended_unless_it_is_the_only_one() {
    let mut dealer = dealer();
    for step in 0..3 {
        let deals = deal_both(&mut dealer, step);
        assert!(!dealer.offer(B, deals[1].generation, &deals[0].examples, 0.0));
    }
    assert_eq!(examples(&deal_both(&mut dealer, 3)), [(A, &[3, 2, 1, 0][..])]);
    dealer.disconnect(A);
    assert_eq!(examples(&dealer.poll(0.0)), [(B, &[3, 2, 1, 0][..])]);
    assert_eq!(deal_both(&mut dealer, 20).len(), 2);
}
