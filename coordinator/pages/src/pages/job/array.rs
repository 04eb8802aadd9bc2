//! The page of a program's job: why it waits, what failed, what its tasks write and make, and who works for it.

use crate::{
    html::{Html, html},
    money,
    output::{Output, succeeded},
    pages::statement,
    parts::{self, badge, card, facts, figures, fold, moment, note, paragraph, stack, table},
    problem::{Result, sentence},
    site::ask,
    units,
    visit::Visit,
};
use actix_web::http::StatusCode;
use matrixai_proto::v1::{self, jobs_client::JobsClient};
use matrixai_protocol::array::Work;

/// Tasks on a page: that failed, that run, and that have ended.
const FAILED: usize = 5;
const RUNNING: usize = 2;
const ENDED: usize = 10;
/// Bytes of an output that are shown: of a job's only task, and of one among others.
const ALONE_BYTES: usize = 12 << 10;
const AMONG_BYTES: usize = 1 << 10;
/// What follows the beginning of an output whose end cannot be had.
const GOES_ON: &[u8] = b"\n(It goes on.)";
/// Characters that are shown of a path, or of a machine's reason.
const NAME_CHARS: usize = 200;
/// Files of a task, and machines of the job, that are listed.
const FILES: usize = 20;
const MEMBERS: usize = 50;

/// What stands below the head, and whether tasks have made files. `reads`: whether the visitor may; `rents`: what the job has rented.
pub(super) async fn content(
    visit: &Visit,
    job: &v1::Job,
    array: &v1::Array,
    (reads, rents): (bool, &[v1::Agreement]),
) -> Result<(Html, bool)> {
    let open = job.closed_ms == 0;
    let outlook = ask!(visit.site, JobsClient.explain_array, v1::ExplainArrayRequest { job: job.id.clone() })?;
    let read = if reads { Some(tasks(visit, job, array, &outlook).await) } else { None };
    let (tasks, has_files) = match read {
        Some(Ok(tasks)) => tasks,
        Some(Err(problem)) if problem.status != StatusCode::FORBIDDEN => {
            (card("output", "Output", &paragraph(&problem.sentence)), false)
        }
        // The browser has not signed its claim yet.
        Some(Err(_)) => (
            card(
                "output",
                "Output",
                &paragraph(&"This job is private. Your browser shows its output once it has signed for it."),
            ),
            false,
        ),
        None => (
            card(
                "output",
                "Output",
                &paragraph(&"This job is private: only its owner reads what it writes, and whom he names."),
            ),
            false,
        ),
    };
    let rest = if open && array.rest_ms > 0 {
        format!("about {} to go", units::seconds(array.rest_ms.div_ceil(1_000)))
    } else {
        String::new()
    };
    let life = facts(&[
        ("Job", &parts::whole_id(&job.id)),
        ("Owner", &parts::account_link(&job.owner)),
        ("Submitted", &moment(job.submitted_ms)),
        ("Begun", &moment(job.matched_ms)),
        ("Closed", &moment(job.closed_ms)),
    ]);
    let checked = note(&html(
        "A program's results are its machine's word. <code>matrixai job verify</code> has other machines run some tasks again, and compares.",
        &[],
    ));
    let content = stack([
        if open { parts::progress("Tasks done", array.done, array.tasks) } else { Html::default() },
        if open { waits(job, &outlook, visit.is_own(&job.owner) && rents.is_empty()) } else { Html::default() },
        figures(&[
            ("Succeeded", &format!("{} of {}", array.done.saturating_sub(array.failed), array.tasks), &rest),
            ("Failed", &array.failed, &"after their retries"),
            (
                "Time",
                &units::duration(array.ran_us / 1_000),
                &format!("of all tasks, on {}", units::count(array.machines, "machine")),
            ),
        ]),
        tasks,
        paid(rents),
        card("members", "Who works for it", &members(array)),
        parts::halves(
            &card("terms", "What each task takes", &terms(array, job.private)),
            &card("times", "Life of the job", &life),
        ),
        fold("checked", "How this was checked", &checked),
    ]);
    Ok((content, has_files))
}

fn paid(rents: &[v1::Agreement]) -> Html {
    let line = |rent: &v1::Agreement| {
        let cost = money::units(&rent.earned).saturating_add(money::units(&rent.fees));
        paragraph(&html(
            "<b>{} MAI</b>{} for machine {}: {}.",
            &[
                &money::rounded(cost),
                &if rent.closed_ms == 0 { " so far" } else { ", fees included," },
                &parts::machine_link(&rent.machine),
                &statement::terms(rent),
            ],
        ))
    };
    if rents.is_empty() {
        Html::default()
    } else {
        card("cost", "What it costs", &rents.iter().take(MEMBERS).map(line).collect())
    }
}

