//! The page of an array job: why it is waiting, which tasks failed, their logs and output files,
//! and the machines that run it.

use super::{
    cost::cost_card,
    inference,
    stop::{self, StoppedTasks},
};
use crate::{
    components::{
        self, badge, card, collapsible, definition_list, note, paragraph, stack, stat_cards, table,
        timestamp,
    },
    html::{Html, Render, html},
    output::{OutputReader, succeeded},
    pages::{jobs, orders},
    problem::{Result, sentence},
    request_context::RequestContext,
    site::ask,
    submitted::Submitted,
    units,
};
use actix_web::http::StatusCode;
use matrixai_proto::v1::{self, jobs_client::JobsClient};
use matrixai_protocol::array::Work;
use matrixai_views::{ModelJob, VerifiedJob};

/// The maximum numbers of failed, running and finished tasks on one page.
const FAILED: usize = 5;
const RUNNING: usize = 2;
const ENDED: usize = 10;
/// The bytes of output shown per stream, for a single-task job and for a job with several tasks.
const SINGLE_TASK_BYTES: usize = 12 << 10;
const MULTI_TASK_BYTES: usize = 1 << 10;
/// The marker appended to the start of an output whose end is unavailable.
const TRUNCATED: &[u8] = b"\n(Output truncated.)";
/// The maximum number of characters shown of a path or of a machine's error message.
const NAME_CHARS: usize = 200;
/// The maximum numbers of files listed per task and of machines listed per job.
const FILES: usize = 20;
const MEMBERS: usize = 50;

/// Returns the page body and whether any task produced files. `can_read` says whether the visitor
/// may read the output. `agreements` holds the job's and all open agreements of the owner if the visitor is the
/// owner.
pub(super) async fn content(
    context: &RequestContext,
    job: &v1::Job,
    array: &v1::Array,
    (can_read, agreements, submitted): (bool, &[v1::Agreement], Option<&Submitted>),
) -> Result<(Html, bool)> {
    let open = job.closed_ms == 0;
    let outlook = ask!(
        context.site,
        JobsClient.explain_array,
        v1::ExplainArrayRequest { job: job.id.clone() }
    )?;
    let (rentals, stopped) =
        (jobs::rentals_of(job, agreements), StoppedTasks::of(context, job, array).await?);
    let (model_job, is_own) = (ModelJob::of(array), context.is_own(&job.owner));
    let verified = VerifiedJob::of(array);
    let read = match model_job {
        Some(of) => Some(Ok((inference::cards(of, is_own), false))),
        None if array.trust.is_some() && context.site.agent.is_none() => {
            Some(Ok((card("output", "Output", &paragraph(&crate::output::ENCRYPTED)), false)))
        }
        None if can_read => Some(tasks(context, job, array, (&outlook, &stopped)).await),
        None => None,
    };
    let (tasks, has_files) = match read {
        Some(Ok(tasks)) => tasks,
        Some(Err(problem)) if problem.status != StatusCode::FORBIDDEN => {
            (card("output", "Output", &paragraph(&problem.message)), false)
        }
        Some(Err(_)) if verified.is_some_and(|of| of.reruns.withheld) => Default::default(),
        // The browser has not yet signed its read claim, which proves the right to read a private
        // job.
        Some(Err(_)) => (
            card(
                "output",
                "Output",
                &paragraph(
                    &"This job is private. Its output appears once your browser has signed a \
                      request to read it.",
                ),
            ),
            false,
        ),
        None => (
            card(
                "output",
                "Output",
                &paragraph(
                    &"This job is private. Only the owner and invited accounts can see the output.",
                ),
            ),
            false,
        ),
    };
    let remaining = if open && array.rest_ms > 0 {
        format!("about {} remaining", units::seconds(array.rest_ms.div_ceil(1_000)))
    } else {
        String::new()
    };
    let checked = note(&html(
        "These results were not verified. Run <code>matrixai job verify</code> to rerun some \
         tasks on other machines and compare the results.",
        &[],
    ));
    let (succeeded, failed) = (array.done.saturating_sub(array.failed), stopped.failed(array));
    let unsuccessful = match stop::is_stopped(job) {
        true => {
            let before =
                if failed == 0 { String::new() } else { format!("; {failed} had failed before") };
            // The ledger gives a reason only if it has cancelled the job itself.
            let cause = if job.reason.is_empty() { "by the job's owner" } else { "with the job" };
            (
                "Stopped",
                array.tasks.saturating_sub(succeeded).saturating_sub(failed),
                format!("{cause}{before}"),
            )
        }
        false => ("Failed", failed, "after all retries".to_owned()),
    };
    let so_far = if outlook.leases.is_empty() { "" } else { " so far" };
    let is_serving = model_job.is_some_and(|of| of.is_serving);
    let content = stack([
        if open && !is_serving {
            components::progress("Tasks done", array.done, array.tasks)
        } else {
            Html::default()
        },
        if open {
            wait_reasons(job, &outlook, is_own && rentals.is_empty() && model_job.is_none())
        } else {
            Html::default()
        },
        if open && outlook.fit == 0 {
            unused_rentals(context, agreements)
        } else {
            Html::default()
        },
        if is_serving {
            Html::default()
        } else {
            stat_cards(&[
                ("Succeeded", &format!("{succeeded} of {}", array.tasks), &remaining),
                (unsuccessful.0, &unsuccessful.1, &unsuccessful.2),
                (
                    "Time",
                    &units::duration(ran_ms(array, &outlook.leases, context.status.now_ms)),
                    &format!(
                        "of all tasks{so_far}, on {}",
                        units::count(array.machines, "machine")
                    ),
                ),
            ])
        },
        verified.map(|of| super::verified::checks_card(job, of)).unwrap_or_default(),
        tasks,
        cost_card(context, job, array, &rentals).await?,
        card("members", "Machines", &members(array)),
        components::two_columns(
            &card("terms", "Task settings", &task_settings(array, job.private, submitted)),
            &card("times", "Timeline", &timeline(job)),
        ),
        match (model_job, verified) {
            (Some(_), _) | (_, Some(_)) => Html::default(),
            (None, None) => collapsible("checked", "Verification", &checked),
        },
    ]);
    Ok((content, has_files))
}

