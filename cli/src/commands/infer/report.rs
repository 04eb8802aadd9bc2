//! The lines of a batch's plan that describe its requests, and the result of `infer`.

use crate::{args::InferArgs, commands::CliContext, language::line, output};
use matrixai_client::{Error, Result, duration, format::count, money};
use matrixai_infer::{Batch, BatchTotals, MarketTerms, MarketTotals};
use matrixai_protocol::money::rounded;
use serde_json::json;

/// Returns the lines of a plan that describe the model and the requests.
pub(crate) fn describe(batch: &Batch) -> Vec<String> {
    let mut lines = vec![line("Model", &batch.settings().name)];
    lines.extend(input_lines(batch));
    lines.push(line("Requests", &describe_requests(batch)));
    lines.extend(first_error_line(batch));
    lines
}

fn input_lines(batch: &Batch) -> Vec<String> {
    let lines = batch.input().map(|input| input.lines()).unwrap_or_default();
    lines.iter().map(|(label, text)| line(label, text)).collect()
}

fn first_error_line(batch: &Batch) -> Option<String> {
    batch.first_error().map(|error| line("", &output::one_line(&error)))
}

fn describe_requests(batch: &Batch) -> String {
    match (batch.requests(), batch.progress().0) {
        ((all, 0), 0) => all.to_string(),
        ((all, invalid), 0) => {
            format!("{all}, of which {invalid} cannot be answered (see errors.jsonl afterwards)")
        }
        ((all, _), done) => format!("{all}, with {} already", count(done as u64, "answer")),
    }
}

/// Prints the result of a batch. The command fails if `verdict` does, or if all requests have.
pub(super) fn print(
    context: &CliContext,
    (args, terms, batch): (&InferArgs, &MarketTerms, &Batch),
    (totals, market): (BatchTotals, Option<MarketTotals>),
    verdict: Result<()>,
) -> Result<()> {
    let out = &args.out;
    let (output, errors) = (out.join("output.jsonl"), out.join("errors.jsonl"));
    let mut value = json!(totals);
    value["input"] = json!(batch.input());
    (value["output"], value["errors"]) =
        (json!(output.display().to_string()), json!(errors.display().to_string()));
    let BatchTotals {
        requests,
        answered,
        failed,
        unanswered,
        truncated,
        prompt_tokens,
        completion_tokens,
    } = totals;
    let mut lines = input_lines(batch);
    lines.push(line(
        "Answered",
        &format!("{answered} of {}, in {}", count(requests as u64, "request"), output.display()),
    ));
    if truncated > 0 {
        let answers = count(truncated as u64, "answer");
        let limit = "reached the token limit (--max-tokens, or `max_tokens` in a request)";
        lines.push(line("Cut off", &format!("{answers} {limit}")));
    }
    lines.extend(
        (failed > 0).then(|| line("Failed", &format!("{failed}, in {}", errors.display()))),
    );
    lines.extend(first_error_line(batch));
    let is_running = market.as_ref().is_some_and(|market| !market.open_jobs.is_empty());
    lines.push(line(
        "Tokens",
        &format!("{prompt_tokens} in prompts, {completion_tokens} in answers"),
    ));
    if let Some(market) = market.filter(|market| !market.jobs.is_empty()) {
        (value["market"], value["market"]["cost"]) =
            (json!(market), json!(money::mai(market.cost)));
        let MarketTotals { checks, equal, unchecked, .. } = market;
        let unchecked = if unchecked > 0 {
            format!("; no machine could check {unchecked}")
        } else {
            String::new()
        };
        let checks = match (checks, market.in_house) {
            (0, false) => None,
            (_, false) => Some(format!(
                "{equal} of {checks} confirmed by machines of other owners{unchecked}"
            )),
            (_, true) if equal == 0 => {
                Some("none: no other machine has confirmed an answer".to_owned())
            }
            (_, true) => Some(format!(
                "{equal} of {checks} confirmed in-house, by machines that are not independent{unchecked}"
            )),
        };
        lines.extend(checks.map(|text| line("Checks", &text)));
        lines.extend(
            market
                .rejected
                .iter()
                .map(|id| line("Rejected", &format!("the answers of machine {id:.8}"))),
        );
        let verb = if market.open_jobs.is_empty() { "" } else { "at most " };
        if market.royalty > 0 {
            let (royalty, tokens) = (rounded(market.royalty), market.billed_tokens);
            value["market"]["royalty"] = json!(money::mai(market.royalty));
            value["market"]["billed_tokens"] = json!(tokens);
            lines.push(line(
                "Royalty",
                &format!("{verb}{royalty} MAI, with {tokens} tokens billed"),
            ));
        }
        lines.push(line("Cost", &format!("{verb}{} MAI", rounded(market.cost))));
        lines.extend(market.challenge_s.map(|left_s| {
            let left = duration::format_approx(left_s);
            line("Deadline", &format!("`dispute open` can challenge a wrong answer for {left}"))
        }));
        let running = |id: &String| {
            line("Running", &format!("job {id:.8}, which `matrixai stop {id:.8}` ends"))
        };
        lines.extend(market.open_jobs.iter().map(running));
    }
    let directory = matrixai_platform::console::quote_path(out);
    let next = match unanswered {
        0 => format!("matrixai proof verify {directory}"),
        _ if args.here => format!("matrixai infer --out {directory} --here"),
        _ if is_running => format!("matrixai infer --out {directory}"),
        _ if terms.uses_own_machines => format!("matrixai infer --out {directory} --own-machines"),
        _ => {
            // Without a usable budget, the plan chooses one that fits the missing answers.
            let is_too_low = verdict.as_ref().is_err_and(|error| error.name() == "total_too_low");
            let consent = match terms.budget.filter(|budget| *budget > 0 && !is_too_low) {
                Some(budget) => format!("--budget {}", money::mai(budget)),
                None => "--yes".to_owned(),
            };
            let effect = line("", "This command orders the missing answers.");
            format!("matrixai infer --out {directory} {consent}\n{effect}")
        }
    };
    lines.extend((failed < requests).then(|| line("Next", &next)));
    let all_failed = || {
        let first = batch.first_error().map(|of| format!(". The first error is in {of}"));
        let (errors, first) = (errors.display(), first.unwrap_or_default());
        Error::refused(format!("no request could be answered; {errors} says why{first}"))
            .named("bad_input")
    };
    let verdict =
        verdict.and_then(|()| if failed == requests { Err(all_failed()) } else { Ok(()) });
    context.print_result(value, verdict, || output::sanitise(&lines.join("\n")))
}
