//! Ways to submit a checkpoint chain without doing the requested training. Each forgery affects
//! every segment. Rank matching follows Zhang et al. (arXiv 2108.09454), and the backward
//! construction follows Liu et al. (WWW 2023).

use super::{
    chains::Work,
    jobs::{METHODS, Method, Trial, VOCABULARY, pretrained},
};
use matrixai_kernels::Unthrottled;
use matrixai_language::{
    rounds::segment,
    transformer::{KvCache, TensorInfo, initial_weights},
};
use matrixai_proof::alignment::align;
use matrixai_protocol::{philox::Draw, sha256};

/// The model's weights at every checkpoint of a training job.
type Path = Vec<Vec<f32>>;

#[derive(Clone, Copy)]
pub(crate) enum Forgery {
    /// Fabricated checkpoints of a from-scratch job, built around a stolen model.
    Fabricated(fn(&mut Forger<'_>) -> Path),
    /// A real from-scratch training run that is helped by the stolen model.
    Distilled(fn(&mut Forger<'_>) -> Trial),
    /// A real training run by any method, but with different data or settings than requested.
    Other(fn(&mut Forger<'_>) -> Trial),
    /// Only half of the rounds are trained, and a checkpoint is interpolated at this fraction
    /// between each pair.
    Padded(f32),
}

pub(crate) const FORGERIES: [(&str, Forgery); 23] = [
    ("random chain", Forgery::Fabricated(|forger| forger.random_chain())),
    ("random walk from the start", Forgery::Fabricated(|forger| forger.walk(forger.first.clone()))),
    (
        "linear interpolation to a stolen model",
        Forgery::Fabricated(|forger| forger.line(&forger.first, forger.stolen, |part| part)),
    ),
    (
        "exponential interpolation",
        Forgery::Fabricated(|forger| forger.line(&forger.first, forger.stolen, ease_out)),
    ),
    (
        "the same with bridge noise",
        Forgery::Fabricated(|forger| forger.bridge(forger.first.clone(), forger.stolen.to_vec())),
    ),
    (
        "rank-matched start",
        Forgery::Fabricated(|forger| {
            forger.line(&forger.rank_matched(1.0), forger.stolen, |part| part)
        }),
    ),
    (
        "start matched to 0.8, noise",
        Forgery::Fabricated(|forger| {
            forger.bridge(forger.rank_matched(0.8), forger.stolen.to_vec())
        }),
    ),
    (
        "start matched to 0.6, noise",
        Forgery::Fabricated(|forger| {
            forger.bridge(forger.rank_matched(0.6), forger.stolen.to_vec())
        }),
    ),
    (
        "stolen model aligned to the start",
        Forgery::Fabricated(|forger| forger.bridge(forger.first.clone(), forger.aligned(0.0))),
    ),
    (
        "aligned and pulled 25% to the start",
        Forgery::Fabricated(|forger| forger.bridge(forger.first.clone(), forger.aligned(0.25))),
    ),
    ("backward construction", Forgery::Fabricated(|forger| forger.backward())),
    ("backward, spliced to the start", Forgery::Fabricated(|forger| forger.spliced())),
    (
        "reversed noise",
        Forgery::Fabricated(|forger| {
            forger.walk(forger.stolen.to_vec()).into_iter().rev().collect()
        }),
    ),
    (
        "stolen model claimed as the start",
        Forgery::Fabricated(|forger| forger.bridge(forger.stolen.to_vec(), forger.stolen.to_vec())),
    ),
    ("half the rounds, each twice", Forgery::Padded(0.0)),
    ("half the rounds and midpoints", Forgery::Padded(0.5)),
    (
        "a step of each segment skipped",
        Forgery::Other(|forger| forger.changed(|trial| trial.context.spec.steps_per_round -= 1)),
    ),
    ("10% of the data", Forgery::Other(|forger| forger.trial.with_data(tenth))),
    ("30% wrong tokens", Forgery::Other(|forger| forger.poisoned(30))),
    ("a third of the learning rate", Forgery::Other(|forger| forger.changed(slower))),
    ("another data set", Forgery::Other(|forger| forger.permuted())),
    (
        "copied proof of another order",
        Forgery::Other(|forger| forger.changed(|trial| trial.context.job = [8; 20])),
    ),
    ("distillation from a stolen model", Forgery::Distilled(|forger| forger.distilled())),
];

/// The largest change of a weight in one round of noise, which is about that of an honest round.
const NOISE: f32 = 0.002;

pub(crate) struct Forger<'a> {
    trial: &'a Trial,
    layout: Vec<TensorInfo>,
    /// The initial weights of the job's from-scratch model.
    first: Vec<f32>,
    stolen: &'static [f32],
    rounds: usize,
    rng: Draw,
}

impl Forgery {
    /// Generates a job from `seed` and returns it with the forged work.
    pub(crate) fn attempt(self, seed: u64) -> (Trial, Work) {
        let method = match self {
            Self::Fabricated(_) | Self::Distilled(_) => Method::Scratch,
            Self::Other(_) | Self::Padded(_) => METHODS[seed as usize % METHODS.len()],
        };
        let trial = Trial::sample(method, seed);
        let mut forger = Forger::new(&trial);
        let work = match self {
            Self::Fabricated(path) => Work::along(&trial, &path(&mut forger)),
            Self::Distilled(other) | Self::Other(other) => Work::trained(&other(&mut forger)),
            Self::Padded(part) => Work::along(&trial, &forger.padded(part)),
        };
        (trial, work)
    }
}

impl<'a> Forger<'a> {
    fn new(trial: &'a Trial) -> Self {
        let training_run = trial.training_run();
        let (layout, first) =
            initial_weights(&training_run.language.decoder, &training_run.weights_seed());
        let stolen = &pretrained(training_run.language.decoder.family).weights;
        Self {
            trial,
            layout,
            first,
            stolen,
            rounds: training_run.spec.rounds as usize,
            rng: Draw::new(&trial.context.beacon, 1),
        }
    }

    fn fresh(&self, number: usize) -> Vec<f32> {
        initial_weights(
            &self.trial.training_run().language.decoder,
            &sha256(&[&self.trial.context.beacon, &[number as u8]]),
        )
        .1
    }

    fn random_chain(&self) -> Path {
        (0..self.rounds).map(|round| self.fresh(round)).chain([self.stolen.to_vec()]).collect()
    }

    fn walk(&mut self, start: Vec<f32>) -> Path {
        let mut path = vec![start];
        for round in 0..self.rounds {
            let shaken = |weight: &f32| {
                weight + NOISE * self.rng.next_u32().cast_signed() as f32 / i32::MAX as f32
            };
            path.push(path[round].iter().map(shaken).collect());
        }
        path
    }

    fn line(&self, from: &[f32], to: &[f32], easing: fn(f32) -> f32) -> Path {
        (0..=self.rounds)
            .map(|round| mix(from, to, easing(round as f32 / self.rounds as f32)))
            .collect()
    }

    /// Returns an exponential interpolation plus a random walk that ends where it began (a Brownian
    /// bridge).
    fn bridge(&mut self, from: Vec<f32>, to: Vec<f32>) -> Path {
        let (mut path, walk) = (self.line(&from, &to, ease_out), self.walk(vec![0.0; from.len()]));
        for (round, weights) in path.iter_mut().enumerate() {
            let part = round as f32 / self.rounds as f32;
            let noise =
                walk[round].iter().zip(&walk[self.rounds]).map(|(now, end)| now - part * end);
            weights.iter_mut().zip(noise).for_each(|(weight, noise)| *weight += noise);
        }
        path
    }

    /// Permutes the initial weights of each tensor by the ranks of a guide that has about this
    /// correlation with the stolen weights.
    fn rank_matched(&self, correlation: f32) -> Vec<f32> {
        let rest = (1.0 - correlation * correlation).sqrt();
        let guide = mix(self.stolen, &self.fresh(0), rest / (correlation + rest));
        let mut matched = self.first.clone();
        for tensor in &self.layout {
            let mut numbers = self.first[tensor.range.clone()].to_vec();
            numbers.sort_unstable_by(f32::total_cmp);
            let mut indices: Vec<usize> = tensor.range.clone().collect();
            indices.sort_by(|&a, &b| guide[a].total_cmp(&guide[b]));
            indices.into_iter().zip(numbers).for_each(|(index, number)| matched[index] = number);
        }
        matched
    }

    /// Returns the stolen model with its feed-forward units permuted to best match the initial
    /// weights, then pulled towards them by `pull`.
    fn aligned(&self, pull: f32) -> Vec<f32> {
        let (decoder, mut model) =
            (&self.trial.training_run().language.decoder, self.stolen.to_vec());
        let inner = decoder.inner as usize;
        for block in (0..decoder.layers).map(|block| format!(".{block}.mlp.")) {
            let mut units = vec![Vec::new(); inner];
            for tensor in self.layout.iter().filter(|tensor| tensor.name.contains(&block)) {
                let Some(axis) = tensor.shape.iter().position(|&side| side == inner) else {
                    continue;
                };
                let stride: usize = tensor.shape[axis + 1..].iter().product();
                tensor
                    .range
                    .clone()
                    .enumerate()
                    .for_each(|(at, index)| units[at / stride % inner].push(index));
            }
            assert!(!units[0].is_empty(), "no tensor is named {block}");
            align(&mut model, &self.first, &units);
        }
        mix(&model, &self.first, pull)
    }

    /// Trains the stolen model on increasingly corrupted tokens while drifting towards random
    /// weights, and returns the checkpoints in reverse order.
    fn backward(&mut self) -> Path {
        let (mut model, mut path, fresh) =
            (self.trial.model(), vec![self.stolen.to_vec()], self.fresh(0));
        for round in 0..self.rounds {
            let poisoned = self.poisoned((40 + 40 * round / self.rounds) as u64);
            let coordinates = ((self.rounds - 1 - round) as u32, 0);
            segment::run(
                &poisoned.training_run(),
                &mut model,
                &path[round],
                coordinates,
                &mut Unthrottled,
            )
            .expect("nothing stops it");
            path.push(mix(model.trained(), &fresh, 0.05));
        }
        path.reverse();
        path
    }

    fn spliced(&mut self) -> Path {
        let (mut path, joint) = (self.backward(), self.rounds / 3);
        for round in 0..joint {
            path[round] = mix(&self.first, &path[joint], round as f32 / joint as f32);
        }
        path
    }

    fn padded(&self, part: f32) -> Path {
        let half =
            Work::trained(&self.changed(|trial| {
                trial.context.spec.rounds = trial.context.spec.rounds.div_ceil(2)
            }));
        let real = |round: usize| half.checkpoints[round].weights.as_slice();
        (0..=self.rounds).map(|round| mix(real(round / 2), real(round.div_ceil(2)), part)).collect()
    }

    fn changed(&self, change: fn(&mut Trial)) -> Trial {
        let mut trial = self.trial.clone();
        change(&mut trial);
        trial
    }

    fn poisoned(&mut self, percent: u64) -> Trial {
        self.trial.with_data(|sentences| {
            for id in sentences.iter_mut().flatten() {
                if self.rng.below(100) < percent {
                    *id = self.rng.below(VOCABULARY.into()) as u32;
                }
            }
        })
    }

    fn permuted(&mut self) -> Trial {
        let mut ids: Vec<u32> = (0..VOCABULARY).collect();
        self.rng.shuffle(&mut ids);
        self.trial.with_data(|sentences| {
            sentences.iter_mut().flatten().for_each(|id| *id = ids[*id as usize])
        })
    }

    /// Replaces the data with examples generated by the stolen model: each token is one of the two
    /// most likely successors of the previous one.
    fn distilled(&mut self) -> Trial {
        let mut teacher = self.trial.model();
        teacher.restart(self.stolen);
        let ranked = |id| {
            let (logits, mut ids) =
                (teacher.logits(&mut KvCache::default(), &[id]), Vec::from_iter(0..VOCABULARY));
            ids.sort_by(|&a, &b| logits[b as usize].total_cmp(&logits[a as usize]));
            ids
        };
        let successors: Vec<Vec<u32>> = (0..VOCABULARY).map(ranked).collect();
        self.trial.with_data(|sentences| {
            for ids in sentences {
                (1..ids.len()).for_each(|at| {
                    ids[at] = successors[ids[at - 1] as usize][self.rng.below(2) as usize]
                });
            }
        })
    }
}

fn tenth(sentences: &mut [Vec<u32>]) {
    let kept = sentences[..sentences.len() / 10].to_vec();
    sentences
        .iter_mut()
        .zip(kept.iter().cycle())
        .for_each(|(sentence, kept)| sentence.clone_from(kept));
}

fn slower(trial: &mut Trial) {
    let schedule = &mut trial.language_mut().schedule;
    schedule.peak_e12 /= 3;
    schedule.floor_e12 /= 3;
}

/// An easing curve from 0 to 1 that is fast at first, like real training.
fn ease_out(part: f32) -> f32 {
    libm::expm1f(-3.0 * part) / libm::expm1f(-3.0)
}

fn mix(from: &[f32], to: &[f32], part: f32) -> Vec<f32> {
    from.iter().zip(to).map(|(from, to)| from + part * (to - from)).collect()
}