pub(super) fn timeline(job: &v1::Job) -> Html {
    super::identity::identity_list(
        job,
        &[
            ("Submitted", &timestamp(job.submitted_ms)),
            ("Started", &timestamp(job.matched_ms)),
            ("Finished", &timestamp(job.closed_ms)),
        ],
    )
}

/// Returns the run time of the reported tasks, plus the whole seconds that machines have worked
/// since their last report.
fn ran_ms(array: &v1::Array, leases: &[v1::TaskLease], now_ms: u64) -> u64 {
    let running = leases.iter().map(|lease| now_ms.saturating_sub(lease.since_ms) / 1_000 * 1_000);
    running.fold(array.ran_us / 1_000, u64::saturating_add)
}

/// Lists the rentals that are being billed while none of the owner's machines can run the job, each
/// with a form to end it.
pub(super) fn unused_rentals(context: &RequestContext, agreements: &[v1::Agreement]) -> Html {
    let running = agreements.iter().filter(|rental| {
        rental.closed_ms == 0 && rental.started_ms > 0 && context.is_own(&rental.buyer)
    });
    let row = |rental: &v1::Agreement| {
        let text = html(
            "You are paying {} per hour for machine {}, which cannot run this job.",
            &[&units::mai(&rental.price_per_hour), &components::machine_link(&rental.machine)],
        );
        stack([
            paragraph(&text),
            collapsible(
                &format!("end{}", hex::encode(&rental.id)),
                "End this rental",
                &orders::end_form(context, rental),
            ),
        ])
    };
    let rows: Html = running.take(MEMBERS).map(row).collect();
    if rows.is_empty() {
        rows
    } else {
        card("unused", "Your rental is billed while the job waits", &rows)
    }
}