/// Why tasks wait, in the words of `job explain`. `may_rent`: whether a machine that the visitor rents would take them.
fn waits(job: &v1::Job, outlook: &v1::ExplainArrayReply, may_rent: bool) -> Html {
    let waiting = outlook
        .groups
        .iter()
        .filter(|group| group.state == "waits" && !group.reason.is_empty() && group.reason != outlook.reason);
    let waiting = waiting.map(|group| {
        paragraph(&html("{}: {}", &[&units::count(group.tasks, "task"), &parts::prose(&sentence(&group.reason))]))
    });
    let failed = outlook.failed.iter().take(FAILED).map(|place| {
        paragraph(&html(
            "On machine {} no task has succeeded: {}",
            &[&parts::machine_link(&place.machine), &place.reason],
        ))
    });
    let market = (may_rent && outlook.fit == 0)
        .then(|| html("<p><a class=\"button\" href=\"/\">Rent a machine for it</a></p>", &[]));
    let reason = (!outlook.reason.is_empty() && outlook.reason != job.reason)
        .then(|| paragraph(&parts::prose(&sentence(&outlook.reason))));
    let all: Html = reason.into_iter().chain(waiting).chain(failed).chain(market).collect();
    if all.is_empty() { all } else { card("waits", "Why it waits", &all) }
}

async fn tasks(
    visit: &Visit,
    job: &v1::Job,
    array: &v1::Array,
    outlook: &v1::ExplainArrayReply,
) -> Result<(Html, bool)> {
    let (output, from) = (Output::new(visit, &job.id), visit.query.number("from").unwrap_or(0));
    let bytes = if array.tasks == 1 { ALONE_BYTES } else { AMONG_BYTES };
    let mut failed = if array.failed > 0 && from == 0 { output.ended(0, FAILED, true).await? } else { Vec::new() };
    let mut ended = output.ended(from, ENDED, false).await?;
    let next = ended
        .last()
        .map(|task| task.index.saturating_add(1))
        .filter(|next| ended.len() == ENDED && *next < array.tasks);
    ended.retain(|task| failed.iter().all(|shown| shown.index != task.index));
    // A record has the beginning of what its task wrote. What matters is at the end.
    for task in failed.iter_mut().chain(&mut ended) {
        for (all, size, shown) in [
            (&task.all_stdout, task.stdout_bytes, &mut task.stdout),
            (&task.all_stderr, task.stderr_bytes, &mut task.stderr),
        ] {
            if size > shown.len() as u64 {
                let tail = output.tail(&all.clone().unwrap_or_default(), bytes + 1).await;
                *shown = tail.unwrap_or_else(|| [&shown[..shown.len().min(bytes - GOES_ON.len())], GOES_ON].concat());
            }
        }
    }
    let mut running = Html::default();
    for lease in outlook.leases.iter().take(RUNNING) {
        let (out, error) =
            futures::join!(output.look(lease.first, false, bytes as u64), output.look(lease.first, true, bytes as u64));
        let (out, error) = (out.unwrap_or_default().stdout, error.unwrap_or_default().stderr);
        running.push(html(
            "<li id=\"t{}\"><h3>Task {} {} <span class=\"quiet small\">on {}</span></h3>{}{}</li>",
            &[
                &lease.first,
                &lease.first,
                &badge("running"),
                &parts::machine_link(&lease.machine),
                &written("Output", &out, bytes),
                &written("Errors", &error, bytes),
            ],
        ));
    }
    let has_files = ended.iter().chain(&failed).any(|task| !task.outputs.is_empty());
    let list = |tasks: &[v1::TaskRecord]| tasks.iter().map(|task| ended_task(job, task, bytes)).collect::<Html>();
    let rows = |id, title: &str, rows: Html| {
        if rows.is_empty() { rows } else { card(id, title, &html("<ul class=\"rows\">{}</ul>", &[&rows])) }
    };
    let title = if array.failed > failed.len() as u64 {
        format!("The first {} that failed", failed.len())
    } else {
        "What failed".to_owned()
    };
    let next = next.map(|next| note(&html("<a href=\"?from={}#output\">Further tasks</a>", &[&next])));
    Ok((
        stack([
            rows("failed", &title, list(&failed)),
            rows("output", "Output", stack([running, list(&ended)])),
            next.unwrap_or_default(),
        ]),
        has_files,
    ))
}

