//! Small trainings and generations whose hashes must be the same on every device.

use matrixai_inference::{
    EngineEvent, EngineLimits, GenerationRequest, InferenceEngine, InferenceError, Model, Sampling,
};
use matrixai_kernels::{
    Stopped, Unthrottled,
    exact::{InstructionSet, ThreadPool, WeightFormat},
    gpu::exact::{ComputeDevice, DeviceError, ExactGpu},
};
use matrixai_language::{
    steps::{checkpoint::StepCheckpoint, share::Share},
    tokens::Example,
    transformer::{ExamplePlace, Transformer},
};
use matrixai_model::{ModelLoadError, WeightFile, gguf, plan::Plan, samples};
use matrixai_protocol::{
    Hash, Sha256,
    language::{
        AdamW, AttentionKind, BaseModel, Decoder, DecoderFeatures, E12, Family, LanguageSpec, Lora,
        ModelFile, Precision, RateDecay, RateSchedule, TrainingOptions,
    },
    philox::Draw,
};

const VALID: &str = "a trial's model is valid";
const RATE: f32 = 0.01;

/// A model with random weights, and the texts that it is trained on and continues.
#[derive(Debug, Clone)]
pub struct Trial {
    pub name: String,
    pub decoder: Decoder,
    /// The format of a Llama's weights in a GGUF file, or `None` for f32 in a safetensors file.
    pub format: Option<WeightFormat>,
    /// Whether LoRA adapters are trained and applied, instead of all weights.
    pub has_adapter: bool,
    /// The options of the training, whose precision the generation has too.
    pub options: TrainingOptions,
    /// The number of tokens of each text.
    pub lengths: Vec<usize>,
    /// The instruction set of the computations on the CPU.
    pub instructions: InstructionSet,
}

impl Trial {
    /// Returns a trial of a small Llama whose dimensions are not multiples of any tile's.
    #[must_use]
    pub fn llama() -> Self {
        let decoder = Decoder {
            family: Family::Llama,
            vocabulary: 37,
            positions: 64,
            width: 19,
            layers: 1,
            heads: 2,
            key_heads: 1,
            head_width: 6,
            inner: 27,
            norm_epsilon_e12: 10_000_000,
            rotary_base: 10_000,
            biased: Vec::new(),
            tied: true,
            features: DecoderFeatures::default(),
        };
        Self {
            name: "Llama".to_owned(),
            decoder,
            format: None,
            has_adapter: false,
            options: TrainingOptions::default(),
            lengths: vec![11, 4],
            instructions: InstructionSet::fastest(),
        }
    }

    #[must_use]
    pub fn gpt2() -> Self {
        let (Self { decoder, .. }, biased) = (Self::llama(), Family::Gpt2.projections().to_vec());
        let (family, rotary_base) = (Family::Gpt2, 0);
        let decoder = Decoder {
            family,
            width: 14,
            key_heads: 2,
            head_width: 7,
            rotary_base,
            biased,
            ..decoder
        };
        Self { name: "GPT-2".to_owned(), decoder, ..Self::llama() }
    }

    /// Returns a trial with Gemma 3's norms, activation function and sliding window.
    #[must_use]
    pub fn gemma() -> Self {
        let features = DecoderFeatures {
            head_norms: true,
            output_norms: true,
            norm_offset: true,
            gelu_gate: true,
            scaled_embedding: true,
            fused_projections: false,
            experts: None,
            joint_head_norms: false,
            extensions: Default::default(),
            score_width: 11,
            attention_kinds: vec![AttentionKind { window: 5, ..AttentionKind::full(6, 100) }],
            layer_kinds: vec![0],
        };
        Self {
            name: "Gemma".to_owned(),
            decoder: Decoder { features, ..Self::llama().decoder },
            ..Self::llama()
        }
    }

    /// Returns a trial of LoRA adapters on a Llama whose rows are one block of this format wide.
    #[must_use]
    pub fn stored(format: WeightFormat) -> Self {
        let width = format.block().0.max(32) as u32;
        let decoder =
            Decoder { width, head_width: width / 2, inner: width, ..Self::llama().decoder };
        let name = format!("LoRA on {format:?} weights");
        Self { name, decoder, format: Some(format), has_adapter: true, ..Self::llama() }
    }

    /// Returns a trial of one of the decoders in [`samples`], or of another that GPUs run but cannot train.
    #[must_use]
    pub fn of_sample((name, decoder): (&str, Decoder)) -> Self {
        let decoder = Decoder { vocabulary: 37, positions: 64, ..decoder };
        Self { name: format!("a model with {name}"), decoder, ..Self::llama() }
    }

