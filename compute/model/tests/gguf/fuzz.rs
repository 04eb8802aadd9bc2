//! Fuzz tests with seeded mutations of valid files. No input may make the reader panic or run
//! slowly, or make it report more values than the file's size can hold.

use crate::{
    extended,
    support::{ARCHITECTURES, f32_bytes, load, small_model, values},
};
use matrixai_kernels::exact::WeightFormat;
use matrixai_model::{WeightFile, gguf::GgufMetadata, rope::RopeTable, weights};
use matrixai_protocol::philox::Draw;
use std::time::{Duration, Instant};

const CASES: u32 = 20_000;
/// The time limit for a file of a few kilobytes. A loop over an unchecked count would take longer.
const LONGEST: Duration = Duration::from_secs(2);
/// The numbers at which a count, a dimension, a type or an offset changes its meaning.
const EDGES: [u64; 16] = [
    0,
    1,
    2,
    8,
    9,
    31,
    32,
    256,
    1 << 14,
    1 << 22,
    1 << 24,
    0x7f80_0000,
    u32::MAX as u64,
    1 << 32,
    1 << 63,
    u64::MAX,
];

fn original(architecture: &str) -> Vec<u8> {
    let key = |name: &str| format!("{architecture}.{name}");
    small_model(architecture, 1)
        .texts("tokenizer.ggml.tokens", &["a", "é", "<s>", "🦊"])
        .integers("tokenizer.ggml.token_type", &[1, 1, 3, 1])
        .numbers("tokenizer.ggml.scores", &[0.0, -1.0, 0.0, -2.0])
        .integer("general.alignment", 32)
        .integer(&key("attention.sliding_window"), 16)
        .integer(&key("attention.sliding_window_pattern"), 2)
        .integer(&key("rope.dimension_count"), 8)
        .text(&key("rope.scaling.type"), "yarn")
        .number(&key("rope.scaling.factor"), 4.0)
        .integer(&key("rope.scaling.original_context_length"), 1024)
        .tensor("rope_freqs.weight", &[4], WeightFormat::F32, &f32_bytes(&[1.0, 2.0, 4.0, 8.0]))
        .finish()
}

fn mutated(bytes: &[u8], draw: &mut Draw) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    for _ in 0..=draw.below(2) {
        // Most mutations are aimed at the header, which takes about the first 2,000 bytes.
        let span = if draw.below(8) == 0 { bytes.len() } else { bytes.len().min(2_000) };
        let at = draw.below(span as u64) as usize;
        let edge = EDGES[draw.below(EDGES.len() as u64) as usize].to_le_bytes();
        match draw.below(8) {
            0 => bytes.truncate(at.max(1)),
            1 => drop(bytes.splice(at..at, edge)),
            2 | 3 => bytes[at] ^= 1 << draw.below(8),
            4 => bytes[at] = draw.next_u32() as u8,
            choice => {
                let width = if choice == 5 { 8 } else { 4 };
                bytes[at..].iter_mut().zip(&edge[..width]).for_each(|(old, new)| *old = *new);
            }
        }
    }
    bytes
}

/// Reads everything that the file offers, and returns whether it holds a whole model.
fn read_all(file: &WeightFile) -> bool {
    if let Ok(metadata) = GgufMetadata::parse(file.bytes()) {
        for key in ["tokens", "token_type", "scores"].map(|name| format!("tokenizer.ggml.{name}")) {
            drop((metadata.texts(&key), metadata.integers(&key), metadata.numbers(&key)));
        }
    }
    let tensors = weights::tensors(file).unwrap_or_default();
    // No format stores a value in less than half a byte.
    let count: usize = tensors.iter().map(|tensor| tensor.shape.iter().product::<usize>()).sum();
    assert!(count <= 2 * file.bytes().len());
    tensors.iter().for_each(|tensor| drop(values(tensor)));
    let Ok(decoder) = load(file) else { return false };
    decoder.attention_kinds().iter().for_each(|kind| RopeTable::new(kind).extend_to(2));
    true
}

#[test]
fn mutated_files_are_read_or_refused_quickly() {
    let extended = extended::models().map(|(name, of)| extended::file(name, &of).finish());
    let (originals, mut accepted) = ([&ARCHITECTURES.map(original)[..], &extended].concat(), 0);
    for case in 0..CASES {
        let original = &originals[case as usize % originals.len()];
        let (file, start) =
            (mutated(original, &mut Draw::new(&[0; 32], case)).into(), Instant::now());
        accepted += u32::from(read_all(&file));
        assert!(start.elapsed() < LONGEST, "case {case}");
    }
    // The test says little unless the mutations reach both outcomes.
    assert!((CASES / 50..CASES / 2).contains(&accepted), "{accepted} files were accepted");
}

#[test]
fn every_truncation_is_refused() {
    let whole = original("llama");
    assert!(read_all(&whole.clone().into()));
    // The file ends with 16 bytes of padding after its last tensor.
    for length in 0..whole.len() - 16 {
        assert!(!read_all(&whole[..length].to_vec().into()), "{length} bytes");
    }
}
