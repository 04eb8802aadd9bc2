//! What the page of a training shows of a language model.

use crate::units;
use matrixai_proto::v1;

/// The first and the newest loss.
pub(super) fn losses(job: &v1::Job) -> String {
    match job.rounds.as_slice() {
        [] => "–".to_owned(),
        [only] => format!("loss {}", loss(only)),
        [first, .., last] => format!("loss {} → {}", loss(first), loss(last)),
    }
}

pub(super) fn loss(round: &v1::RoundFigure) -> String {
    round.reading.as_ref().map_or_else(|| "–".to_owned(), |reading| format!("{:.3}", units::loss(reading.loss_e6)))
}

/// The newest loss on examples that are not trained on.
pub(super) fn held_back(job: &v1::Job) -> String {
    let newest = job.rounds.last().and_then(|round| round.reading.as_ref()?.held_back_loss_e6);
    newest.map_or_else(String::new, |loss_e6| format!("{:.3} on examples held back", units::loss(loss_e6)))
}

pub(super) fn layers(language: &v1::LanguageSpec) -> String {
    let v1::Decoder { layers, width, .. } = language.decoder.clone().unwrap_or_default();
    let origin = match &language.base {
        Some(v1::BaseModel { hub: Some(hub), .. }) => format!("from {}", hub.name),
        Some(_) => "from the buyer's model".to_owned(),
        None => "from scratch".to_owned(),
    };
    let method = language.lora.as_ref().map_or_else(String::new, |lora| format!(", LoRA of rank {}", lora.rank));
    format!("transformer of {layers} layers, {width} wide, {origin}{method}")
}

pub(super) fn inner_steps(language: &v1::LanguageSpec) -> String {
    let schedule = language.schedule.clone().unwrap_or_default();
    format!("AdamW, rate {}, {}", schedule.peak_e12 as f64 / 1e12, schedule.decline)
}
