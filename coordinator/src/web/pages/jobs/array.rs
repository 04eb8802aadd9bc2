//! One array: how far it is, who works for it, and what each task runs.

use crate::web::{
    html::{Html, html},
    pages::parts::{badge, card, facts, figure, job_name, moment, short_id, table, whole_id},
    units,
};
use matrixai_proto::v1;
use matrixai_protocol::array::Work;

/// The array's page.
pub(super) fn page(job: &v1::Job, array: &v1::Array) -> Html {
    let reason = if job.reason.is_empty() { Html::default() } else { html("<p>{}</p>", &[&job.reason]) };
    let head = html(
        "<div data-part=\"head\"><h1>{}</h1><p class=\"lead\">{} {}</p>{}</div>",
        &[&job_name(job), &badge(&job.state), &whole_id(&job.id), &reason],
    );
    let bar = html(
        "<section class=\"card\"><h2 id=\"progress\">Progress</h2>\
         <progress aria-labelledby=\"progress\" max=\"{}\" value=\"{}\">{}</progress></section>",
        &[&array.tasks.max(1), &array.done, &units::percent(array.done, array.tasks.max(1))],
    );
    let ran = units::duration(array.ran_us / 1_000);
    let figures: Html = [
        figure(
            "Done",
            &format!("{} of {}", array.done, array.tasks),
            &format!("{} are with machines now", array.leased),
        ),
        figure("Failed", &array.failed, &"for good, after their retries"),
        figure("Machines", &array.machines, &"have worked for it"),
        figure("Time", &ran, &"for which its tasks ran, summed"),
    ]
    .into_iter()
    .collect();
    html(
        "{}<div data-part=\"progress\">{}</div><div class=\"grid\" data-part=\"figures\">{}</div>{}{}{}",
        &[
            &head,
            &Some(bar).filter(|_| job.closed_ms == 0),
            &figures,
            &card("members", "Who works for it", &members(array)),
            &card("terms", "What each task runs", &terms(array, job.private)),
            &card(
                "times",
                "Life of the job",
                &facts(&[
                    ("Owner", &whole_id(&job.owner)),
                    ("Submitted (UTC)", &moment(job.submitted_ms)),
                    ("Begun (UTC)", &moment(job.matched_ms)),
                    ("Closed (UTC)", &moment(job.closed_ms)),
                ]),
            ),
        ],
    )
}

fn members(array: &v1::Array) -> Html {
    let rows: Html = array
        .members
        .iter()
        .map(|member| {
            html(
                "<tr><th scope=\"row\">{}</th><td class=\"num\">{}</td><td class=\"num\">{}</td><td class=\"num\">{}</td>\
                 <td class=\"num\">{}</td></tr>",
                &[
                    &short_id(&member.machine),
                    &member.tasks,
                    &units::duration(member.busy_ms),
                    &member.leased,
                    &member.failures,
                ],
            )
        })
        .collect();
    let columns =
        [("Machine", false), ("Tasks", true), ("Busy", true), ("Has now", true), ("Leases it did not finish", true)];
    table(
        "Machines get parts of what waits by their speed at it",
        &columns,
        &rows,
        "No machine has taken any of it yet.",
    )
}

fn terms(array: &v1::Array, private: bool) -> Html {
    let program = array.program.clone().unwrap_or_default();
    let bundled = if private { "private" } else { "in its bundle, which `matrixai job status` opens for anybody" };
    let command = match program.work() {
        Some(Work::Command(argv)) => argv.join(" "),
        Some(Work::Drill(workload)) => format!("the kernel {}", workload.kernel()),
        Some(Work::Bundle) => bundled.to_owned(),
        Some(Work::Nothing) | None => "nothing".to_owned(),
    };
    let mut inputs: Vec<&str> = program.inputs.iter().map(|input| input.path.as_str()).collect();
    if program.work() == Some(Work::Bundle) {
        inputs.push(bundled);
    }
    let limit = match array.time_limit_s {
        0 => "none".to_owned(),
        limit => units::duration(u64::from(limit) * 1_000),
    };
    facts(&[
        ("Command", &command),
        ("Files in its folder", &if inputs.is_empty() { "none".to_owned() } else { inputs.join(", ") }),
        ("Cores", &array.cores),
        ("Memory", &units::bytes(array.memory_bytes)),
        ("Time limit", &limit),
        ("Retries", &array.retries),
    ])
}
