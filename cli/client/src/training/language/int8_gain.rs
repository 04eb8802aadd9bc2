//! Tells the user when `--precision int8` will hardly be faster than f32.

use super::{planning::LOCAL_INT8_SPEED_UP, summary, work};
use matrixai_protocol::language::{LanguageSpec, Objective, Precision};

/// The speed-up of a whole training below which the plan has a note.
const WORTHWHILE_GAIN: f64 = 1.15;

/// Returns the note for a training in int8 that gains little on the local CPU.
pub(super) fn line(language: &LanguageSpec) -> Option<String> {
    // GRPO also samples, which the estimate does not cover, and it may require int8.
    let is_grpo = matches!(language.options.objective, Objective::Grpo(_));
    if language.options.precision != Precision::Int8 || is_grpo {
        return None;
    }
    let text = note(language, (*LOCAL_INT8_SPEED_UP)?)?;
    Some(summary::line("Note", &text))
}

/// Explains a small gain, on a CPU whose products with frozen weights are `speed_up` times as fast in
/// int8 as in f32.
fn note(language: &LanguageSpec, speed_up: f64) -> Option<String> {
    // Without a faster product, a training in int8 takes as long as one in f32.
    let gain = work::int8_correction(language, 1.0) / work::int8_correction(language, speed_up);
    if gain >= WORTHWHILE_GAIN {
        return None;
    }
    let reason = if speed_up < WORTHWHILE_GAIN {
        "this CPU lacks fast instructions for 8-bit integers"
    } else {
        "attention and the other operations in f32 take most of the time"
    };
    let outcome = if gain < 1.0 { "be slower than f32" } else { "hardly be faster than f32" };
    Some(format!(
        "on this machine's CPU, int8 will probably {outcome} (about {gain:.2} times its speed), \
         because {reason}; consider --precision f32"
    ))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn smollm2(tokens: u32) -> LanguageSpec {
        let mut language = work::tests::llama([30, 576, 9, 3, 1536, 49_152], true, tokens);
        (language.sequence, language.options.precision) = (tokens, Precision::Int8);
        language
    }

    #[test]
    fn a_note_names_the_reason_for_a_small_gain() {
        assert_eq!(note(&smollm2(256), 2.5), None);
        assert_eq!(note(&smollm2(2_048), 2.5), None);
        let without_vnni = note(&smollm2(256), 0.9).unwrap();
        assert!(without_vnni.contains("slower than f32"), "{without_vnni}");
        assert!(without_vnni.contains("lacks fast instructions"), "{without_vnni}");
        let long = note(&smollm2(65_536), 2.5).unwrap();
        assert!(long.contains("hardly be faster") && long.contains("attention"), "{long}");
    }

    #[test]
    fn a_training_in_f32_has_no_note() {
        let mut language = smollm2(65_536);
        language.options.precision = Precision::F32;
        assert_eq!(line(&language), None);
    }
}
