//! The form for a new job, and the plan that is shown before the job starts.

use super::share_command;
use crate::{
    capability::Capabilities,
    components::{self, card, collapsible, heading, note, paragraph, stack},
    form::Form,
    host::JobPlan,
    html::{Html, Render, html},
    inference_form,
    job_form::{JobFormKind, NOTHING_SAVED},
    layout::{Page, Section},
    problem::{PageError, Result},
    request_context::RequestContext,
    roles::Role,
    site::ask,
    submitted::Submitted,
    verification_form,
    widgets::{self, ButtonStyle, current_value, input},
};
use matrixai_proto::v1::{
    self, cluster_client::ClusterClient, jobs_client::JobsClient, market_client::MarketClient,
};
use matrixai_protocol::money;

/// The default spending limit of a job, in MAI.
pub(super) const DEFAULT_BUDGET: &str = "1";
/// The maximum length of a line's title in a plan summary, in bytes.
const TITLE_BYTES_MAX: usize = 12;
/// The maximum number of rented machines that are checked for the ability to run the job.
const RENTALS_MAX: usize = 20;
const PRIVACY: &str = "Your data, command and results are private, except from the machines that \
                       run the job. Its name, owner, cost and accuracy or loss are public.";

pub(crate) async fn page(context: &RequestContext) -> Result<Page> {
    let (query, agent) = (&context.query, context.site.agent.is_some());
    let machine = query.id("machine").unwrap_or_default();
    let can = if machine.is_empty() { None } else { Some(capabilities(context, &machine).await?) };
    let earlier_job = earlier_job(context).await?;
    let supported: Vec<_> = JobFormKind::ALL
        .iter()
        .filter(|(of, ..)| can.is_none_or(|can| can.supports(*of)))
        .collect();
    let asked = JobFormKind::from_form(
        earlier_job.as_ref().filter(|_| query.text("kind").is_empty()).unwrap_or(query),
    );
    // Every machine can run training jobs, so the list of job kinds is never empty.
    let (job_kind, kind, title) =
        supported.iter().find(|(of, ..)| *of == asked).unwrap_or(&supported[0]);
    let job_kind = *job_kind;
    let tab = |(of, name, title): &&(JobFormKind, &str, &str)| {
        components::tab(&query.with("kind", name), title, *of == job_kind)
    };
    let fields = match job_kind {
        JobFormKind::Image | JobFormKind::Folder | JobFormKind::Wasm => {
            let has_machine = has_machine(context, &machine, job_kind).await?;
            program_fields(job_kind, (agent, has_machine), can, earlier_job.as_ref())
        }
        JobFormKind::Table | JobFormKind::Language => {
            training_fields(job_kind, agent, machine.is_empty())
        }
        JobFormKind::Inference => {
            inference_form::fields(query.text("model"), DEFAULT_BUDGET, machine.is_empty())
        }
    };
    let on = can.map(|can| {
        note(&html(
            "Runs on {}, which supports {}. <a href=\"?kind={}\">Use any machine instead</a>",
            &[&components::machine_link(&machine), &can.summary(), kind],
        ))
    });
    let project = widgets::project(context, earlier_job.as_ref().map(|form| form.text("project")));
    let fields = stack([fields, project, on.unwrap_or_default()]);
    let fields = html("<div class=\"fields\">{}</div>", &[&fields]);
    let button = if agent { "Show the plan" } else { "Show the command" };
    let form = match agent && context.account.is_none() {
        true => widgets::sign_up_prompt(context, "start a job"),
        false => widgets::form(
            "/jobs/plan",
            &[("kind", kind), ("machine", &hex::encode(&machine))],
            &fields,
            (ButtonStyle::Primary, button),
        ),
    };
    let lead = match agent {
        true => html(
            "You see the machines, the time and the price before anything starts. {}",
            &[&PRIVACY],
        ),
        false => html(
            "Jobs are submitted from your own computer, where your files are. Use the command \
             that this form generates, or the pages of <code>matrixai open</code>. {}",
            &[&PRIVACY],
        ),
    };
    let content = stack([
        heading("New job", &lead),
        components::tabs("Job types", &supported.iter().map(tab).collect()),
        card("wish", title, &context.restricted(Role::Submit, "start jobs", form)),
    ]);
    Ok(Page::new(Section::Jobs, "New job", content).without_refresh())
}

/// Returns the kinds of work that a machine can run for the visitor.
async fn capabilities(context: &RequestContext, machine: &[u8]) -> Result<Capabilities> {
    let request = v1::ExplainMachineRequest { machine: machine.to_vec() };
    let machine =
        ask!(context.site, MarketClient.explain_machine, request)?.machine.unwrap_or_default();
    Ok(Capabilities::new(&machine, context.is_own(&machine.owner)))
}

