//! Measures the referee on the largest steps of an 8B model, for `bench/disputes.py`.

use super::{
    answers,
    models::{Model, llama},
};
use crate::{Computer, Player, TextRules, evidence::Evidence, judge, value::Bytes};
use matrixai_kernels::{Unthrottled, exact::WeightFormat};
use matrixai_protocol::language::Decoder;
use std::{fs, sync::Arc, time::Instant};

const TOKENS: u32 = 4_096;
const THREADS: usize = 2;

/// Returns a figure of `/proc/self/status` in bytes.
fn memory_bytes(field: &str) -> usize {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(field)).unwrap();
    line.split_whitespace().next().unwrap().parse::<usize>().unwrap() << 10
}

/// No unit spans two layers, so one layer of Llama 3 8B has the same units as 32. All its matrices
/// are in Q6_K, which is the larger of the two formats in a Q4_K_M file.
#[test]
#[ignore = "it takes minutes, and needs the process to itself"]
#[allow(clippy::print_stdout)]
fn the_largest_steps_of_an_8b_model_fit_the_referee() {
    let (vocabulary, inner) = (128_256, 14_336);
    let shape = Decoder {
        vocabulary,
        inner,
        layers: 1,
        heads: 32,
        key_heads: 8,
        head_width: 128,
        positions: TOKENS,
        tied: true,
        ..llama(4_096)
    };
    let work = answers::one_token(
        Model::of_shape("llama", &shape, WeightFormat::Q6K),
        TOKENS as usize - 1,
    );
    let machine = || Computer::new(THREADS, TextRules::Given(Arc::new(answers::NoRepetition)));
    let player = || Player::new(work.honest.clone(), Box::new(work.files.clone()), machine());
    let leaves = player().leaves(&mut Unthrottled).unwrap();
    let mut chosen = vec![
        leaves.iter().max_by_key(|leaf| leaf.input_bytes),
        leaves.iter().max_by_key(|leaf| leaf.ops),
    ];
    chosen.dedup();
    // A refused request would have only trivial steps. The attention reads all hidden states.
    let hidden_bytes = 4 * shape.width as usize * (TOKENS as usize - 1);
    assert!(chosen[0].is_some_and(|leaf| leaf.input_bytes > hidden_bytes), "{chosen:?}");
    let (mut input_bytes, mut peak_bytes, mut seconds) = (0, 0, 0.0_f64);
    for leaf in chosen.into_iter().flatten() {
        let (mut player, mut rounds) = (player(), Vec::new());
        for round in 0..=leaf.path.len() {
            let truth =
                Bytes::from(player.play(&leaf.path[..round], &mut Unthrottled).unwrap().evidence);
            // The challenger differs in exactly the entry that leads to the leaf.
            let lie = leaf.path.get(round).map(|index| {
                let mut lie = Evidence::decode(&truth).unwrap();
                *lie.steps[*index as usize].last_mut().unwrap() ^= 1;
                Bytes::from(lie.encode())
            });
            rounds.push([Some(truth), lie]);
        }
        drop(player);
        let evidence_bytes: usize =
            rounds.iter().flatten().flatten().map(|of| of.bytes().len()).sum();
        // This resets the peak of the resident memory to its current value.
        fs::write("/proc/self/clear_refs", "5").unwrap();
        let (before_bytes, started) = (memory_bytes("VmRSS:"), Instant::now());
        let finding = judge(&work.honest, &rounds, &mut machine(), &mut Unthrottled).unwrap();
        seconds = seconds.max(started.elapsed().as_secs_f64());
        peak_bytes = peak_bytes.max(memory_bytes("VmHWM:") - before_bytes + evidence_bytes);
        input_bytes = input_bytes.max(evidence_bytes);
        assert!(
            finding.challenger && !finding.defender && finding.text.contains("recomputed"),
            "{finding:?}"
        );
    }
    println!(
        "figure: {} MiB of input, {} MiB of memory and {seconds:.1} s",
        input_bytes >> 20,
        peak_bytes >> 20
    );
    assert!(input_bytes <= 1 << 30 && peak_bytes <= 4 << 30 && seconds <= 300.0);
}
