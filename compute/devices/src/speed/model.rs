//! Times a whole Llama with random Q4_K weights through the inference engine, by the host's clock.
//! The times include attention, the download of the logits, and sampling.

use super::scale::SpeedScale;
use matrixai_inference::{
    EngineEvent, EngineLimits, FinishReason, GenerationRequest, InferenceEngine, InferenceError,
    Model, Sampling,
};
use matrixai_kernels::{
    Unthrottled,
    exact::{InstructionSet, ThreadPool, WeightFormat},
    gpu::exact::{ComputeDevice, DeviceError, ExactGpu, Variant},
};
use matrixai_model::{ModelLoadError, WeightFile, gguf};
use matrixai_protocol::Hash;
use std::{fmt, time::Instant};

/// The memory that [`measure_model`] needs on the host, where it generates the model's file.
pub const MODEL_HOST_BYTES: u64 = 10 << 30;

const VALID: &str = "the measured model is valid";
/// The number of blocks after which a tensor's weights repeat. It is prime, so that rows differ.
const PERIOD: usize = 4_093;

/// The speeds of one sequence with the baseline, and with the variants that the device has chosen.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ModelSpeed {
    pub baseline: TokenRates,
    pub chosen: TokenRates,
    /// Whether both gave the same logits for a prefill and the tokens after it.
    pub agrees: bool,
}

/// The tokens per second of a prefill, and of decoding after it.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct TokenRates {
    pub prefill: f64,
    pub decoding: f64,
}

impl fmt::Display for ModelSpeed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { baseline, chosen, agrees } = self;
        write!(
            f,
            "a whole Q4K model in tokens/s: prefill {:.0} (baseline {:.0}), decoding {:.1} \
             (baseline {:.1}); the logits of the variants {}",
            chosen.prefill,
            baseline.prefill,
            chosen.decoding,
            baseline.decoding,
            if *agrees { "agree" } else { "DIFFER" }
        )
    }
}

/// Measures a whole model, which at the full scale needs about 5 GB of the GPU's memory.
///
/// # Errors
/// Fails if the GPU does, or has too little free memory.
pub fn measure_model(gpu: &ExactGpu, scale: SpeedScale) -> Result<ModelSpeed, DeviceError> {
    let writer = gguf::periodic_model("llama", &scale.decoder(), WeightFormat::Q4K, 1, PERIOD);
    let file = WeightFile::from(writer.expect(VALID).finish());
    let (baseline, expected) = measure(gpu.forcing(Variant::Baseline), scale, &file)?;
    let (chosen, found) = measure(gpu.clone(), scale, &file)?;
    Ok(ModelSpeed { baseline, chosen, agrees: found == expected })
}

fn measure(
    gpu: ExactGpu,
    scale: SpeedScale,
    file: &WeightFile,
) -> Result<(TokenRates, Hash), DeviceError> {
    let (mut engine, prompt) = (load(gpu, scale, file)?, scale.prompt_tokens());
    let (mut best, decoded) = (TokenRates::default(), prompt / 8);
    for _ in 0..scale.runs().min(3) {
        let (rates, _) = generate(&mut engine, [prompt, decoded], false)?;
        best.prefill = best.prefill.max(rates.prefill);
        best.decoding = best.decoding.max(rates.decoding);
    }
    // Hashing the logits takes longer than a fast GPU needs for them, so it is not timed.
    Ok((best, generate(&mut engine, [prompt, decoded.min(8)], true)?.1))
}

fn load(
    gpu: ExactGpu,
    scale: SpeedScale,
    file: &WeightFile,
) -> Result<InferenceEngine, DeviceError> {
    let (decoder, device) = (gguf::decoder(file).expect(VALID), ComputeDevice::Gpu(gpu));
    let (files, layers) = (std::slice::from_ref(file), 0..decoder.layers as usize);
    let model = match Model::load_layers(&device, &decoder, files, layers) {
        Err(ModelLoadError::Device(error)) => return Err(error),
        loaded => loaded.expect(VALID),
    };
    let limits = EngineLimits {
        context: decoder.positions as usize,
        kv_cache_bytes: u64::MAX,
        batch_sequences: 1,
        batch_tokens: scale.prompt_tokens(),
        reuses_prefixes: false,
    };
    match InferenceEngine::new(model, ThreadPool::new(InstructionSet::fastest(), 1), limits) {
        Err(InferenceError::Device(error)) => Err(error),
        created => Ok(created.expect(VALID).without_speculation()),
    }
}

/// Prefills a prompt in one step, which also samples the first token, and then decodes greedily.
fn generate(
    engine: &mut InferenceEngine,
    [prompt, decoded]: [usize; 2],
    hashes_logits: bool,
) -> Result<(TokenRates, Hash), DeviceError> {
    let vocabulary = engine.model().decoder().vocabulary;
    let request = GenerationRequest {
        prompt: (0..prompt as u32).map(|index| index * 7_919 % vocabulary).collect(),
        tokens_max: decoded as u32 + 1,
        sampling: Sampling { temperature: 0.0, ..Sampling::default() },
        hashes_logits,
        ..GenerationRequest::default()
    };
    engine.submit(request).expect(VALID);
    let (mut times, mut end) = (vec![Instant::now()], None);
    while !engine.is_idle() {
        let Ok(events) = engine.step(&mut Unthrottled) else { break };
        for event in events {
            match event {
                EngineEvent::Token { .. } => times.push(Instant::now()),
                EngineEvent::Finished { reason, logits_hash, .. } => {
                    end = Some((reason, logits_hash))
                }
                EngineEvent::Prompt { .. } => {}
            }
        }
    }
    engine.model().confirm()?;
    let (reason, hash) = end.expect("only a device's failure stops the engine");
    let (&[start, first, .., last], false) =
        (&times[..], matches!(reason, FinishReason::Failed(_)))
    else {
        return Err(DeviceError::WrongAnswer(format!("a generation, which ends with {reason:?}")));
    };
    let rates = TokenRates {
        prefill: prompt as f64 / (first - start).as_secs_f64(),
        decoding: (times.len() - 2) as f64 / (last - first).as_secs_f64(),
    };
    Ok((rates, hash))
}
