//! Known-answer tests for the block writer lottery and the running sum, and statistical tests that
//! seats and income are proportional to weight.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use super::*;
use crate::{test_support::hex, vrf};

/// Returns the public key and VRF output of machine `number`, whose secret key is that byte
/// repeated 32 times.
fn ticket(number: u8, alpha: &Hash) -> ([u8; 32], [u8; OUTPUT_BYTES]) {
    (
        vrf::public_key(&[number; 32]),
        vrf::proof_to_output(&vrf::prove(&[number; 32], alpha)).unwrap(),
    )
}

/// Returns the indices of the machines that are elected to write a block.
fn winners(
    weights: &[u64],
    ticket: impl Fn(usize) -> ([u8; 32], [u8; OUTPUT_BYTES]),
) -> [usize; SEATS] {
    let total = weights.iter().sum();
    let mut best: [Option<(Contender, usize)>; SEATS] = [None; SEATS];
    for (index, weight) in weights.iter().enumerate() {
        let (key, output) = ticket(index);
        for (best, runner) in best.iter_mut().zip(contenders(&key, &output, *weight, total)) {
            if let Some(runner) =
                runner.filter(|runner| best.is_none_or(|(other, _)| runner.beats(&other)))
            {
                *best = Some((runner, index));
            }
        }
    }
    best.map(|best| best.unwrap().1)
}

#[test]
fn logarithms_have_their_known_answers() {
    let answers = [
        0x4100_0000_0000_0000,
        0x3f6a_3fe5_c604_2979,
        0x0100_0000_0000_0000,
        0x03d0_53f6_d260_8969,
    ];
    assert_eq!([0, 1, 1 << 63, 0x1234_5678_9abc_def0].map(log), answers);
    assert!(log(u64::MAX) <= 1);
}

#[test]
fn a_ticket_has_its_known_answer() {
    let mut cluster = [0; 32];
    cluster[..15].copy_from_slice(b"matrixai-devnet");
    let alpha = alpha(&cluster, 7, &std::array::from_fn(|at| at as u8), &sha256(&[b"snapshot"]));
    assert_eq!(hex(&alpha), "a991f73f603da34383e31b27cd11d439b9407ef9778b60b2e2465694ea60a08b");
    let seed = crate::test_support::unhex(
        "9d61b19deffd5a60ba844af492ec2cc44449c5697b326919703bac031cae7f60",
    );
    let output = vrf::proof_to_output(&vrf::prove(&seed.try_into().unwrap(), &alpha)).unwrap();
    assert_eq!(logs(&output)[0], 0x0104_a712_3791_7d0e);
}

#[test]
fn races_have_their_known_orders() {
    assert!(
        hex(&ticket(1, &sha256(&[b"draw 1"])).1).starts_with("f1b81aab74d0e4bc9100db07ec7ccd28")
    );
    for (draw, orders) in [
        ("draw 1", ["15342", "52431", "25143", "54213"]),
        ("draw 2", ["52431", "25341", "45321", "31452"]),
    ] {
        let alpha = sha256(&[draw.as_bytes()]);
        for (seat, wanted) in orders.into_iter().enumerate() {
            let runner = |(number, weight)| {
                let (key, output) = ticket(number, &alpha);
                (number, Contender { key, weight, log: logs(&output)[seat] })
            };
            let all: Vec<_> = (1..).zip([300, 500, 700, 1_100, 1_900]).map(runner).collect();
            let mut order = all.clone();
            order.sort_by_key(|(_, runner)| {
                all.iter().filter(|(_, other)| other.beats(runner)).count()
            });
            assert_eq!(
                order.iter().map(|(number, _)| number.to_string()).collect::<String>(),
                wanted
            );
        }
    }
}

#[test]
fn the_extremes_neither_overflow_nor_tie() {
    let slow = Contender { key: [1; 32], weight: WEIGHT_MAX, log: log(0) };
    assert!(slow.beats(&Contender { key: [2; 32], ..slow }) && !slow.beats(&slow));
    assert!(!slow.is_promising(WEIGHT_MAX) && !slow.is_promising(u64::MAX));
    assert!(Contender { log: log(1), ..slow }.is_promising(WEIGHT_MAX));
    assert!(!Contender { weight: 0, log: 0, ..slow }.is_promising(0));
}

