//! `generate`: a language model answers or continues a prompt, or holds a conversation, on this machine.

use crate::{
    args::GenerateArgs,
    language::{
        conversation::Conversation,
        generator::{self, Generator, Prompt},
    },
    output::{self, Format},
    stdin,
};
use matrixai_client::{Error, Result, text};
use matrixai_inference::Sampling;
use matrixai_texts::TemplateSettings;
use serde_json::{Map, json};
use std::{
    io::{self, BufRead as _, IsTerminal as _, Read as _},
    iter, mem,
    ops::ControlFlow,
    path::Path,
    sync::mpsc,
    time::{Duration, Instant, UNIX_EPOCH},
};

/// The maximum size of a prompt or a chat message on standard input, which exceeds any model's context.
const PROMPT_BYTES_MAX: u64 = 4 << 20;
/// How long to wait for piped input when no argument requests it. Scripts often pass on a pipe that
/// nobody writes to or closes.
const PIPE_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) fn run(args: &GenerateArgs, format: Format) -> Result<()> {
    let seed =
        args.seed.unwrap_or_else(|| UNIX_EPOCH.elapsed().unwrap_or_default().subsec_nanos().into());
    let sampling = generator::sampling(args.temperature, args.top_p, seed)?;
    let open = || {
        let mut generator =
            Generator::open(&args.model, args.revision.as_deref(), (args.device, args.threads))?;
        generator.template = TemplateSettings::new(Map::new(), args.reasoning_effort.as_deref())
            .map_err(|error| Error::usage(error.to_string()))?;
        Ok::<_, Error>(generator)
    };
    if args.chat {
        return chat(&mut open()?, args, &sampling, format);
    }
    let text = &prompt_text(args.prompt.as_deref())?;
    let mut generator = open()?;
    let prompt = generator.prompt(args.system.as_deref(), text, args.raw)?;
    if !prompt.is_chat {
        show(format, text);
    }
    answer(&mut generator, &prompt, &sampling, args.max_tokens, format).map(drop)
}

/// Answers each line of standard input, with the earlier turns as context.
fn chat(
    generator: &mut Generator,
    args: &GenerateArgs,
    sampling: &Sampling,
    format: Format,
) -> Result<()> {
    let mut conversation = Conversation::new(generator, args.system.as_deref())?;
    let is_interactive = io::stdin().is_terminal();
    if is_interactive {
        output::hint("Each line is a message. Ctrl-D ends the conversation.");
    }
    let first = args.prompt.clone().filter(|prompt| prompt != "-").map(Ok);
    for message in first.into_iter().chain(iter::from_fn(|| read_line(is_interactive).transpose()))
    {
        let message = message?;
        if message.trim().is_empty() {
            continue;
        }
        let (prompt, dropped) = match conversation.prompt(generator, &message, args.max_tokens) {
            // A person can try a shorter message, whereas a script would miss an answer.
            Err(error) if is_interactive => {
                output::note(&format!("matrixai: {error:#}"));
                continue;
            }
            result => result?,
        };
        if dropped > 0 {
            output::hint("(the context is full, so the oldest turns were dropped)");
        }
        let text = answer(generator, &prompt, sampling, args.max_tokens, format)?;
        conversation.add_turn(&message, &text);
    }
    Ok(())
}

/// Reads one line from standard input, or returns `None` at the end of the input.
fn read_line(is_interactive: bool) -> Result<Option<String>> {
    if is_interactive {
        output::prompt("> ");
    }
    let mut line = Vec::new();
    let read = io::stdin().lock().take(PROMPT_BYTES_MAX + 1).read_until(b'\n', &mut line);
    if read.map_err(|error| Error::local("read the standard input", error))? == 0 {
        if is_interactive {
            output::prompt("\n");
        }
        return Ok(None);
    }
    if line.len() as u64 > PROMPT_BYTES_MAX {
        let limit_mib = PROMPT_BYTES_MAX >> 20;
        return Err(Error::usage(format!("a message is longer than the limit of {limit_mib} MiB")));
    }
    let line = String::from_utf8(line).map_err(|_| {
        Error::usage("a message is not UTF-8: convert the input, e.g. with `iconv`")
    })?;
    Ok(Some(line.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']).to_owned()))
}

/// Generates the text for one prompt, prints it as it arrives or as JSON at the end, and returns it.
fn answer(
    generator: &mut Generator,
    prompt: &Prompt,
    sampling: &Sampling,
    tokens_max: u32,
    format: Format,
) -> Result<String> {
    let (started, mut is_reasoning) = (Instant::now(), false);
    let generation = generator.generate(prompt, sampling, tokens_max, &mut |text| {
        // The reasoning goes to standard error, so that a pipe gets only the answer.
        if format == Format::Table && !text.reasoning.is_empty() {
            let label = if mem::replace(&mut is_reasoning, true) { "" } else { "Reasoning: " };
            output::prompt(&format!("{label}{}", printable(&text.reasoning)));
        }
        if !text.answer.is_empty() && mem::take(&mut is_reasoning) {
            output::prompt("\n\n");
        }
        show(format, &text.answer);
        ControlFlow::Continue(())
    });
    show(format, "\n");
    let generation = generation?;
    match format {
        Format::Json => {
            let mut value = json!({
                "text": generation.text.answer,
                "finish": if generation.reached_eos { "end" } else { "length" },
                "prompt_ids": prompt.ids,
                "ids": generation.ids,
                "seed": sampling.seed,
                "tokens_per_s": generation.ids.len() as f64 / started.elapsed().as_secs_f64(),
            });
            if !generation.text.reasoning.is_empty() {
                value["reasoning_content"] = json!(generation.text.reasoning);
            }
            output::json(&value);
        }
        Format::Table if generation.reached_eos => {}
        Format::Table if is_reasoning => output::note(&format!(
            "\nThere is no answer, because --max-tokens {tokens_max} has cut off the reasoning."
        )),
        Format::Table => output::hint(&format!("(cut off by --max-tokens {tokens_max})")),
    }
    Ok(generation.text.answer)
}

/// Prints a piece of text at once, unless the output is JSON.
fn show(format: Format, text: &str) {
    if format == Format::Table {
        output::raw(printable(text).as_bytes());
    }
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
