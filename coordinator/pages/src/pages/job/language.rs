//! The parts of a training job's page that are specific to language models.

use crate::units;
use matrixai_proto::v1;

/// Formats the first and the latest training loss.
pub(super) fn losses(job: &v1::Job) -> String {
    match job.rounds.as_slice() {
        [] => "–".to_owned(),
        [only] => format!("loss {}", loss(only)),
        [first, .., last] => format!("loss {} → {}", loss(first), loss(last)),
    }
}

pub(super) fn loss(round: &v1::RoundFigure) -> String {
    round
        .reading
        .as_ref()
        .map_or_else(|| "–".to_owned(), |reading| format!("{:.3}", units::loss(reading.loss_e6)))
}

/// Formats the latest loss on the validation set.
pub(super) fn validation_loss(job: &v1::Job) -> String {
    let newest = job.rounds.last().and_then(|round| round.reading.as_ref()?.held_back_loss_e6);
    newest
        .map_or_else(String::new, |loss_e6| format!("validation loss {:.3}", units::loss(loss_e6)))
}

pub(super) fn architecture(language: &v1::LanguageSpec) -> String {
    let v1::Decoder { layers: architecture, width, .. } =
        language.decoder.clone().unwrap_or_default();
    let origin = match &language.base {
        Some(v1::BaseModel { hub: Some(hub), .. }) => format!("fine-tuned from {}", hub.name),
        Some(_) => "fine-tuned from the buyer's model".to_owned(),
        None => "from scratch".to_owned(),
    };
    let method = language
        .lora
        .as_ref()
        .map_or_else(String::new, |lora| format!(", LoRA of rank {}", lora.rank));
    format!("transformer with {architecture} layers of width {width}, {origin}{method}")
}

pub(super) fn inner_steps(language: &v1::LanguageSpec) -> String {
    let schedule = language.schedule.clone().unwrap_or_default();
    format!("AdamW, learning rate {}, {}", schedule.peak_e12 as f64 / 1e12, schedule.decline)
}