/// Explains why tasks are waiting, in the words of `job explain`. `may_rent` says whether a newly
/// rented machine could run them.
pub(super) fn wait_reasons(job: &v1::Job, outlook: &v1::ExplainArrayReply, may_rent: bool) -> Html {
    let waiting = outlook.groups.iter().filter(|group| {
        group.state == "waits" && !group.reason.is_empty() && group.reason != outlook.reason
    });
    let waiting = waiting.map(|group| {
        paragraph(&html(
            "{}: {}",
            &[&units::count(group.tasks, "task"), &components::prose(&sentence(&group.reason))],
        ))
    });
    let failed = outlook.failed.iter().take(FAILED).map(|failure| {
        paragraph(&html(
            "No task has succeeded on machine {}: {}",
            &[&components::machine_link(&failure.machine), &failure.reason],
        ))
    });
    let runs = match job
        .array
        .as_ref()
        .and_then(|array| array.custody.as_ref())
        .filter(|custody| custody.container)
    {
        Some(custody) if custody.internet => "internet",
        Some(_) => "containers",
        None if job.array.as_ref().and_then(VerifiedJob::of).is_some_and(|of| of.is_wasm) => "",
        None => "programs",
    };
    let market = (may_rent && outlook.fit == 0).then(|| {
        html(
            "<p><a class=\"button\" href=\"/?runs={}\">Rent a machine for this job</a></p>",
            &[&runs],
        )
    });
    let reason = (!outlook.reason.is_empty())
        .then(|| paragraph(&components::prose(&sentence(&outlook.reason))));
    let all: Html = reason.into_iter().chain(waiting).chain(failed).chain(market).collect();
    if all.is_empty() { all } else { card("waits", "Why the job is waiting", &all) }
}

async fn tasks(
    context: &RequestContext,
    job: &v1::Job,
    array: &v1::Array,
    (outlook, stopped): (&v1::ExplainArrayReply, &StoppedTasks),
) -> Result<(Html, bool)> {
    let (output, from) =
        (OutputReader::new(context, &job.id), context.query.number("from").unwrap_or(0));
    let bytes = if array.tasks == 1 { SINGLE_TASK_BYTES } else { MULTI_TASK_BYTES };
    let mut failed = if stopped.failed(array) > 0 && from == 0 {
        output.ended(0, FAILED, true).await?
    } else {
        Vec::new()
    };
    failed.retain(|task| !stopped.contains(task));
    let mut ended = output.ended(from, ENDED, false).await?;
    let next = ended
        .last()
        .map(|task| task.index.saturating_add(1))
        .filter(|next| ended.len() == ENDED && *next < array.tasks);
    ended.retain(|task| failed.iter().all(|shown| shown.index != task.index));
    // A task record holds only the start of the output, but the end is more useful, so fetch that.
    for task in failed.iter_mut().chain(&mut ended) {
        for (all, size, shown) in [
            (&task.all_stdout, task.stdout_bytes, &mut task.stdout),
            (&task.all_stderr, task.stderr_bytes, &mut task.stderr),
        ] {
            if size > shown.len() as u64 {
                let tail = output.tail(&all.clone().unwrap_or_default(), bytes + 1).await;
                *shown = tail.unwrap_or_else(|| {
                    [&shown[..shown.len().min(bytes - TRUNCATED.len())], TRUNCATED].concat()
                });
            }
        }
    }
    let mut running = Html::default();
    for lease in outlook.leases.iter().take(RUNNING) {
        let (out, error) = futures::join!(
            output.live_output(lease.first, false, bytes as u64),
            output.live_output(lease.first, true, bytes as u64)
        );
        let (out, error) = (out.unwrap_or_default().stdout, error.unwrap_or_default().stderr);
        running.push(html(
            "<li id=\"t{}\"><h3>Task {} {} <span class=\"quiet small\">on {}</span></h3>{}{}</li>",
            &[
                &lease.first,
                &lease.first,
                &badge("running"),
                &components::machine_link(&lease.machine),
                &render_output("Output", &out, bytes),
                &render_output("Errors", &error, bytes),
            ],
        ));
    }
    let has_files = ended.iter().chain(&failed).any(|task| !task.outputs.is_empty());
    let list = |tasks: &[v1::TaskRecord]| {
        tasks
            .iter()
            .map(|task| ended_task(job, task, stopped.contains(task), bytes))
            .collect::<Html>()
    };
    let rows = |id, title: &str, rows: Html| {
        if rows.is_empty() {
            rows
        } else {
            card(id, title, &html("<ul class=\"rows\">{}</ul>", &[&rows]))
        }
    };
    let title = if stopped.failed(array) > failed.len() as u64 {
        format!("The first {} failed tasks", failed.len())
    } else {
        "Failed tasks".to_owned()
    };
    let next = next.map(|next| note(&html("<a href=\"?from={}#output\">More tasks</a>", &[&next])));
    let shown = match stack([running, list(&ended)]) {
        // The lease has ended but the report has not arrived. `data-fixed` makes a live page keep
        // its current output until then.
        shown if shown.is_empty() && stop::is_winding_down(job, context.status.now_ms) => html(
            "<section class=\"card\" id=\"output\" data-fixed><h2>Output</h2><p>The machines are \
             stopping the tasks and will then send their output.</p></section>",
            &[],
        ),
        shown => rows("output", "Output", shown),
    };
    Ok((stack([rows("failed", &title, list(&failed)), shown, next.unwrap_or_default()]), has_files))
}

