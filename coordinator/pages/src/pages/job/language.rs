//! The parts of a training job's page that are specific to language models.

use crate::{
    components::{badge, card, machine_link, table},
    html::{Html, html},
    units,
};
use matrixai_proto::v1;
use matrixai_views::{MemberProgress, ProgressSummary};

/// Formats the first and the latest training loss.
pub(super) fn losses(job: &v1::Job, summary: &ProgressSummary) -> String {
    match (job.rounds.first(), summary.training_loss) {
        (_, None) => "–".to_owned(),
        (Some(first), Some(latest)) if summary.steps_done > 0 => {
            format!("loss {} → {latest:.3}", loss(first))
        }
        (_, Some(latest)) => format!("loss {latest:.3}"),
    }
}

/// Formats the throughput and the time remaining, which are known only while the job is training.
pub(super) fn throughput(summary: &ProgressSummary) -> Option<(String, String)> {
    let remaining = summary.remaining_ms.map_or_else(String::new, |ms| {
        format!("about {} remaining", units::seconds(ms.div_ceil(1_000)))
    });
    Some((tokens_per_s(summary.tokens_per_s?), remaining))
}

fn tokens_per_s(speed: u64) -> String {
    format!("{speed} tokens/s")
}

/// Renders what each machine of a running job is doing.
pub(super) fn activity(job: &v1::Job, summary: &ProgressSummary) -> Html {
    let row = |(member, share): (&MemberProgress, &v1::Share)| {
        html(
            "<tr><th scope=\"row\">{}</th><td>{}</td><td class=\"num\">{}</td><td \
             class=\"num\">{}</td></tr>",
            &[
                &machine_link(&member.machine),
                &badge(&member.activity),
                &format!("{:.1} %", 100.0 * member.share),
                &member.tokens_per_s.map_or_else(|| units::speed(share.speed), tokens_per_s),
            ],
        )
    };
    let columns = [("Machine", false), ("Activity", false), ("Share", true), ("Speed", true)];
    let rows = summary.members.iter().zip(&job.shares).map(row).collect();
    let machines = table("Machines at work", &columns, &rows, "No machine has been matched yet.");
    card("activity", "Machines at work", &machines)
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
