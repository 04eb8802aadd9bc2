//! The form with which a user of `matrixai open` tries a trained language model, and its handler.
//!
//! The page's script receives the answer while it is generated, as one JSON object per line. Each
//! object has some of the fields `status` (a sentence on the progress), `prompt` (the text that the
//! model continues) and `text` (the next part of the answer). The last object has either `summary`
//! or `error`. A browser without scripts receives a page with the whole answer instead.

use crate::{
    components::{self, card, collapsible, heading, note, paragraph, stack},
    form::Form,
    host::{AnswerEvent, AnswerSummary, PromptRequest},
    html::{Html, html},
    layout::{Page, Section},
    problem::{PageError, Result},
    request_context::RequestContext,
    response, signing,
    trained_model::{self, ModelRun, ModelUse},
    units,
    widgets::{self, ButtonStyle},
};
use actix_web::{
    HttpResponse,
    web::{Bytes, Payload},
};
use futures::{Stream, StreamExt as _, stream};
use matrixai_proto::envelope::random;
use serde_json::json;
use std::{convert::Infallible, ops::RangeInclusive, str::FromStr};
use tokio::sync::mpsc;

/// The maximum size of a prompt, in bytes. The model's context length usually limits it first.
const PROMPT_BYTES_MAX: usize = 256 << 10;
/// The maximum size of the form, in bytes. A browser encodes a line break as the six bytes
/// `%0D%0A`.
const FORM_BYTES_MAX: usize = 6 * PROMPT_BYTES_MAX + 1_024;
/// The maximum length of an answer, in tokens.
const TOKENS_MAX: u32 = 4_096;
// The remaining values are those of `matrixai generate`, so that a seed gives the same text there.
const TEMPERATURE_MAX: f64 = 100.0;
const DEFAULT_TEMPERATURE: f64 = 0.6;
const DEFAULT_TOKENS: u32 = 256;
const TOP_P: f64 = 0.9;

/// Renders the form for a prompt to a job's model, filled in with the values of `entered`.
pub(crate) fn prompt_form(job: &[u8], entered: &Form) -> Html {
    let setting = |label: String, name: &str, attributes: &'static str| {
        widgets::input(&label, (name, entered.text(name)), attributes)
    };
    let settings = stack([
        setting(
            format!(
                "Temperature (default {DEFAULT_TEMPERATURE}; 0 always picks the most likely token)"
            ),
            "temperature",
            "inputmode=\"decimal\"",
        ),
        setting(
            format!("Maximum number of tokens (default {DEFAULT_TOKENS}, at most {TOKENS_MAX})"),
            "max_tokens",
            "inputmode=\"numeric\"",
        ),
        setting("Seed (random by default)".to_owned(), "seed", "inputmode=\"numeric\""),
    ]);
    let fields = stack([
        widgets::textarea("Prompt", ("prompt", &prompt_of(entered)), 4),
        note(&format!(
            "The prompt must fit into the model's context, and may have up to {}. Without a \
             prompt, the model begins a text of its own.",
            units::bytes(PROMPT_BYTES_MAX as u64)
        )),
        collapsible(
            "usage-settings",
            "Settings",
            &html("<div class=\"fields\">{}</div>", &[&settings]),
        ),
    ]);
    stack([
        paragraph(
            &"Try the model with a prompt. The model is downloaded once and runs on this \
              computer, so the prompt stays here.",
        ),
        widgets::form(
            &format!("/jobs/{}/generate", hex::encode(job)),
            &[],
            &html("<div class=\"fields\">{}</div>", &[&fields]),
            (ButtonStyle::Primary, "Generate"),
        ),
    ])
}