/// Whether the visitor already rents a machine that supports this kind of job. If `named` is not
/// empty, only that machine counts.
async fn has_machine(context: &RequestContext, named: &[u8], kind: JobFormKind) -> Result<bool> {
    let Some(account) = &context.account else { return Ok(false) };
    let request =
        v1::ListOrdersRequest { account: account.id.clone(), all: false, ..Default::default() };
    let rentals = ask!(context.site, MarketClient.list_orders, request)?.agreements;
    let own = rentals.iter().filter(|rental| {
        context.is_own(&rental.buyer) && (named.is_empty() || rental.machine == named)
    });
    for rental in own.take(RENTALS_MAX) {
        if capabilities(context, &rental.machine).await?.supports(kind) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the form fields of the job named by the parameter `again`, for "Edit and run again".
async fn earlier_job(context: &RequestContext) -> Result<Option<Form>> {
    if context.query.text("again").is_empty() {
        return Ok(None);
    }
    let job = ask!(
        context.site,
        JobsClient.get_job,
        v1::GetJobRequest { job: context.query.id("again")?, claim: None }
    )?;
    let unreadable = || {
        PageError::bad_request(
            "Only the job's owner can edit it, and only in the pages of `matrixai open`.",
        )
    };
    Ok(Some(Submitted::fetch(context, &job).await.ok_or_else(unreadable)?.form(&job)))
}

/// Renders a job's plan and the button that starts it. `draft` holds the submitted fields.
pub(crate) fn plan(draft: &Form, planned: &JobPlan, line: &str) -> Page {
    let start = start_label(draft.amount("budget").ok());
    // The first form's nonce identifies the files that were uploaded with it.
    let hidden: Vec<(&str, &str)> = draft
        .fields()
        .map(|(name, value)| (if name == "once" { "draft" } else { name }, value))
        .collect();
    let saved = JobFormKind::from_form(draft).saved_files(draft).map(|saved| {
        match saved.starts_with(NOTHING_SAVED) {
            true => html("<p class=\"notice\">{}</p>", &[&saved]),
            false => paragraph(&saved),
        }
    });
    let name = planned
        .name
        .as_ref()
        .map(|name| note(&format!("This job will be publicly listed under the name “{name}”.")));
    let plan = stack([
        render_summary(&planned.summary),
        saved.unwrap_or_default(),
        name.unwrap_or_default(),
        match draft.text("project") {
            "" => Html::default(),
            project => note(&format!("Usage reports will list it under the project “{project}”.")),
        },
        widgets::form("/jobs/start", &hidden, &Html::default(), (ButtonStyle::Primary, &start)),
        collapsible("line", "Equivalent command", &widgets::command(line)),
    ]);
    plan_page(&plan)
}

/// Renders the plan for retrying a job, and the button that starts the retry. `budget` is in minor
/// units.
pub(crate) fn retry_plan(job: &[u8], budget: Option<u128>, planned: &JobPlan) -> Page {
    let (action, start) = (format!("/jobs/{}/retry", hex::encode(job)), start_label(budget));
    let budget = budget.map(money::exact).unwrap_or_default();
    let button = (ButtonStyle::Primary, start.as_str());
    plan_page(&stack([
        render_summary(&planned.summary),
        widgets::form(&action, &[("budget", &budget)], &Html::default(), button),
    ]))
}

fn start_label(budget: Option<u128>) -> String {
    match budget {
        Some(budget) => format!("Start for at most {} MAI", money::at_most(budget)),
        None => "Start".to_owned(),
    }
}

fn plan_page(plan: &Html) -> Page {
    let content = stack([
        heading("Job plan", &"Nothing has been started or paid for yet."),
        card("plan", "Summary", plan),
    ]);
    Page::new(Section::Jobs, "Job plan", content).without_refresh()
}

/// Renders the command line's plan summary. Lines that start with a title followed by two spaces
/// become a definition list.
fn render_summary(summary: &str) -> Html {
    // Indented lines belong to the preceding title. They keep their line breaks because they may
    // list machines.
    const BREAK: &str = "\u{2028}";
    let summary = summary.replace(&format!("\n{:10}", ""), BREAK);
    let prose = |text: &str| -> Html {
        let line = |(at, line): (usize, &str)| {
            html(if at == 0 { "{}" } else { "<br>{}" }, &[&components::prose(line.trim())])
        };
        text.split(BREAK).enumerate().map(line).collect()
    };
    let lines: Vec<&str> = summary.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let titled = |line: &&str| line.find("  ").is_some_and(|at| at <= TITLE_BYTES_MAX);
    let part = |lines: &[&str]| {
        if !titled(&lines[0]) {
            return lines.iter().map(|line| paragraph(&prose(line))).collect();
        }
        let rows = lines.iter().filter_map(|line| line.split_once("  "));
        let rows: Vec<(&str, Html)> = rows.map(|(title, text)| (title, prose(text))).collect();
        components::definition_list(
            &rows.iter().map(|(title, text)| (*title, text as &dyn Render)).collect::<Vec<_>>(),
        )
    };
    lines.chunk_by(|one, other| titled(one) == titled(other)).map(part).collect()
}

/// Renders the command that submits the job. A coordinator shows this page instead of a plan.
pub(crate) async fn command(context: &RequestContext, line: &str) -> Result<Page> {
    let installer = ask!(context.site, ClusterClient.get_installer, v1::GetInstallerRequest {})?;
    let login = stack([
        widgets::command(&share_command::login(&installer, &context.status)?),
        paragraph(&html(
            "Run this once on your computer. It opens a new account, unless you add <code>--key \
             FILE</code> with the backup of your key.",
            &[],
        )),
    ]);
    let setting = "Run this command in the directory that contains your files. It shows the price \
                   and asks for confirmation before it spends anything.";
    let pages = html(
        "To start jobs from the browser instead, run <code>matrixai open</code>, which serves \
         these same pages from your own computer.",
        &[],
    );
    let content = stack([
        heading("Submit the job", &pages),
        card("command", "Command to copy", &stack([widgets::command(line), paragraph(&setting)])),
        card("login", "If you have not logged in yet", &login),
    ]);
    Ok(Page::new(Section::Jobs, "Submit the job", content).without_refresh())
}

/// Renders the fields of a program job. `capabilities` describes the selected machine, and
/// `earlier_job` holds the fields of a job that is being edited.
fn program_fields(
    kind: JobFormKind,
    (agent, has_machine): (bool, bool),
    capabilities: Option<Capabilities>,
    earlier_job: Option<&Form>,
) -> Html {
    let defaults = Form::from_fields([(
        "image",
        if kind == JobFormKind::Folder { "python:3.12" } else { "" }.to_owned(),
    )]);
    let values = earlier_job.unwrap_or(&defaults);
    let field = |name| current_value(values, name);
    // A job that is restricted to one machine has no other machine to verify it.
    let (is_wasm, can_verify) = (kind == JobFormKind::Wasm, capabilities.is_none());
    let main_fields = match kind {
        JobFormKind::Wasm => module_fields(agent),
        JobFormKind::Image => stack([
            input("Image", field("image"), "required placeholder=\"python:3.12\""),
            input(
                "Command (leave empty for the image's default)",
                field("command"),
                "class=\"id\" placeholder=\"python -c &quot;print(6 * 7)&quot;\"",
            ),
        ]),
        _ => {
            let image = match capabilities {
                Some(capabilities) if !capabilities.containers => Html::default(),
                Some(capabilities) if !capabilities.programs => {
                    input("Image to run it in", field("image"), "required")
                }
                _ => input(
                    "Image to run it in (without one, the job needs a machine that runs plain \
                     programs)",
                    field("image"),
                    "",
                ),
            };
            let packages =
                capabilities.is_none_or(|capabilities| capabilities.internet).then(|| {
                    input(
                        "Python requirements file in the folder, such as requirements.txt \
                         (optional)",
                        field("requirements"),
                        "",
                    )
                });
            stack([
                if agent {
                    let limits = "A browser does not upload .git, links, empty folders or file \
                                  permissions. Enter the path instead if the job needs links, \
                                  empty folders or executable files.";
                    stack([file_input("Folder to upload", "webkitdirectory"), note(&limits)])
                } else {
                    Html::default()
                },
                input(
                    "Command",
                    field("command"),
                    "class=\"id\" required placeholder=\"python train.py\"",
                ),
                image,
                packages.unwrap_or_default(),
            ])
        }
    };
    let if_empty = match kind {
        JobFormKind::Folder if capabilities.is_none_or(|capabilities| capabilities.containers) => {
            "If this is empty, a job with an image saves all new files, and a job without one \
             saves none."
        }
        _ => "If this is empty, no files are saved.",
    };
    let edited = earlier_job.map(|_| {
        note(
            &"The fields were copied from the earlier job. Its files are not reused, and options \
              that this form lacks, such as environment variables, are not copied.",
        )
    });
    stack([
        edited.unwrap_or_default(),
        main_fields,
        input("Output files to save", field("keep"), ""),
        note(&format!(
            "Name files, folders or patterns, separated by commas, such as: out, *.png. {if_empty}"
        )),
        if can_verify { verification_form::share_field(values, is_wasm) } else { Html::default() },
        input(
            "Spending limit in MAI (leave empty to use machines that you own or already rent)",
            ("budget", if has_machine { "" } else { DEFAULT_BUDGET }),
            "inputmode=\"decimal\"",
        ),
        further_fields(values, is_wasm, can_verify),
    ])
}

/// Renders the collapsed fields of a program job, which all have defaults.
fn further_fields(values: &Form, is_wasm: bool, can_verify: bool) -> Html {
    let field = |name| current_value(values, name);
    let mut fields = stack([
        input(
            "Name (public; defaults to the name of the script or program)",
            field("name"),
            "maxlength=\"64\"",
        ),
        input(
            "Number of tasks ({index} in the command becomes each task's number)",
            field("tasks"),
            "type=\"number\" min=\"1\" placeholder=\"1\"",
        ),
    ]);
    let title = if is_wasm {
        fields.push(input("Seed", field("seed"), "inputmode=\"numeric\" placeholder=\"0\""));
        "Name, number of tasks and random seed"
    } else {
        fields.push(stack([
            input("Cores per task", field("cores"), "type=\"number\" min=\"1\" placeholder=\"1\""),
            input("GPUs per task", field("gpus"), "type=\"number\" min=\"0\" placeholder=\"0\""),
            if can_verify { verification_form::tolerance_field(values) } else { Html::default() },
            verification_form::trust_field(field("trust")),
        ]));
        "Name, number of tasks and other settings"
    };
    collapsible("more", title, &html("<div class=\"fields\">{}</div>", &[&fields]))
}

fn module_fields(agent: bool) -> Html {
    const LABEL: &str = "Module (a WASI preview 1 program)";
    stack([
        match agent {
            true => file_input(LABEL, "accept=\".wasm\""),
            false => input(LABEL, ("path", ""), "required placeholder=\"program.wasm\""),
        },
        note(&components::prose(
            "The module runs in the virtual machine, with the same result on every machine. To give \
             it input files, use `matrixai run --wasm` with `--input`.",
        )),
        input("Arguments", ("command", ""), "class=\"id\""),
    ])
}

fn training_fields(kind: JobFormKind, agent: bool, any_machine: bool) -> Html {
    let (name, accepted) = match kind {
        JobFormKind::Table => {
            ("Your table: CSV, Parquet or a spreadsheet", "data-columns=\"columns\"")
        }
        _ => ("Your texts or chats: .txt, .jsonl or .csv", ""),
    };
    let data = if agent {
        file_input(name, accepted)
    } else {
        input(name, ("path", ""), "required placeholder=\"file name\"")
    };
    let main_fields = match kind {
        JobFormKind::Table => stack([
            input("Target column", ("label", ""), "required list=\"columns\" autocomplete=\"off\""),
            html("<datalist id=\"columns\"></datalist>", &[]),
        ]),
        _ => stack([
            input(
                "Base model on Hugging Face (leave empty to train a small model from scratch)",
                ("model", ""),
                "placeholder=\"HuggingFaceTB/SmolLM2-135M-Instruct\"",
            ),
            input(
                "Steps (chosen automatically if empty)",
                ("steps", ""),
                "type=\"number\" min=\"1\"",
            ),
        ]),
    };
    let machines = input(
        "Machines (chosen automatically if empty)",
        ("machines", ""),
        "type=\"number\" min=\"1\"",
    );
    stack([
        data,
        main_fields,
        input("Name (public; defaults to the file name)", ("name", ""), "maxlength=\"64\""),
        if any_machine { machines } else { Html::default() },
        // A selected machine cannot verify itself, so the job needs other machines as verifiers.
        verification_form::verifiers_field(if any_machine { "" } else { "true" }),
        verification_form::trust_field(("trust", "")),
        widgets::model_budget(DEFAULT_BUDGET),
    ])
}

/// Renders the inputs for the user's files, which are either uploaded through the browser or given
/// as a local path that is used without copying.
pub(super) fn file_input(label: &str, attributes: &'static str) -> Html {
    stack([
        html(
            "<label>{}<input type=\"file\" data-upload {}></label>",
            &[&label, &html(attributes, &[])],
        ),
        input("Or its path on this computer", ("path", ""), "class=\"id\""),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_machines_of_a_plan_stay_on_lines_of_their_own() {
        let shown =
            render_summary("machines  2\n          a: 1 MAI\n          b: 2 MAI\ncost      3 MAI")
                .into_string();
        assert!(shown.contains("<dd>2<br>a: 1 MAI<br>b: 2 MAI</dd><dt>cost</dt>"), "{shown}");
    }
}
