//! The effect of a machine's speed in int8 on a training's time, and the advice about `--precision`.
//!
//! A [`TrainingCost`] counts the operations that are billed, and so assumes the speedup of
//! [`Precision::speed_up`]. This module corrects that with the speedup that a machine has measured.

use super::{summary, work::TrainingCost};
use matrixai_proto::v1;
use matrixai_protocol::{
    language::{Int8Speedup, Objective, Precision},
    spec::TrainingSpec,
};

/// The speedup of a whole training below which int8 is not worth its different weights.
const WORTHWHILE_GAIN: f64 = 1.15;
/// The speedups that are assumed for a worker that declares none. Such a worker's GPU uses the baseline
/// kernels, which execute twice as many instructions in int8 as in f32.
const DEFAULT_WITH_VNNI: f64 = 2.0;
const DEFAULT_WITHOUT_VNNI: f64 = 1.0;
const DEFAULT_ON_GPU: f64 = 0.5;

/// A machine's speed in a training's precision.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct PrecisionSpeed {
    /// The speed of the machine's products in int8 relative to f32, whichever the training uses.
    pub(super) int8_speedup: f64,
    /// The machine's training speed relative to the speed that the training's cost assumes.
    pub(super) factor: f64,
    /// The same factor if int8 is no faster than f32. It does not depend on the machine's claim.
    pub(super) factor_without_gain: f64,
}

/// The subject of a note about int8.
#[derive(Debug, Clone, Copy)]
pub(super) enum Hardware {
    Local,
    Planned,
}

impl Default for PrecisionSpeed {
    /// Returns the speed of a machine that is exactly as fast as the cost assumes.
    fn default() -> Self {
        let int8_speedup = Precision::Int8.speed_up() as f64;
        Self { int8_speedup, factor: 1.0, factor_without_gain: 1.0 }
    }
}

impl PrecisionSpeed {
    pub(super) fn of(machine: &v1::Machine, spec: &TrainingSpec) -> Self {
        let int8_speedup = declared_or_default(machine);
        if !is_int8(spec) {
            return Self { int8_speedup, ..Self::default() };
        }
        let share = product_share(spec);
        let assumed = training_gain(share, Precision::Int8.speed_up() as f64);
        let factor = training_gain(share, int8_speedup) / assumed;
        Self { int8_speedup, factor, factor_without_gain: 1.0 / assumed }
    }
}

/// Returns a note if a training in int8 gains little on hardware whose products have this speedup.
pub(super) fn note(spec: &TrainingSpec, speedup: f64, hardware: Hardware) -> Option<String> {
    let gain = advisable_gain(spec, speedup)?;
    if !is_int8(spec) || gain >= WORTHWHILE_GAIN {
        return None;
    }
    let (place, owner) = match hardware {
        Hardware::Local => ("this machine", "its"),
        Hardware::Planned => ("the planned machines", "their"),
    };
    let reason = match speedup < WORTHWHILE_GAIN {
        true => format!("{owner} products with 8-bit integers are slow"),
        false => "attention and the other operations in f32 take most of the time".to_owned(),
    };
    let outcome = if gain < 1.0 { "be slower than f32" } else { "hardly be faster than f32" };
    let text = format!(
        "on {place}, int8 will probably {outcome} (about {gain:.2} times its speed), because \
         {reason}; consider --precision f32"
    );
    Some(summary::line("Note", &text))
}

/// Returns the line that tells a user who has not chosen a precision what int8 would gain on the
/// planned machines, whose products have this speedup.
pub(super) fn advice_line(spec: &TrainingSpec, speedup: f64) -> Option<String> {
    let gain = advisable_gain(spec, speedup)?;
    let effect = match gain >= WORTHWHILE_GAIN {
        true => format!("compute about {gain:.1} times as fast, with nearly the same loss"),
        false => "gain little or nothing on the planned machines".to_owned(),
    };
    Some(summary::line("Precision", &format!("f32; --precision int8 would {effect}")))
}

pub(super) fn is_int8(spec: &TrainingSpec) -> bool {
    spec.language().is_some_and(|language| language.options.precision == Precision::Int8)
}

pub(super) fn ratio(speedup: Int8Speedup) -> f64 {
    f64::from(speedup.percent()) / 100.0
}

/// Returns a training's speed in int8 relative to f32, unless it is GRPO. GRPO also samples, which the
/// estimate does not cover, and it may require int8.
fn advisable_gain(spec: &TrainingSpec, speedup: f64) -> Option<f64> {
    let is_grpo = matches!(spec.language()?.options.objective, Objective::Grpo(_));
    (!is_grpo).then(|| training_gain(product_share(spec), speedup))
}