/// Handles `POST /jobs/ID/generate`, which answers a prompt with a job's language model.
pub(crate) async fn generate(context: &RequestContext, body: Payload) -> Result<HttpResponse> {
    signing::local_agent(context)?;
    let form = signing::form_within(body, FORM_BYTES_MAX).await?;
    let job = trained_model::job_for(context, ModelUse::Generate).await?;
    let seed = random::<4>().map_err(|error| PageError::internal("choose a seed", error))?;
    let request = prompt_request(&form, u32::from_le_bytes(seed).into())?;
    // The limit on tokens bounds the channel, so a slow browser cannot hold up the model.
    let (sender, mut receiver) = mpsc::unbounded_channel();
    let (model, submitted) = (job.clone(), request.clone());
    let run = trained_model::start(context, async move |agent| {
        agent.generate(model, submitted, sender).await
    })
    .await?;
    let mut events = stream::poll_fn(move |task| receiver.poll_recv(task));
    if response::wants_json(&context.request) {
        let lines = json_lines(events, run, request);
        return Ok(HttpResponse::Ok().content_type("application/x-ndjson").streaming(lines));
    }

    let (mut continued, mut reasoning, mut text) = ("", String::new(), String::new());
    while let Some(event) = events.next().await {
        match event {
            AnswerEvent::Started { continues_prompt: true } => continued = &request.prompt,
            AnswerEvent::Reasoning(part) => reasoning.push_str(&part),
            AnswerEvent::Text(part) => text.push_str(&part),
            AnswerEvent::Downloading | AnswerEvent::Loading | AnswerEvent::Started { .. } => {}
        }
    }
    let answer = stack([
        note(&describe(run.finish().await?, &request)),
        match reasoning.as_str() {
            "" => html("", &[]),
            text => html(
                "<details><summary>Reasoning</summary><pre class=\"quiet\">{}</pre></details>",
                &[&text.replace('\r', "")],
            ),
        },
        html(
            "<pre class=\"answer\"><span class=\"quiet\">{}</span>{}</pre>",
            &[&continued, &text.replace('\r', "")],
        ),
    ]);
    let back =
        html("<a href=\"/jobs/{}\">{}</a>", &[&hex::encode(&job.id), &components::job_name(&job)]);
    let content = stack([
        heading("The model's answer", &back),
        card("answer", "Answer", &answer),
        card("usage", "Try another prompt", &prompt_form(&job.id, &form)),
    ]);
    Ok(response::page(
        context,
        &Page::new(Section::Jobs, "The model's answer", content).without_refresh(),
    ))
}

/// Encodes a run as the body of a response. The server drops the body when the browser disconnects,
/// which closes the channel of events and thereby stops the generation.
fn json_lines(
    events: impl Stream<Item = AnswerEvent>,
    run: ModelRun<AnswerSummary>,
    request: PromptRequest,
) -> impl Stream<Item = std::result::Result<Bytes, Infallible>> {
    let prompt = request.prompt.clone();
    let progress = events.map(move |event| match event {
        AnswerEvent::Downloading => json!({ "status": "Downloading and verifying the model…" }),
        AnswerEvent::Loading => json!({ "status": "Loading the model…" }),
        AnswerEvent::Started { continues_prompt: true } => {
            json!({ "status": "Generating…", "prompt": prompt })
        }
        AnswerEvent::Started { continues_prompt: false } => json!({ "status": "Generating…" }),
        AnswerEvent::Reasoning(text) => json!({ "reasoning": text }),
        AnswerEvent::Text(text) => json!({ "text": text }),
    });
    let outcome = stream::once(async move {
        match run.finish().await {
            Ok(summary) => json!({ "summary": describe(summary, &request) }),
            Err(error) => json!({ "error": error.message }),
        }
    });
    progress.chain(outcome).map(|line| Ok(Bytes::from(format!("{line}\n"))))
}

/// Describes how an answer ended, and names the seed that reproduces it.
fn describe(summary: AnswerSummary, request: &PromptRequest) -> String {
    let is_cut_off = !summary.reached_eos && summary.tokens >= request.tokens_max.into();
    format!(
        "The model generated {} with the seed {}.{}",
        units::count(summary.tokens, "token"),
        request.seed,
        if is_cut_off { " The answer was cut off at the maximum number of tokens." } else { "" }
    )
}