    /// Returns the trials that a GPU must pass before it is used.
    #[must_use]
    pub fn self_test() -> Vec<Self> {
        let quantised = Self::stored(WeightFormat::Q4_0);
        // This mixture also has Gated DeltaNets and gated attention.
        let mixture =
            Self { lengths: vec![3, 1], ..Self::of_sample(samples::mixtures().swap_remove(0)) };
        vec![Self::gpt2(), Self::gemma(), quantised.clone(), quantised.in_int8(), mixture]
    }

    /// Returns this trial with LoRA adapters, in int8.
    #[must_use]
    pub fn in_int8(self) -> Self {
        let options = TrainingOptions { precision: Precision::Int8, ..self.options };
        Self { name: format!("{} in int8", self.name), has_adapter: true, options, ..self }
    }

    /// Runs the generation, and the training if GPUs support it, on a GPU and on the CPU.
    ///
    /// # Errors
    /// Fails if the GPU does, or if its results differ.
    pub fn compare(&self, gpu: &ExactGpu) -> Result<(), DeviceError> {
        let (cpu, gpu) = (ComputeDevice::Cpu, ComputeDevice::Gpu(gpu.clone()));
        let differs =
            |what: &str| Err(DeviceError::WrongAnswer(format!("the {what} of {}", self.name)));
        if self.decoder.trains_on_gpu() && self.train(&gpu)? != self.train(&cpu)? {
            return differs("training");
        }
        if self.generate(&gpu)? != self.generate(&cpu)? { differs("generation") } else { Ok(()) }
    }

    /// Returns the spec of a training of this model on top of [`Trial::weights`].
    #[must_use]
    pub fn spec(&self) -> LanguageSpec {
        let file = ModelFile { name: "model".into(), sha256: [0; 32], bytes: 1 };
        let mut targets = self.decoder.projections().to_vec();
        targets.retain(|projection| self.decoder.is_adaptable(*projection));
        LanguageSpec {
            decoder: self.decoder.clone(),
            base: Some(BaseModel { hub: None, files: vec![file] }),
            lora: self.has_adapter.then_some(Lora {
                rank: 3,
                alpha_e12: 7 * E12,
                targets,
                start: None,
            }),
            optimiser: AdamW { clip_norm_e12: E12 / 10, ..AdamW::default() },
            schedule: RateSchedule {
                peak_e12: 1,
                floor_e12: 0,
                decline: RateDecay::Constant,
                steps: 1,
                warmup_steps: 0,
                round_warmup_steps: 0,
            },
            sequence: self.decoder.positions,
            mean_tokens: 1,
            watched: 1,
            patience: 0,
            papers: None,
            options: self.options,
        }
    }

    /// Returns the base model's file. Norms and biases are random too, because ones and zeros would
    /// hide mistakes.
    ///
    /// # Panics
    /// Like all methods, this panics if the trial's model is invalid.
    #[must_use]
    pub fn weights(&self) -> WeightFile {
        if let Some(format) = self.format {
            return gguf::random_model("llama", &self.decoder, format, 1)
                .expect(VALID)
                .finish()
                .into();
        }
        if !self.decoder.trains_on_gpu() {
            return samples::random_safetensors(&Plan::new(&self.decoder, None).tensors, 0).into();
        }
        let options = TrainingOptions::default();
        let spec = LanguageSpec { base: None, lora: None, options, ..self.spec() };
        randomised(Transformer::new(&spec, &[], None, &[0; 32], 1).expect(VALID))
            .to_safetensors()
            .into()
    }

    /// Returns the file of an adapter with random weights.
    #[must_use]
    pub fn adapter(&self, lora: &Lora) -> WeightFile {
        let plan = Plan::new(&self.decoder, Some(lora));
        samples::random_safetensors(&plan.tensors[plan.base_tensors..], 1).into()
    }

    /// Returns the model on the CPU, with random trainable weights.
    #[must_use]
    pub fn trainer(&self) -> Transformer {
        let (weights, pool) = (self.weights(), ThreadPool::new(self.instructions, 1));
        let loaded =
            Transformer::with_thread_pool(&self.spec(), &[weights.bytes()], None, &[0; 32], pool);
        randomised(loaded.expect(VALID))
    }

    /// Returns the token ids of each text.
    #[must_use]
    pub fn texts(&self) -> Vec<Vec<u32>> {
        let mut draw = Draw::new(&[1; 32], 0);
        let text = |length: &usize| {
            (0..*length).map(|_| draw.next_u32() % self.decoder.vocabulary).collect()
        };
        self.lengths.iter().map(text).collect()
    }

