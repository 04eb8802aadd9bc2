//! Measures the engine's speed on a GGUF file, and prints the tokens per second as one JSON object.
//!
//! ```text
//! cargo run --release -p matrixai-inference --example speed -- FILE.gguf THREADS [RUNS]
//! ```
//!
//! Each figure is the best of three runs, with greedy sampling and without prefix reuse or speculation.
//! With `RUNS`, the program measures only the prefill and one shorter answer, that many times.

use matrixai_inference::{
    EngineEvent, EngineLimits, FinishReason, GenerationRequest, InferenceEngine, Model, Sampling,
};
use matrixai_kernels::{
    Unthrottled,
    exact::{InstructionSet, ThreadPool},
};
use matrixai_model::{WeightFile, gguf};
use std::{error::Error, io::Write, path::Path, time::Instant};

const RUNS: usize = 3;
const PREFILL_TOKENS: usize = 512;
const SHORT_PROMPT_TOKENS: usize = 16;
const STREAMS: usize = 16;
/// The length of the answer if `RUNS` is given. `bench/peers/family_speed.py` gives llama.cpp the same.
const SHORT_ANSWER_TOKENS: u32 = 64;

type Outcome<T> = Result<T, Box<dyn Error>>;

fn main() -> Outcome<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (path, threads, runs) = match &arguments[..] {
        [path, threads] => (path, threads, None),
        [path, threads, runs] => (path, threads, Some(runs.parse::<usize>()?)),
        _ => return Err("usage: speed FILE.gguf THREADS [RUNS]".into()),
    };
    let (file, threads) = (WeightFile::map(Path::new(path))?, threads.parse()?);
    let model = Model::load(&gguf::decoder(&file)?, &[file])?;
    let limits = EngineLimits {
        context: PREFILL_TOKENS,
        kv_cache_bytes: u64::MAX,
        batch_sequences: STREAMS,
        batch_tokens: PREFILL_TOKENS,
        reuses_prefixes: false,
    };
    let mut engine =
        InferenceEngine::new(model, ThreadPool::new(InstructionSet::fastest(), threads), limits)?
            .without_speculation();
    let [mut prefill, mut decode, mut streams] = [0.0f64; 3];
    let decoded = if runs.is_some() { SHORT_ANSWER_TOKENS } else { 128 };
    for _ in 0..runs.unwrap_or(RUNS) {
        prefill = prefill.max(measure(&mut engine, 1, PREFILL_TOKENS, 0)?[0]);
        decode = decode.max(measure(&mut engine, 1, SHORT_PROMPT_TOKENS, decoded)?[1]);
        if runs.is_none() {
            streams = streams.max(measure(&mut engine, STREAMS, SHORT_PROMPT_TOKENS, 64)?[1]);
        }
    }
    let streams = match runs {
        Some(_) => String::new(),
        None => format!(r#""decode_16_streams": {streams:.1}, "#),
    };
    writeln!(
        std::io::stdout(),
        r#"{{"decode": {decode:.1}, {streams}"prefill": {prefill:.1}, "threads": {threads}}}"#
    )?;
    Ok(())
}

/// Prefills all prompts in one step, and then runs `decoded` steps. Returns the tokens per second
/// of the two phases.
fn measure(
    engine: &mut InferenceEngine,
    streams: usize,
    prompt: usize,
    decoded: u32,
) -> Outcome<[f64; 2]> {
    let vocabulary = engine.model().decoder().vocabulary as usize;
    for stream in 0..streams {
        let ids = (stream * prompt..(stream + 1) * prompt).map(|index| index * 7919 % vocabulary);
        engine.submit(GenerationRequest {
            prompt: ids.map(|id| id as u32).collect(),
            // The prefill step samples the first token.
            tokens_max: decoded + 1,
            sampling: Sampling { temperature: 0.0, ..Sampling::default() },
            ..GenerationRequest::default()
        })?;
    }
    let start = Instant::now();
    let mut tokens = step(engine)?;
    let (prefill_time, start) = (start.elapsed(), Instant::now());
    while !engine.is_idle() {
        tokens += step(engine)?;
    }
    if tokens != streams * (decoded as usize + 1) {
        return Err("the model's context is too short for this benchmark".into());
    }
    Ok([
        (streams * prompt) as f64 / prefill_time.as_secs_f64(),
        (tokens - streams) as f64 / start.elapsed().as_secs_f64(),
    ])
}

/// Runs a step and returns the number of tokens that it generated.
fn step(engine: &mut InferenceEngine) -> Outcome<usize> {
    let mut tokens = 0;
    for event in engine.step(&mut Unthrottled).map_err(|_| "the step was cancelled")? {
        match event {
            EngineEvent::Token { .. } => tokens += 1,
            EngineEvent::Finished { reason: FinishReason::Failed(why), .. } => {
                return Err(why.into());
            }
            EngineEvent::Prompt { .. } | EngineEvent::Finished { .. } => {}
        }
    }
    Ok(tokens)
}
