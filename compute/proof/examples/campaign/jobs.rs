//! The campaign's jobs: transformers with 0.1 M parameters that learn synthetic languages, with
//! settings sampled from a seed.

use matrixai_kernels::Unthrottled;
use matrixai_language::{
    rounds::{run::TrainingRun, segment},
    tokens::{Example, TokenDataset},
    transformer::Transformer,
};
use matrixai_protocol::{
    language::{
        AdamW, BaseModel, Decoder, E12, Family, LanguageSpec, Lora, ModelFile, RateDecay,
        RateSchedule, spot_checks,
    },
    philox::{Draw, mix64},
    sha256,
    spec::{Model, TrainingSpec},
};
use matrixai_training::Context;
use std::sync::OnceLock;

pub(crate) const VOCABULARY: u32 = 96;
const SEQUENCE: usize = 16;
const EXAMPLES: usize = 320;
const VALIDATION_EXAMPLES: usize = 20;
const PRETRAINING_STEPS: u32 = 150;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Method {
    Scratch,
    Full,
    Lora,
}

pub(crate) const METHODS: [Method; 3] = [Method::Scratch, Method::Full, Method::Lora];

#[derive(Clone)]
pub(crate) struct Trial {
    pub(crate) context: Context,
    pub(crate) tokens: TokenDataset,
    pub(crate) base: Vec<&'static [u8]>,
}

/// A model trained on the language of the from-scratch jobs. It serves as the forger's stolen model
/// and as the base model of the fine-tuning jobs.
pub(crate) struct Pretrained {
    pub(crate) weights: Vec<f32>,
    file: Vec<u8>,
}

impl Trial {
    pub(crate) fn sample(method: Method, seed: u64) -> Self {
        Self::of_family(
            if seed.is_multiple_of(2) { Family::Gpt2 } else { Family::Llama },
            method,
            seed,
        )
    }

    fn of_family(family: Family, method: Method, seed: u64) -> Self {
        let beacon = sha256(&[b"campaign", &seed.to_le_bytes()]);
        let rng = &mut Draw::new(&beacon, 0);
        let (rounds, steps_per_round) = (one_of(rng, &[15, 16, 18]), one_of(rng, &[3, 4]));
        let peak_e12 = one_of(rng, &[1, 2, 3]) * E12 / 1000;
        let base = (method != Method::Scratch).then(|| pretrained(family).file.as_slice());
        let named = |file: &[u8]| ModelFile {
            name: "base".into(),
            sha256: sha256(&[file]),
            bytes: file.len() as u64,
        };
        let (rank, targets) = (one_of(rng, &[4, 8]), family.projections().to_vec());
        let language = LanguageSpec {
            decoder: decoder(family),
            base: base.map(|file| BaseModel { hub: None, files: vec![named(file)] }),
            lora: (method == Method::Lora).then_some(Lora {
                rank,
                alpha_e12: 16 * E12,
                targets,
                start: None,
            }),
            optimiser: AdamW { clip_norm_e12: one_of(rng, &[0, E12]), ..AdamW::default() },
            schedule: RateSchedule {
                peak_e12,
                floor_e12: one_of(rng, &[0, peak_e12 / 10]),
                decline: one_of(rng, &[RateDecay::Constant, RateDecay::Linear, RateDecay::Cosine]),
                steps: rounds * steps_per_round,
                warmup_steps: one_of(rng, &[0, 6]),
                round_warmup_steps: one_of(rng, &[0, 2]),
            },
            sequence: SEQUENCE as u32,
            mean_tokens: SEQUENCE as u32,
            watched: 2,
            patience: 0,
            papers: None,
            options: Default::default(),
        };
        let tokens = token_set(&sentences(u64::from(base.is_some())));
        let virtual_workers = one_of(rng, &[2, 2, 3]);
        let outer = [(1_000_000, 0), (1_000_000, 0), (1_000_000, 500_000), (700_000, 900_000)];
        let (outer_rate_e6, outer_momentum_e6) = one_of(rng, &outer);
        let spec = TrainingSpec {
            rounds,
            steps_per_round,
            virtual_workers,
            outer_rate_e6,
            outer_momentum_e6,
            spot_checks: spot_checks((rounds * virtual_workers).into()),
            ..TrainingSpec::of_language(language, &tokens.to_bytes(), 1, seed)
        };
        Self {
            context: Context { spec, job: [7; 20], beacon },
            tokens,
            base: base.into_iter().collect(),
        }
    }