/// Returns the prompt as it was typed. Browsers submit each line break as CR LF, which a tokenizer
/// would encode differently.
fn prompt_of(form: &Form) -> String {
    form.raw("prompt").replace("\r\n", "\n")
}

fn prompt_request(form: &Form, default_seed: u64) -> Result<PromptRequest> {
    let prompt = prompt_of(form);
    if prompt.len() > PROMPT_BYTES_MAX {
        return Err(PageError::bad_request(format!(
            "The prompt has {} bytes, but the limit is {}. Shorten it, or use `matrixai generate`.",
            prompt.len(),
            units::bytes(PROMPT_BYTES_MAX as u64)
        )));
    }
    // A phone keyboard may offer only a decimal comma.
    let temperature = form.text("temperature").replace(',', ".");
    Ok(PromptRequest {
        prompt,
        temperature: setting(&temperature, "temperature must be a number", 0.0..=TEMPERATURE_MAX)?
            .unwrap_or(DEFAULT_TEMPERATURE),
        top_p: TOP_P,
        tokens_max: setting(
            form.text("max_tokens"),
            "maximum number of tokens must be a whole number",
            1..=TOKENS_MAX,
        )?
        .unwrap_or(DEFAULT_TOKENS),
        seed: setting(form.text("seed"), "seed must be a whole number", 0..=u64::MAX)?
            .unwrap_or(default_seed),
    })
}

/// Parses an optional numeric setting. `rule` is the middle of the sentence that refuses it.
fn setting<T: FromStr + PartialOrd + std::fmt::Display>(
    text: &str,
    rule: &str,
    range: RangeInclusive<T>,
) -> Result<Option<T>> {
    match text.parse() {
        _ if text.is_empty() => Ok(None),
        Ok(value) if range.contains(&value) => Ok(Some(value)),
        _ => Err(PageError::bad_request(format!(
            "The {rule} from {} to {}.",
            range.start(),
            range.end()
        ))),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_prompt_keeps_its_spaces_and_empty_settings_take_their_defaults() {
        let read = |form: &str| prompt_request(&Form::parse(form), 9).unwrap();
        let prompt = " a\nb ".to_owned();
        let default =
            PromptRequest { prompt, temperature: 0.6, top_p: 0.9, tokens_max: 256, seed: 9 };
        assert_eq!(read("prompt=+a%0D%0Ab+&temperature=&max_tokens=&seed="), default);
        assert_eq!(
            read("prompt=+a%0Ab+&temperature=1,5&max_tokens=4096&seed=0"),
            PromptRequest { temperature: 1.5, tokens_max: 4_096, seed: 0, ..default }
        );
    }

    #[test]
    fn a_value_beyond_its_limit_is_refused_by_name() {
        let long = format!("prompt={}", "a".repeat(PROMPT_BYTES_MAX + 1));
        for (form, words) in [
            ("temperature=-1", "temperature must be a number from 0 to 100."),
            ("temperature=NaN", "temperature"),
            ("max_tokens=0", "from 1 to 4096."),
            ("max_tokens=4097", "from 1 to 4096."),
            ("seed=1.5", "seed must be a whole number"),
            (&long, "the limit is 256 KiB"),
        ] {
            let error = prompt_request(&Form::parse(form), 0).unwrap_err();
            assert!(error.message.contains(words), "{}", error.message);
        }
    }

    #[test]
    fn a_prompt_stays_text_when_the_form_is_shown_again() {
        let entered = Form::from_fields([("prompt", "\n</textarea><b>".to_owned())]);
        let text = prompt_form(&[1; 20], &entered).into_string();
        assert!(text.contains(">\n\n&lt;/textarea&gt;&lt;b&gt;</textarea>"), "{text}");
    }
}