#[test]
fn seats_go_by_weight_in_two_thousand_draws_of_real_proofs() {
    let weights = [1, 30, 80, 150, 300, 600, 1_000, 2_000, 3_500, 6_000];
    let mut won = [0.0_f64; 10];
    for draw in 0..2_000_u64 {
        let alpha = sha256(&[&draw.to_le_bytes()]);
        winners(&weights, |index| ticket(index as u8, &alpha))
            .into_iter()
            .for_each(|index| won[index] += 1.0);
    }
    let expected =
        weights.map(|weight| 8_000.0 * weight as f64 / weights.iter().sum::<u64>() as f64);
    let chi2 = won
        .iter()
        .zip(expected)
        .map(|(won, expected)| (won - expected).powi(2) / expected)
        .sum::<f64>()
        / 9.0;
    println!("chi²/dof {chi2:.2}");
    assert!((0.23..=2.2).contains(&chi2), "chi²/dof {chi2}: {won:?}");
}

/// This test uses hashes in place of VRF outputs, which are equally uniform but a hundred times as
/// expensive.
#[test]
fn a_machine_split_into_a_hundred_has_the_same_seats_and_income() {
    const BLOCKS: u64 = 2_000;
    const REWARD: u128 = 1_000_000;
    let earned = |machines: usize| {
        let weights = [vec![20_000 / machines as u64; machines], vec![8_000; 10]].concat();
        let (mut seats, mut running) = (0, RunningSum::default());
        for block in 0..BLOCKS {
            let ticket = |index: usize| {
                let hash =
                    sha256(&[&block.to_le_bytes(), &index.to_le_bytes(), &machines.to_le_bytes()]);
                ([index as u8; 32], [hash, hash].as_flattened().try_into().unwrap())
            };
            seats += winners(&weights, ticket).into_iter().filter(|index| *index < machines).count()
                as u128;
            running.raise(REWARD - 4 * REWARD / 10, 100_000);
        }
        let by_weight = weights[..machines]
            .iter()
            .map(|weight| RewardPosition::default().settle(*weight, &running));
        (seats as f64, (seats * REWARD / 10 + by_weight.sum::<u128>()) as f64)
    };
    let (one, hundred) = (earned(1), earned(100));
    // This is the standard deviation of the difference between two win counts, each over 8,000
    // races with a win probability of 0.2.
    let sigma = (2.0 * 8_000.0 * 0.2 * 0.8_f64).sqrt();
    println!(
        "seats and income of one machine {one:?}, of a hundred {hundred:?}; σ of seats {sigma:.0}"
    );
    assert!((one.0 - hundred.0).abs() <= 3.0 * sigma, "{one:?} and {hundred:?}");
    assert!(
        (one.1 - hundred.1).abs() <= 3.0 * sigma * REWARD as f64 / 10.0,
        "{one:?} and {hundred:?}"
    );
}

#[test]
fn the_running_sum_has_its_known_answers() {
    let (mut running, mut rows) = (RunningSum::default(), [RewardPosition::default(); 3]);
    let mut block = |total| {
        assert!(running.raise(603, total));
        running
    };
    let (first, second, third) = (block(15), block(15), block(22));
    let figures = [first, second, third].map(|of| (of.sum, of.carried));
    assert_eq!(figures, [(172_657_685_299, 3), (345_315_370_598, 6), (463_036_519_665, 20)]);
    assert_eq!(rows[0].settle(3, &second), 241);
    assert_eq!(
        [rows[0].settle(10, &third), rows[1].settle(5, &third), rows[2].settle(7, &third)],
        [274, 539, 754]
    );
    assert!(!running.raise(603, 0) && running == third);
}

#[test]
fn nothing_is_lost_while_weights_change_and_all_money_is_shared_out() {
    let (mut running, mut rows) = (RunningSum::default(), [(0_u64, RewardPosition::default()); 7]);
    let (mut shared, mut paid) = (0, 0);
    for block in 0..20_000_u64 {
        let random = u64::from_le_bytes(*sha256(&[&block.to_le_bytes()]).first_chunk().unwrap());
        let (weight, settled) = &mut rows[random as usize % 7];
        paid += settled.settle(*weight, &running);
        *weight = (random >> 2).checked_shr(random as u32 % 90).unwrap_or(0);
        let amount = (10_u128.pow(27) / 8_000) >> (block / 4_000);
        if running.raise(amount, rows.iter().map(|(weight, _)| u128::from(*weight)).sum()) {
            shared += amount;
        }
        let owed: u128 = rows.iter().map(|(weight, settled)| settled.owed(*weight, &running)).sum();
        assert_eq!(shared << FRACTION_BITS, (paid << FRACTION_BITS) + owed + running.carried);
    }
}