fn declared_or_default(machine: &v1::Machine) -> f64 {
    let features = machine.features.as_ref();
    // The bounds are applied again, so that they do not depend on the coordinator.
    if let Some(declared) = features.and_then(|of| Int8Speedup::from_percent(of.int8_speed_percent))
    {
        return ratio(declared);
    }
    let mut extensions = machine.inventory.iter().flat_map(|inventory| &inventory.isa);
    if features.is_some_and(|of| of.models_on_gpu) {
        DEFAULT_ON_GPU
    } else if extensions.any(|name| name.ends_with("vnni")) {
        DEFAULT_WITH_VNNI
    } else {
        DEFAULT_WITHOUT_VNNI
    }
}

/// Returns the fraction of a step's time in f32 that the products with frozen weights take.
fn product_share(spec: &TrainingSpec) -> f64 {
    let Some(language) = spec.language() else { return 0.0 };
    let [in_f32, in_int8] = [Precision::F32, Precision::Int8].map(|precision| {
        let mut language = language.clone();
        language.options.precision = precision;
        let cost = TrainingCost::of(&language, 1.0);
        match spec.sync.is_step() {
            true => f64::from(spec.batch) * cost.lone_example(1.0) + cost.synchronous_update(),
            false => cost.step(spec.batch),
        }
    });
    // The two costs differ only in those products.
    (1.0 - in_int8 / in_f32) / (1.0 - 1.0 / Precision::Int8.speed_up() as f64)
}

/// Returns the speedup of a whole training by Amdahl's law.
fn training_gain(product_share: f64, speedup: f64) -> f64 {
    1.0 / (1.0 - product_share + product_share / speedup)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::training::language::work::tests::llama;

    fn smollm2(tokens: u32, precision: Precision) -> TrainingSpec {
        let mut language = llama([30, 576, 9, 3, 1536, 49_152], true, tokens);
        (language.sequence, language.options.precision) = (tokens, precision);
        TrainingSpec::of_language(language, &[], 1, 0)
    }

    fn declaring(int8_speed_percent: u32) -> v1::Machine {
        let features = v1::Features { int8_speed_percent, ..Default::default() };
        v1::Machine { features: Some(features), ..Default::default() }
    }

    #[test]
    fn the_speed_of_int8_corrects_only_the_products_with_frozen_weights() {
        let cost = |precision, percent| {
            let spec = smollm2(160, precision);
            let speed = PrecisionSpeed::of(&declaring(percent), &spec);
            TrainingCost::of(spec.language().unwrap(), 1.0).step(1) / speed.factor
        };
        assert!((cost(Precision::Int8, 100) / cost(Precision::F32, 100) - 1.0).abs() < 1e-9);
        assert!((cost(Precision::F32, 400) / cost(Precision::F32, 100) - 1.0).abs() < 1e-9);
        // Each of the 160 tokens takes 4 operations for each of the 134.5 million weights.
        let saved = cost(Precision::Int8, 200) - cost(Precision::Int8, 400);
        assert!((saved / (160.0 * 4.0 * 134.5e6) - 0.25).abs() < 1e-3, "{saved}");
    }

    #[test]
    fn a_worker_without_a_measurement_is_judged_by_its_hardware() {
        let (mut machine, isa) = (declaring(0), vec!["fma".to_owned(), "avx512vnni".to_owned()]);
        assert_eq!(declared_or_default(&machine), 1.0);
        machine.inventory = Some(v1::Inventory { isa, ..Default::default() });
        assert_eq!(declared_or_default(&machine), 2.0);
        machine.features.as_mut().unwrap().models_on_gpu = true;
        assert_eq!(declared_or_default(&machine), 0.5);
        machine.features.as_mut().unwrap().int8_speed_percent = 100_000;
        assert_eq!(declared_or_default(&machine), 8.0);
    }

    #[test]
    fn a_note_names_the_reason_for_a_small_gain() {
        let note =
            |tokens, speedup| note(&smollm2(tokens, Precision::Int8), speedup, Hardware::Local);
        assert_eq!((note(256, 2.5), note(2_048, 2.5)), (None, None));
        let without_vnni = note(256, 0.9).unwrap();
        assert!(without_vnni.contains("slower than f32"), "{without_vnni}");
        assert!(
            without_vnni.contains("its products with 8-bit integers are slow"),
            "{without_vnni}"
        );
        let long = note(65_536, 2.5).unwrap();
        assert!(long.contains("hardly be faster") && long.contains("attention"), "{long}");
    }

    #[test]
    fn a_training_in_f32_has_no_note() {
        assert_eq!(note(&smollm2(65_536, Precision::F32), 0.5, Hardware::Planned), None);
    }
}
