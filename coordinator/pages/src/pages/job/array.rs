//! The page of a program's job: why it waits, what failed, what its tasks write and make, and who works for it.

use super::stop::{self, StoppedTasks};
use crate::{
    html::{Html, Part, html},
    money,
    output::{Output, succeeded},
    pages::{jobs, orders, statement},
    parts::{self, badge, card, facts, figures, fold, moment, note, paragraph, stack, table},
    problem::{Result, sentence},
    site::ask,
    submitted::Submitted,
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

/// The body of the page, and whether tasks have made files. `reads`: whether the visitor may; `agreements`: all of its
/// owner's, if that is the visitor.
pub(super) async fn content(
    visit: &Visit,
    job: &v1::Job,
    array: &v1::Array,
    (reads, agreements, submitted): (bool, &[v1::Agreement], Option<&Submitted>),
) -> Result<(Html, bool)> {
    let open = job.closed_ms == 0;
    let outlook = ask!(visit.site, JobsClient.explain_array, v1::ExplainArrayRequest { job: job.id.clone() })?;
    let (rents, stopped) = (jobs::rents_of(job, agreements), StoppedTasks::of(visit, job, array).await?);
    let read = if reads { Some(tasks(visit, job, array, (&outlook, &stopped)).await) } else { None };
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
    let (succeeded, failed) = (array.done.saturating_sub(array.failed), stopped.failed(array));
    let unsuccessful = match stop::is_stopped(job) {
        true => {
            let before = if failed == 0 { String::new() } else { format!("; {failed} had failed before") };
            (
                "Stopped",
                array.tasks.saturating_sub(succeeded).saturating_sub(failed),
                format!("by the job's owner{before}"),
            )
        }
        false => ("Failed", failed, "after their retries".to_owned()),
    };
    let so_far = if outlook.leases.is_empty() { "" } else { " so far" };
    let content = stack([
        if open { parts::progress("Tasks done", array.done, array.tasks) } else { Html::default() },
        if open { waits(job, &outlook, visit.is_own(&job.owner) && rents.is_empty()) } else { Html::default() },
        if open && outlook.fit == 0 { unused_rents(visit, agreements) } else { Html::default() },
        figures(&[
            ("Succeeded", &format!("{succeeded} of {}", array.tasks), &rest),
            (unsuccessful.0, &unsuccessful.1, &unsuccessful.2),
            (
                "Time",
                &units::duration(ran_ms(array, &outlook.leases, visit.status.now_ms)),
                &format!("of all tasks{so_far}, on {}", units::count(array.machines, "machine")),
            ),
        ]),
        tasks,
        paid(&rents),
        card("members", "Who works for it", &members(array)),
        parts::halves(
            &card("terms", "What each task takes", &terms(array, job.private, submitted)),
            &card("times", "Life of the job", &life),
        ),
        fold("checked", "How this was checked", &checked),
    ]);
    Ok((content, has_files))
}

/// The time of the reported tasks, and the whole seconds for which machines have worked since their last report.
fn ran_ms(array: &v1::Array, leases: &[v1::TaskLease], now_ms: u64) -> u64 {
    let running = leases.iter().map(|lease| now_ms.saturating_sub(lease.since_ms) / 1_000 * 1_000);
    running.fold(array.ran_us / 1_000, u64::saturating_add)
}

/// For a job that none of its owner's machines can run: the rents that are billed meanwhile, each with the way to end it.
fn unused_rents(visit: &Visit, agreements: &[v1::Agreement]) -> Html {
    let running =
        agreements.iter().filter(|rent| rent.closed_ms == 0 && rent.started_ms > 0 && visit.is_own(&rent.buyer));
    let row = |rent: &v1::Agreement| {
        let text = html(
            "You pay {} an hour for machine {}, which does not take this job.",
            &[&units::mai(&rent.price_per_hour), &parts::machine_link(&rent.machine)],
        );
        stack([
            paragraph(&text),
            fold(&format!("end{}", hex::encode(&rent.id)), "End this rent", &orders::end_form(visit, rent)),
        ])
    };
    let rows: Html = running.take(MEMBERS).map(row).collect();
    if rows.is_empty() { rows } else { card("unused", "Your rent is billed while the job waits", &rows) }
}

fn paid(rents: &[&v1::Agreement]) -> Html {
    let line = |rent: &&v1::Agreement| {
        let cost = jobs::rent_cost(rent);
        paragraph(&html(
            "<b>{} MAI</b>{} for machine {}: {}. {}",
            &[
                &money::rounded(cost),
                &if rent.closed_ms == 0 { " so far" } else { ", fees included," },
                &parts::machine_link(&rent.machine),
                &statement::terms(rent),
                &orders::cut_short(rent, true),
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
    let runs = match job.array.as_ref().and_then(|array| array.custody.as_ref()).filter(|custody| custody.container) {
        Some(custody) if custody.internet => "internet",
        Some(_) => "containers",
        None => "programs",
    };
    let market = (may_rent && outlook.fit == 0)
        .then(|| html("<p><a class=\"button\" href=\"/?runs={}\">Rent a machine for it</a></p>", &[&runs]));
    let reason = (!outlook.reason.is_empty()).then(|| paragraph(&parts::prose(&sentence(&outlook.reason))));
    let all: Html = reason.into_iter().chain(waiting).chain(failed).chain(market).collect();
    if all.is_empty() { all } else { card("waits", "Why it waits", &all) }
}

async fn tasks(
    visit: &Visit,
    job: &v1::Job,
    array: &v1::Array,
    (outlook, stopped): (&v1::ExplainArrayReply, &StoppedTasks),
) -> Result<(Html, bool)> {
    let (output, from) = (Output::new(visit, &job.id), visit.query.number("from").unwrap_or(0));
    let bytes = if array.tasks == 1 { ALONE_BYTES } else { AMONG_BYTES };
    let mut failed =
        if stopped.failed(array) > 0 && from == 0 { output.ended(0, FAILED, true).await? } else { Vec::new() };
    failed.retain(|task| !stopped.contains(task));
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
    let list = |tasks: &[v1::TaskRecord]| {
        tasks.iter().map(|task| ended_task(job, task, stopped.contains(task), bytes)).collect::<Html>()
    };
    let rows = |id, title: &str, rows: Html| {
        if rows.is_empty() { rows } else { card(id, title, &html("<ul class=\"rows\">{}</ul>", &[&rows])) }
    };
    let title = if stopped.failed(array) > failed.len() as u64 {
        format!("The first {} that failed", failed.len())
    } else {
        "What failed".to_owned()
    };
    let next = next.map(|next| note(&html("<a href=\"?from={}#output\">Further tasks</a>", &[&next])));
    let shown = match stack([running, list(&ended)]) {
        // The lease is gone and the report has not arrived. A live page keeps the output that it shows until then.
        shown if shown.is_empty() && stop::is_winding_down(job, visit.status.now_ms) => html(
            "<section class=\"card\" id=\"output\" data-fixed><h2>Output</h2><p>The machines are stopping the tasks, and then send their output.</p></section>",
            &[],
        ),
        shown => rows("output", "Output", shown),
    };
    Ok((stack([rows("failed", &title, list(&failed)), shown, next.unwrap_or_default()]), has_files))
}

fn ended_task(job: &v1::Job, task: &v1::TaskRecord, is_stopped: bool, bytes: usize) -> Html {
    let end = match task.end.as_str() {
        _ if is_stopped => "with its job".to_owned(),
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
            &badge(if succeeded(task) {
                "succeeded"
            } else if is_stopped {
                "stopped"
            } else {
                "failed"
            }),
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

fn terms(array: &v1::Array, private: bool, submitted: Option<&Submitted>) -> Html {
    let program = array.program.clone().unwrap_or_default();
    let command = match program.work() {
        Some(Work::Command(argv)) => argv.join(" "),
        Some(Work::Drill(workload)) => format!("the kernel {}", workload.kernel()),
        Some(Work::Bundle) if private => {
            "private; its owner sees it under `matrixai open`, and its readers with `matrixai job status`".to_owned()
        }
        Some(Work::Bundle) => "in its bundle, which `matrixai job status` opens for anybody".to_owned(),
        Some(Work::Nothing) | None => "nothing".to_owned(),
    };
    let or_none = |amount: u64, written: fn(u64) -> String| {
        if amount == 0 { "not asked for".to_owned() } else { written(amount) }
    };
    let command = match submitted {
        Some(of) if !of.command.is_empty() => html("<code>{}</code>", &[&of.command]),
        Some(of) if !of.image.is_empty() => html("the image's own", &[]),
        _ if program.work() == Some(Work::Bundle) => parts::prose(&command),
        _ => html("<code>{}</code>", &[&command]),
    };
    let own = submitted.map(|of| (if of.image.is_empty() { "none" } else { of.image.as_str() }, of.saved_files()));
    let gpus = f64::from(array.gpus_e2) / 100.0;
    let memory = or_none(array.memory_bytes, units::bytes);
    let time_limit = or_none(array.time_limit_s.into(), units::seconds);
    let mut rows: Vec<(&str, &dyn Part)> = vec![("Command", &command)];
    if let Some((image, saved)) = &own {
        rows.push(("Image", image));
        rows.push(("Saved files", saved));
    }
    let needs: [(&str, &dyn Part); 5] = [
        ("Cores", &array.cores),
        ("GPUs", &gpus),
        ("Memory", &memory),
        ("Time limit", &time_limit),
        ("Retries", &array.retries),
    ];
    rows.extend(needs);
    facts(&rows)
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

    #[test]
    fn running_tasks_count_towards_the_time() {
        let lease = v1::TaskLease { since_ms: 10_000, ..Default::default() };
        assert_eq!(ran_ms(&v1::Array { ran_us: 500_000, ..Default::default() }, &[lease], 17_900), 7_500);
    }
}