fn ended_task(job: &v1::Job, task: &v1::TaskRecord, is_stopped: bool, bytes: usize) -> Html {
    let end = match task.end.as_str() {
        _ if is_stopped => "with its job".to_owned(),
        "exited" if task.code == 0 => "exited".to_owned(),
        "exited" => format!("exited with status {}", task.code),
        "signalled" => format!("was killed by signal {}", task.code),
        "timed_out" => "reached its time limit".to_owned(),
        "not_started" => "could not be started".to_owned(),
        _ => "exited without creating a required output file".to_owned(),
    };
    let link = |file: &str, name: &str, size: u64| {
        html(
            "<li><a href=\"/jobs/{}/tasks/{}/{}\" download>{}</a> {}</li>",
            &[&hex::encode(&job.id), &task.index, &file, &name, &units::bytes(size)],
        )
    };
    let cut = |text: &str| text.chars().take(NAME_CHARS).collect::<String>();
    let streams = [
        ("stdout", "Full standard output", task.stdout_bytes),
        ("stderr", "Full standard error", task.stderr_bytes),
    ];
    let streams = streams
        .into_iter()
        .filter(|(.., size)| *size > bytes as u64)
        .map(|(file, name, size)| link(file, name, size));
    let files =
        task.outputs.iter().enumerate().take(FILES).map(|(at, file)| match file.problem.as_str() {
            "" => link(&at.to_string(), &cut(&file.path), file.bytes),
            problem => html("<li>{}: {}</li>", &[&cut(&file.path), &cut(problem)]),
        });
    let more = (task.outputs.len() > FILES)
        .then(|| html("<li>and {} more</li>", &[&(task.outputs.len() - FILES)]));
    let files: Html = streams.chain(files).chain(more).collect();
    html(
        "<li id=\"t{}\"><h3>Task {} {} <span class=\"quiet small\">{} after {} on \
         {}</span></h3>{}{}{}</li>",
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
            &components::machine_link(&task.machine),
            &render_output("Output", &task.stdout, bytes),
            &render_output("Errors", &task.stderr, bytes),
            &(!files.is_empty()).then(|| html("<ul class=\"files\">{}</ul>", &[&files])),
        ],
    )
}

/// Renders the end of an output as a terminal would show it, but without colours. Only the last
/// version of an overwritten line is kept.
fn render_output(name: &str, bytes: &[u8], max: usize) -> Html {
    if bytes.is_empty() {
        return Html::default();
    }
    let text = String::from_utf8_lossy(&bytes[bytes.len().saturating_sub(max)..]);
    let mut pieces = text.split("\u{1b}[");
    let first = pieces.next().unwrap_or_default();
    let plain: String = [first]
        .into_iter()
        .chain(pieces.map(|piece| {
            piece
                .split_once(|c: char| c.is_ascii_alphabetic())
                .map_or("", |(_, remaining)| remaining)
        }))
        .collect();
    let lines: Vec<&str> = plain
        .lines()
        .map(|line| line.trim_end_matches('\r').rsplit('\r').next().unwrap_or_default())
        .collect();
    let cut = (bytes.len() > max).then_some("…");
    html(
        "<pre class=\"written\" tabindex=\"0\" role=\"group\" aria-label=\"{}\">{}{}</pre>",
        &[&name, &cut, &lines.join("\n")],
    )
}