fn ended_task(job: &v1::Job, task: &v1::TaskRecord, bytes: usize) -> Html {
    let end = match task.end.as_str() {
        "exited" if task.code == 0 => "ended".to_owned(),
        "exited" => format!("ended with status {}", task.code),
        "signalled" => format!("was ended by signal {}", task.code),
        "timed_out" => "ran into its time limit".to_owned(),
        "not_started" => "could not be started".to_owned(),
        _ => "ended without a file that was to be kept".to_owned(),
    };
    let link = |file: &str, name: &str, size: u64| {
        html(
            "<li><a href=\"/jobs/{}/tasks/{}/{}\" download>{}</a> {}</li>",
            &[&hex::encode(&job.id), &task.index, &file, &name, &units::bytes(size)],
        )
    };
    let cut = |text: &str| text.chars().take(NAME_CHARS).collect::<String>();
    let streams =
        [("stdout", "All of its output", task.stdout_bytes), ("stderr", "All of its errors", task.stderr_bytes)];
    let streams =
        streams.into_iter().filter(|(.., size)| *size > bytes as u64).map(|(file, name, size)| link(file, name, size));
    let files = task.outputs.iter().enumerate().take(FILES).map(|(at, file)| match file.problem.as_str() {
        "" => link(&at.to_string(), &cut(&file.path), file.bytes),
        problem => html("<li>{}: {}</li>", &[&cut(&file.path), &cut(problem)]),
    });
    let more = (task.outputs.len() > FILES).then(|| html("<li>and {} more</li>", &[&(task.outputs.len() - FILES)]));
    let files: Html = streams.chain(files).chain(more).collect();
    html(
        "<li id=\"t{}\"><h3>Task {} {} <span class=\"quiet small\">{} after {} on {}</span></h3>{}{}{}</li>",
        &[
            &task.index,
            &task.stands_for.unwrap_or(task.index),
            &badge(if succeeded(task) { "succeeded" } else { "failed" }),
            &end,
            &units::duration(task.ran_us / 1_000),
            &parts::machine_link(&task.machine),
            &written("Output", &task.stdout, bytes),
            &written("Errors", &task.stderr, bytes),
            &(!files.is_empty()).then(|| html("<ul class=\"files\">{}</ul>", &[&files])),
        ],
    )
}

/// The last bytes of an output as a terminal would have left them: no colours, and of a line that was written over only its end.
fn written(name: &str, bytes: &[u8], most: usize) -> Html {
    if bytes.is_empty() {
        return Html::default();
    }
    let text = String::from_utf8_lossy(&bytes[bytes.len().saturating_sub(most)..]);
    let mut pieces = text.split("\u{1b}[");
    let first = pieces.next().unwrap_or_default();
    let plain: String = [first]
        .into_iter()
        .chain(pieces.map(|piece| piece.split_once(|c: char| c.is_ascii_alphabetic()).map_or("", |(_, rest)| rest)))
        .collect();
    let lines: Vec<&str> =
        plain.lines().map(|line| line.trim_end_matches('\r').rsplit('\r').next().unwrap_or_default()).collect();
    let cut = (bytes.len() > most).then_some("…");
    html(
        "<pre class=\"written\" tabindex=\"0\" role=\"group\" aria-label=\"{}\">{}{}</pre>",
        &[&name, &cut, &lines.join("\n")],
    )
}

fn members(array: &v1::Array) -> Html {
    let row = |member: &v1::ArrayMember| {
        html(
            "<tr><th scope=\"row\">{}</th><td class=\"num\">{}</td><td class=\"num\">{}</td><td class=\"num\">{}</td><td class=\"num\">{}</td></tr>",
            &[
                &parts::machine_link(&member.machine),
                &member.tasks,
                &units::duration(member.busy_ms),
                &member.leased,
                &member.failures,
            ],
        )
    };
    let columns = [("Machine", false), ("Tasks", true), ("Busy", true), ("Has now", true), ("Gave up", true)];
    table(
        "Machines",
        &columns,
        &array.members.iter().take(MEMBERS).map(row).collect(),
        "No machine has taken any of it yet.",
    )
}

fn terms(array: &v1::Array, private: bool) -> Html {
    let program = array.program.clone().unwrap_or_default();
    let command = match program.work() {
        Some(Work::Command(argv)) => argv.join(" "),
        Some(Work::Drill(workload)) => format!("the kernel {}", workload.kernel()),
        Some(Work::Bundle) if private => "private; `matrixai job status` shows it to its readers".to_owned(),
        Some(Work::Bundle) => "in its bundle, which `matrixai job status` opens for anybody".to_owned(),
        Some(Work::Nothing) | None => "nothing".to_owned(),
    };
    let or_none = |amount: u64, written: fn(u64) -> String| {
        if amount == 0 { "not asked for".to_owned() } else { written(amount) }
    };
    facts(&[
        (
            "Command",
            &if program.work() == Some(Work::Bundle) {
                parts::prose(&command)
            } else {
                html("<code>{}</code>", &[&command])
            },
        ),
        ("Cores", &array.cores),
        ("GPUs", &(f64::from(array.gpus_e2) / 100.0)),
        ("Memory", &or_none(array.memory_bytes, units::bytes)),
        ("Time limit", &or_none(array.time_limit_s.into(), units::seconds)),
        ("Retries", &array.retries),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_reads_as_on_a_terminal_and_stays_text() {
        let text = written("Output", b"\x1b[1;31m<b>red\x1b[0m\r\n 10%\r100%\n\xff", 100).into_string();
        assert!(text.ends_with(">&lt;b&gt;red\n100%\n\u{fffd}</pre>"), "{text}");
        assert!(written("Output", b"abcdef", 2).into_string().ends_with(">…ef</pre>"));
    }
}
