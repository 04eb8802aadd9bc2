//! `generate`: a language model answers or continues a prompt, on this machine.

use crate::{
    args::GenerateArgs,
    language::{generator::Generator, sampling::Sampler},
    output::{self, Format},
    stdin,
};
use matrixai_client::{Result, text};
use serde_json::json;
use std::{
    io::{self, BufRead as _},
    path::Path,
    sync::mpsc,
    time::{Duration, Instant, UNIX_EPOCH},
};

/// The maximum size of a prompt on standard input, which exceeds any model's context.
const PROMPT_BYTES_MAX: u64 = 4 << 20;
/// How long to wait for piped input when no argument requests it. Scripts often pass on a pipe that
/// nobody writes to or closes.
const PIPE_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) fn run(args: &GenerateArgs, format: Format) -> Result<()> {
    let seed =
        args.seed.unwrap_or_else(|| UNIX_EPOCH.elapsed().unwrap_or_default().subsec_nanos().into());
    let mut sampler = Sampler::new(args.temperature, args.top_p, seed)?;
    let text = &prompt_text(args.prompt.as_deref())?;
    let mut generator = Generator::open(&args.model, args.revision.as_deref(), args.threads)?;
    let prompt = generator.prompt(args.system.as_deref(), text, args.raw)?;
    let mut show = |text: &str| {
        if format == Format::Table {
            output::raw(printable(text).as_bytes());
        }
    };
    if !prompt.is_chat {
        show(text);
    }
    let started = Instant::now();
    let generation = generator.generate(&prompt, &mut sampler, args.max_tokens, &mut show);
    show("\n");
    let generation = generation?;
    match format {
        Format::Json => output::json(&json!({
            "text": generation.text,
            "finish": if generation.reached_eos { "end" } else { "length" },
            "prompt_ids": prompt.ids,
            "ids": generation.ids,
            "seed": seed,
            "tokens_per_s": generation.ids.len() as f64 / started.elapsed().as_secs_f64(),
        })),
        Format::Table if generation.reached_eos => {}
        Format::Table => output::hint(&format!("(cut off by --max-tokens {})", args.max_tokens)),
    }
    Ok(())
}

/// Returns the prompt: the argument, or standard input if the argument is `-`, or is absent while
/// input is piped in.
fn prompt_text(argument: Option<&str>) -> Result<String> {
    match argument {
        Some("-") => {}
        None if pipe_has_data() => {}
        None => return Ok(String::new()),
        Some(prompt) => {
            stdin::note_unread("the prompt is given as an argument");
            return Ok(prompt.to_owned());
        }
    }
    Ok(text::read(Path::new("-"), PROMPT_BYTES_MAX)?.trim_end_matches(['\r', '\n']).to_owned())
}

fn pipe_has_data() -> bool {
    if !stdin::is_piped() {
        return false;
    }
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        sender.send(io::stdin().lock().fill_buf().is_ok_and(|start| !start.is_empty()))
    });
    receiver.recv_timeout(PIPE_TIMEOUT).unwrap_or_else(|_| {
        output::note(
            "The standard input is not read, because nothing has arrived. Give `-` as the prompt \
             to wait for it.",
        );
        false
    })
}

/// Replaces control characters, so that generated text cannot control the terminal. Tabs are kept,
/// because the model may write code.
fn printable(text: &str) -> String {
    text.replace('\r', "")
        .replace(|c: char| c.is_control() && !matches!(c, '\n' | '\t'), "\u{fffd}")
}
