//! A decoder of GPT-2's or Llama's family that trains and generates with the same bits on every machine (§2.9).
//!
//! `definition` says in plain loops what those bits are, and is compiled for tests only. The other modules compute them with the kernels.

mod attention;
#[cfg(test)]
mod definition;
mod files;
mod group;
mod layers;
mod optimiser;
mod pass;
mod plan;
mod store;
#[cfg(test)]
mod tests;

pub use files::ModelFault;
pub use pass::Past;
pub use plan::{FirstWeights, TensorPlace};

use crate::tokens::Example;
use attention::Attention;
use layers::Layers;
use matrixai_kernels::{
    Pace, Stopped, Unpaced,
    exact::{Crew, Floats, Instructions},
};
use matrixai_protocol::{
    Hash,
    language::{Decoder, LanguageSpec},
};
use optimiser::Optimiser;
use pass::{Activations, Pass};
use plan::Plan;
use store::{Store, UNPACED};

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct StepOutcome {
    /// Mean of a counted token before the step, nats.
    pub loss: f64,
    /// Whether all weights are finite after it. If not, the training has diverged, and their bits are not defined.
    pub finite: bool,
}

/// A model, its optimiser and its threads.
///
/// Methods that take ids panic on one beyond the vocabulary, and on more than GPT-2's learned positions: see [`crate::tokens::TokenSet::fits`].
#[derive(Debug)]
pub struct Transformer {
    plan: Plan,
    store: Store,
    optimiser: Optimiser,
    attention: Attention,
    activations: Activations,
    spare: [Floats; 2],
    crew: Crew,
}

impl Transformer {
    /// `base` has the bytes of the spec's base files in order, `adapter` those of its adapter; the caller has checked their hashes. What
    /// they do not give is drawn from `seed`. It uses at most `threads` threads, and no more than a pace allows.
    ///
    /// # Errors
    /// The decoder is not valid, or the files do not hold exactly its tensors, with finite numbers.
    pub fn new(
        spec: &LanguageSpec,
        base: &[&[u8]],
        adapter: Option<&[u8]>,
        seed: &Hash,
        threads: usize,
    ) -> Result<Self, ModelFault> {
        Self::with_crew(spec, base, adapter, seed, Crew::new(Instructions::fastest(), threads))
    }

    /// The same with a crew of the caller's choice.
    ///
    /// # Errors
    /// As [`Transformer::new`].
    pub fn with_crew(
        spec: &LanguageSpec,
        base: &[&[u8]],
        adapter: Option<&[u8]>,
        seed: &Hash,
        mut crew: Crew,
    ) -> Result<Self, ModelFault> {
        spec.validate().map_err(|error| ModelFault::Spec(error.to_string()))?;
        if spec.base.as_ref().map_or(0, |base| base.files.len()) != base.len()
            || (spec.adapter().is_some() && adapter.is_none())
        {
            return Err(ModelFault::Spec("its files are not those that its order names".into()));
        }
        let plan = Plan::new(&spec.decoder, spec.lora.as_ref());
        let store = Store::new(&plan, base, adapter, seed, &mut crew.shift(&mut Unpaced))?;
        Ok(Self {
            optimiser: Optimiser::new(spec.optimiser, store.trained().len()),
            attention: Attention::new(&spec.decoder),
            activations: Activations::default(),
            spare: Default::default(),
            plan,
            store,
            crew,
        })
    }

    /// The trained tensors, in the order of [`Transformer::trained`]. They are named and ordered as in the base model's files. From
    /// scratch, and with LoRA, they have the names of `transformers` and of `peft`, in the order of their use.
    #[must_use]
    pub fn layout(&self) -> &[TensorPlace] {
        &self.store.layout
    }

    #[must_use]
    pub fn trained(&self) -> &[f32] {
        self.store.trained()
    }