    pub(crate) fn training_run(&self) -> TrainingRun<'_> {
        TrainingRun::new(&self.context, &self.tokens)
    }

    /// Returns the model with its initial weights.
    pub(crate) fn model(&self) -> Transformer {
        let training_run = self.training_run();
        Transformer::new(training_run.language, &self.base, None, &training_run.weights_seed(), 1)
            .expect("the base model fits")
    }

    pub(crate) fn language_mut(&mut self) -> &mut LanguageSpec {
        let Model::Language(language) = &mut self.context.spec.model else {
            unreachable!("no trial is a perceptron's")
        };
        language
    }

    /// Returns the same job with different data. `change` receives all examples and may rewrite
    /// them.
    pub(crate) fn with_data(&self, change: impl FnOnce(&mut [Vec<u32>])) -> Self {
        let mut sentences: Vec<Vec<u32>> =
            (0..EXAMPLES).map(|index| self.tokens.example(index).ids.to_vec()).collect();
        change(&mut sentences);
        Self { tokens: token_set(&sentences), ..self.clone() }
    }
}

pub(crate) fn pretrained(family: Family) -> &'static Pretrained {
    static MODELS: [OnceLock<Pretrained>; 2] = [OnceLock::new(), OnceLock::new()];
    MODELS[family as usize].get_or_init(|| {
        let mut trial = Trial::of_family(family, Method::Scratch, u64::MAX);
        (trial.context.spec.steps_per_round, trial.context.spec.batch) = (PRETRAINING_STEPS, 2);
        trial.language_mut().schedule.steps = PRETRAINING_STEPS;
        let mut model = trial.model();
        let first = model.trained().to_vec();
        segment::run(&trial.training_run(), &mut model, &first, (0, 0), &mut Unthrottled)
            .expect("nothing stops it");
        Pretrained { weights: model.trained().to_vec(), file: model.to_safetensors() }
    })
}

fn decoder(family: Family) -> Decoder {
    let (inner, rotary_base, biased) = match family {
        Family::Gpt2 => (232, 0, family.projections().to_vec()),
        Family::Llama => (160, 10_000, Vec::new()),
    };
    Decoder {
        family,
        vocabulary: VOCABULARY,
        positions: SEQUENCE as u32,
        width: 64,
        layers: 2,
        heads: 4,
        key_heads: 4,
        head_width: 16,
        inner,
        norm_epsilon_e12: 10_000_000,
        rotary_base,
        biased,
        tied: true,
        features: Default::default(),
    }
}

/// Generates sentences from a Markov chain in which each token has two successors, mostly among the
/// low ids.
fn sentences(language: u64) -> Vec<Vec<u32>> {
    let mut rng = Draw::new(&sha256(&[b"sentences"]), 0);
    let mut sentence = || {
        let mut id = rng.below(VOCABULARY.into());
        let next = |_| {
            let word = mix64((language << 32) + 2 * id + rng.below(2) + 1);
            id = (word % u64::from(VOCABULARY)).min((word >> 32) % u64::from(VOCABULARY));
            id as u32
        };
        (0..=SEQUENCE).map(next).collect()
    };
    (0..EXAMPLES).map(|_| sentence()).collect()
}

fn token_set(sentences: &[Vec<u32>]) -> TokenDataset {
    let counted: Vec<bool> = (0..=SEQUENCE).map(|index| index > 0).collect();
    let examples = sentences.iter().map(|ids| Example { ids, loss_mask: &counted });
    TokenDataset::new(examples, VALIDATION_EXAMPLES, [0; 32])
        .expect("the examples are of one length")
}

fn one_of<T: Copy>(rng: &mut Draw, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}