fn members(array: &v1::Array) -> Html {
    let row = |member: &v1::ArrayMember| {
        html(
            "<tr><th scope=\"row\">{}</th><td class=\"num\">{}</td><td class=\"num\">{}</td><td \
             class=\"num\">{}</td><td class=\"num\">{}</td></tr>",
            &[
                &components::machine_link(&member.machine),
                &member.tasks,
                &units::duration(member.busy_ms),
                &member.leased,
                &member.failures,
            ],
        )
    };
    let columns = [
        ("Machine", false),
        ("Tasks", true),
        ("Busy", true),
        ("Running", true),
        ("Abandoned", true),
    ];
    table(
        "Machines",
        &columns,
        &array.members.iter().take(MEMBERS).map(row).collect(),
        "No machine has started a task yet.",
    )
}

fn task_settings(array: &v1::Array, private: bool, submitted: Option<&Submitted>) -> Html {
    let program = array.program.clone().unwrap_or_default();
    let command = match program.work() {
        Some(Work::Command(argv)) => argv.join(" "),
        Some(Work::Drill(workload)) => format!("the kernel {}", workload.kernel()),
        Some(Work::Bundle) if array.trust.is_some() => {
            "encrypted; the owner can see it under `matrixai open`".to_owned()
        }
        Some(Work::Bundle | Work::Wasm) if private => {
            "private; the owner can see it under `matrixai open`, \
                                          and invited accounts with `matrixai job status`"
                .to_owned()
        }
        Some(Work::Bundle | Work::Wasm) => {
            "stored in the job's bundle; anyone can see it with `matrixai job status`".to_owned()
        }
        Some(Work::Inference) => "answer requests to a language model".to_owned(),
        Some(Work::Serving) => "serve a language model".to_owned(),
        Some(Work::Nothing) | None => "none".to_owned(),
    };
    let or_none = |amount: u64, render_output: fn(u64) -> String| {
        if amount == 0 { "not specified".to_owned() } else { render_output(amount) }
    };
    let command = match submitted {
        Some(of) if !of.command.is_empty() => html("<code>{}</code>", &[&of.command]),
        Some(of) if !of.image.is_empty() => html("the image's default command", &[]),
        _ if program
            .work()
            .is_some_and(|work| matches!(work, Work::Bundle | Work::Wasm) || work.runs_model()) =>
        {
            components::prose(&command)
        }
        _ => html("<code>{}</code>", &[&command]),
    };
    let own = submitted
        .map(|of| (if of.image.is_empty() { "none" } else { of.image.as_str() }, of.saved_files()));
    let gpus = f64::from(array.gpus_e2) / 100.0;
    let memory = or_none(array.memory_bytes, units::bytes);
    let time_limit = or_none(array.time_limit_s.into(), units::seconds);
    let mut rows: Vec<(&str, &dyn Render)> = vec![("Command", &command)];
    if let Some((image, saved)) = &own {
        rows.push(("Image", image));
        rows.push(("Saved files", saved));
    }
    let needs: [(&str, &dyn Render); 5] = [
        ("Cores", &array.cores),
        ("GPUs", &gpus),
        ("Memory", &memory),
        ("Time limit", &time_limit),
        ("Retries", &array.retries),
    ];
    rows.extend(needs);
    definition_list(&rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_reads_as_on_a_terminal_and_stays_text() {
        let text = render_output("Output", b"\x1b[1;31m<b>red\x1b[0m\r\n 10%\r100%\n\xff", 100)
            .into_string();
        assert!(text.ends_with(">&lt;b&gt;red\n100%\n\u{fffd}</pre>"), "{text}");
        assert!(render_output("Output", b"abcdef", 2).into_string().ends_with(">…ef</pre>"));
    }

    #[test]
    fn running_tasks_count_towards_the_time() {
        let lease = v1::TaskLease { since_ms: 10_000, ..Default::default() };
        assert_eq!(
            ran_ms(&v1::Array { ran_us: 500_000, ..Default::default() }, &[lease], 17_900),
            7_500
        );
    }
}