    /// Takes one step with float gradients and two with integer ones, and returns a hash of all
    /// losses, shares and the final state.
    ///
    /// # Errors
    /// Fails if the device does.
    pub fn train(&self, device: &ComputeDevice) -> Result<Hash, DeviceError> {
        let mut model = self.trainer().on_device(device)?;
        let hash = self.take_steps(&mut model);
        model.confirm().map(|()| hash.expect("only a device's failure stops a trial"))
    }

    fn take_steps(&self, model: &mut Transformer) -> Result<Hash, Stopped> {
        let (texts, longest) = (self.texts(), self.lengths.iter().max().copied().unwrap_or(0));
        let mask: Vec<bool> = (0..longest).map(|position| position % 5 != 2).collect();
        let batch: Vec<_> =
            texts.iter().map(|ids| Example { ids, loss_mask: &mask[..ids.len()] }).collect();
        let (mut hasher, mut share) = (Sha256::new(), Share::new(model.parameters()));
        hasher.update(&model.step(&batch, RATE, &mut Unthrottled)?.loss.to_le_bytes());
        for step in 0..2 {
            share.restart([3; 32]);
            for position in 0..batch.len() as u32 {
                let example = (batch[position as usize], ExamplePlace::new(step, &batch, position));
                share.add_deferred(model, example.into(), &mut Unthrottled)?;
            }
            share.collect(model)?;
            share.sums().iter().for_each(|sum| hasher.update(&sum.to_le_bytes()));
            hasher.update(&share.record([0; 20], [0; 32]).1);
            hasher.update(&share.loss().to_le_bytes());
            model.apply_total((share.sums_mut(), batch.len() as u32), RATE, &mut Unthrottled)?;
        }
        let StepCheckpoint { weights, optimiser } = StepCheckpoint::of(model);
        hasher.update(&[weights, optimiser].concat());
        Ok(hasher.finish())
    }

    /// Returns an engine on a device, with a request for each text that generates this many tokens.
    ///
    /// # Errors
    /// Fails if the device does.
    pub fn engine(
        &self,
        device: &ComputeDevice,
        tokens_max: u32,
    ) -> Result<InferenceEngine, DeviceError> {
        let layers = 0..self.decoder.layers as usize;
        let mut model = match Model::load_layers(device, &self.decoder, &[self.weights()], layers) {
            Err(ModelLoadError::Device(error)) => return Err(error),
            loaded => loaded.expect(VALID).with_precision(self.options.precision),
        };
        let adapter = (self.spec().lora)
            .map(|lora| model.add_adapter(&lora, &self.adapter(&lora)).expect(VALID));
        let limits = EngineLimits {
            context: self.decoder.positions as usize,
            kv_cache_bytes: u64::MAX,
            batch_sequences: 4,
            batch_tokens: 200,
            reuses_prefixes: true,
        };
        let thread_pool = ThreadPool::new(self.instructions, 1);
        let mut engine = match InferenceEngine::new(model, thread_pool, limits) {
            Err(InferenceError::Device(error)) => return Err(error),
            created => created.expect(VALID),
        };
        for prompt in self.texts() {
            let (sampling, hashes_logits) = (Sampling::default(), true);
            let request = GenerationRequest {
                prompt,
                tokens_max,
                sampling,
                adapter,
                hashes_logits,
                ..Default::default()
            };
            engine.submit(request).expect(VALID);
        }
        Ok(engine)
    }

    /// Continues the texts in one batch, and returns a hash of all logits.
    ///
    /// # Errors
    /// Fails if the device does.
    pub fn generate(&self, device: &ComputeDevice) -> Result<Hash, DeviceError> {
        let (mut engine, mut hashes) = (self.engine(device, 3)?, Vec::new());
        while let (false, Ok(events)) = (engine.is_idle(), engine.step(&mut Unthrottled)) {
            hashes.extend(events.into_iter().filter_map(|event| match event {
                EngineEvent::Finished { request, logits_hash, .. } => Some((request, logits_hash)),
                _ => None,
            }));
        }
        engine.model().confirm()?;
        hashes.sort_unstable();
        let mut hasher = Sha256::new();
        hashes.iter().for_each(|(_, hash)| hasher.update(hash));
        Ok(hasher.finish())
    }
}

fn randomised(mut model: Transformer) -> Transformer {
    let mut draw = Draw::new(&[2; 32], 0);
    let value = |_| f32::from(draw.next_u32() as i16) / 70_001.0;
    model.set_parameters(&(0..model.parameters()).map(value).collect::<Vec<_>>());
    model
}