    /// AdamW's first and second.
    #[must_use]
    pub fn moments(&self) -> [&[f32]; 2] {
        self.optimiser.moments.each_ref().map(|moment| &moment[..])
    }

    /// Sets the trained numbers, and the moments and the count of steps to zero. Nothing is left of a stop or a divergence.
    ///
    /// # Panics
    /// They are not as many as it trains.
    pub fn restart(&mut self, trained: &[f32]) {
        self.move_to(trained);
        self.optimiser.restart();
    }

    /// Sets the trained numbers and keeps the moments, which no round of a cluster does: `examples/rounds.rs` of the texts measures
    /// what that would gain.
    ///
    /// # Panics
    /// They are not as many as it trains.
    pub fn move_to(&mut self, trained: &[f32]) {
        self.store.trained_mut().copy_from_slice(trained);
    }

    /// One step of AdamW on the mean loss of the batch's counted tokens.
    ///
    /// # Errors
    /// The pace said stop. Some weights may have moved by then: [`Transformer::restart`] comes next.
    pub fn step(&mut self, batch: &[Example<'_>], rate: f32, pace: &mut dyn Pace) -> Result<StepOutcome, Stopped> {
        self.store.pack_for_training(&mut self.crew.shift(pace))?;
        self.optimiser.begin();
        let loss = self.pass(pace).loss(batch, true)?;
        let finite = self.optimiser.finish(&mut self.store, rate, &mut self.crew.shift(pace))?;
        Ok(StepOutcome { loss, finite })
    }

    /// The mean loss of a counted token, nats; NaN if none counts. It changes nothing.
    ///
    /// # Errors
    /// The pace said stop.
    pub fn loss(&mut self, examples: &[Example<'_>], pace: &mut dyn Pace) -> Result<f64, Stopped> {
        self.pass(pace).loss(examples, false)
    }

    /// The trained tensors as f32, in the layout's order: a `model.safetensors`, or an `adapter_model.safetensors`.
    #[must_use]
    pub fn to_safetensors(&self) -> Vec<u8> {
        self.store.to_safetensors()
    }

    /// The whole model as f32, with the adapters added to their layers.
    #[must_use]
    pub fn to_merged_safetensors(&self) -> Vec<u8> {
        let mut crew = Crew::new(Instructions::fastest(), 1);
        self.store.to_merged_safetensors(&self.plan, &mut crew.shift(&mut Unpaced)).expect(UNPACED)
    }

    /// Appends ids to what `past` has seen, and returns the logits of the token after the last one.
    ///
    /// # Panics
    /// There is no id.
    pub fn logits(&mut self, past: &mut Past, ids: &[u32]) -> Vec<f32> {
        assert!(!ids.is_empty(), "logits follow a token");
        self.store.pack_for_generating(&self.plan, &mut self.crew.shift(&mut Unpaced)).expect(UNPACED);
        self.pass(&mut Unpaced).logits(past, ids).expect(UNPACED)
    }

    fn pass<'a>(&'a mut self, pace: &'a mut dyn Pace) -> Pass<'a> {
        let Self { plan, store, optimiser, attention, activations, spare, crew } = self;
        let layers = Layers { shift: crew.shift(pace), store, gradients: &mut optimiser.gradients, spare };
        Pass { plan, layers, attention, room: activations }
    }
}

/// The layout and the first weights of a valid decoder that is trained from scratch, as [`Transformer::new`] draws them.
#[must_use]
pub fn drawn(decoder: &Decoder, seed: &Hash) -> (Vec<TensorPlace>, Vec<f32>) {
    let (mut layout, mut numbers) = (Plan::new(decoder, None).tensors, vec![0.0; decoder.parameters() as usize]);
    let mut start = 0;
    for (stream, place) in layout.iter_mut().enumerate() {
        place.range = start..start + place.range.len();
        place.first.draw(seed, stream, &mut numbers[place.range.clone()]);
        start = place.range.end;
    }
    (layout, numbers)
}
