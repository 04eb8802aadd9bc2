//! The form of a new job, and the plan that is shown before it starts.

use crate::{
    capability::Capabilities,
    form::Form,
    frame::{Page, Section},
    html::{Html, Part, html},
    money,
    parts::{self, card, fold, heading, note, paragraph, stack},
    problem::{Problem, Result},
    site::ask,
    submitted::Submitted,
    visit::Visit,
    widgets::{self, Weight, input, kept},
    wish::{NOTHING_SAVED, Wish},
};
use matrixai_proto::v1::{self, jobs_client::JobsClient, market_client::MarketClient};
use serde_json::Value;

/// Most that a job costs unless somebody names another limit, MAI.
pub(super) const USUAL_BUDGET: &str = "1";
/// Longest title of a line in a summary.
const TITLE_BYTES_MAX: usize = 12;
/// Rented machines that are looked at to see whether one can run the job.
const RENTS_MAX: usize = 20;
const PRIVACY: &str = "Your data, command and results are private, except from the machines that run the job. Its name, owner, cost and \
                       accuracy or loss are public.";

pub(crate) async fn page(visit: &Visit) -> Result<Page> {
    let (query, keeper) = (&visit.query, visit.site.keeper.is_some());
    let machine = query.id("machine").unwrap_or_default();
    let can = if machine.is_empty() { None } else { Some(capabilities(visit, &machine).await?) };
    let earlier = earlier(visit).await?;
    let supported: Vec<_> = Wish::ALL.iter().filter(|(of, ..)| can.is_none_or(|can| can.supports(*of))).collect();
    let asked = Wish::of(earlier.as_ref().filter(|_| query.text("kind").is_empty()).unwrap_or(query));
    // Every machine can train, so the list is never empty.
    let (wish, kind, title) = supported.iter().find(|(of, ..)| *of == asked).unwrap_or(&supported[0]);
    let wish = *wish;
    let tab = |(of, name, title): &&(Wish, &str, &str)| parts::tab(&query.with("kind", name), title, *of == wish);
    let fields = match wish {
        Wish::Image | Wish::Folder => {
            let has_machine = has_machine(visit, &machine, wish).await?;
            program(wish, (keeper, has_machine), can, earlier.as_ref())
        }
        Wish::Table | Wish::Language => training(wish, keeper, machine.is_empty()),
    };
    let on = can.map(|can| {
        note(&html(
            "On machine {}, which runs {}. <a href=\"?kind={}\">Any machine will do</a>",
            &[&parts::machine_link(&machine), &can.summary(), kind],
        ))
    });
    let fields = html("<div class=\"fields\">{}</div>", &[&stack([fields, on.unwrap_or_default()])]);
    let button = if keeper { "Show the plan" } else { "Show the command" };
    let form = match keeper && visit.account.is_none() {
        true => widgets::account_first(visit, "start a job"),
        false => widgets::form(
            "/jobs/plan",
            &[("kind", kind), ("machine", &hex::encode(&machine))],
            &fields,
            (Weight::First, button),
        ),
    };
    let lead = match keeper {
        true => html("You see the machines, the time and the price before anything starts. {}", &[&PRIVACY]),
        false => html(
            "Jobs start from your own computer, where your files are: with the command that you get here, or from the pages of <code>matrixai open</code>. {}",
            &[&PRIVACY],
        ),
    };
    let content = stack([
        heading("New job", &lead),
        parts::tabs("Kinds of jobs", &supported.iter().map(tab).collect()),
        card("wish", title, &form),
    ]);
    Ok(Page::new(Section::Jobs, "New job", content).still())
}

/// The capabilities that a machine offers the visitor.
async fn capabilities(visit: &Visit, machine: &[u8]) -> Result<Capabilities> {
    let request = v1::ExplainMachineRequest { machine: machine.to_vec() };
    let machine = ask!(visit.site, MarketClient.explain_machine, request)?.machine.unwrap_or_default();
    Ok(Capabilities::new(&machine, visit.is_own(&machine.owner)))
}

/// Whether the visitor rents a machine for this kind of job already: the one that is named, or else any.
async fn has_machine(visit: &Visit, named: &[u8], wish: Wish) -> Result<bool> {
    let Some(account) = &visit.account else { return Ok(false) };
    let request = v1::ListOrdersRequest { account: account.id.clone(), all: false };
    let rents = ask!(visit.site, MarketClient.list_orders, request)?.agreements;
    let own = rents.iter().filter(|rent| visit.is_own(&rent.buyer) && (named.is_empty() || rent.machine == named));
    for rent in own.take(RENTS_MAX) {
        if capabilities(visit, &rent.machine).await?.supports(wish) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The fields of the job that `again` names, for "Edit and run again".
async fn earlier(visit: &Visit) -> Result<Option<Form>> {
    if visit.query.text("again").is_empty() {
        return Ok(None);
    }
    let job = ask!(visit.site, JobsClient.get_job, v1::GetJobRequest { job: visit.query.id("again")? })?;
    let unreadable = || Problem::wrong("Only the owner of a program can edit it, under `matrixai open`.");
    Ok(Some(Submitted::of(visit, &job).await.ok_or_else(unreadable)?.form(&job)))
}

/// The plan of a job, and the button that starts it. `draft` are the fields that it came with, and `planned` is the JSON of `--plan`.
pub(crate) fn plan(draft: &Form, planned: &Value, line: &str) -> Page {
    let start = match draft.amount("budget") {
        Ok(budget) => format!("Start for at most {} MAI", money::at_most(budget)),
        Err(_) => "Start".to_owned(),
    };
    // The first form's random field names the files that came with it.
    let hidden: Vec<(&str, &str)> =
        draft.fields().map(|(name, value)| (if name == "once" { "draft" } else { name }, value)).collect();
    let saved = Wish::of(draft).saved_files(draft).map(|saved| match saved.starts_with(NOTHING_SAVED) {
        true => html("<p class=\"notice\">{}</p>", &[&saved]),
        false => paragraph(&saved),
    });
    let name =
        planned["name"].as_str().map(|name| note(&format!("Everybody will see this job under the name “{name}”.")));
    let plan = stack([
        summarised(planned["summary"].as_str().unwrap_or_default()),
        saved.unwrap_or_default(),
        name.unwrap_or_default(),
        widgets::form("/jobs/start", &hidden, &Html::default(), (Weight::First, &start)),
        fold("line", "The same on the command line", &widgets::command(line)),
    ]);
    let content = stack([
        heading("The plan", &"Nothing has started, and nothing is paid yet."),
        card("plan", "What would happen", &plan),
    ]);
    Page::new(Section::Jobs, "The plan", content).still()
}

/// A summary of the command line. Its lines that have a title, set off by blanks, become a list of facts.
fn summarised(summary: &str) -> Html {
    // Indented lines belong to the title before them, and stay lines of their own: they may list machines.
    const BREAK: &str = "\u{2028}";
    let summary = summary.replace(&format!("\n{:10}", ""), BREAK);
    let prose = |text: &str| -> Html {
        let line =
            |(at, line): (usize, &str)| html(if at == 0 { "{}" } else { "<br>{}" }, &[&parts::prose(line.trim())]);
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
        parts::facts(&rows.iter().map(|(title, text)| (*title, text as &dyn Part)).collect::<Vec<_>>())
    };
    lines.chunk_by(|one, other| titled(one) == titled(other)).map(part).collect()
}

/// On a coordinator: the command for a job.
pub(crate) fn command(visit: &Visit, line: &str) -> Page {
    let cluster: Vec<&str> = visit.status.nodes.iter().map(|node| node.grpc.as_str()).collect();
    let setting = html(
        "Run it in the folder that has your files. The program needs to know this network (<code>export MATRIXAI_CLUSTER={}</code>) and your key's \
         file (<code>export MATRIXAI_KEY=FILE</code>). It says the price and asks before it spends anything.",
        &[&cluster.join(",")],
    );
    let pages = html(
        "Without a terminal: <code>matrixai open</code> shows these same pages from your own computer, and there this form starts the job.",
        &[],
    );
    let content = stack([
        heading("The command", &pages),
        card("command", "Copy this", &stack([widgets::command(line), paragraph(&setting)])),
    ]);
    Page::new(Section::Jobs, "The command", content).still()
}

/// `can` is what the machine that the form names can run, and `earlier` holds the fields of a job that is edited.
fn program(wish: Wish, (keeper, has_machine): (bool, bool), can: Option<Capabilities>, earlier: Option<&Form>) -> Html {
    let usual = Form::of([("image", if wish == Wish::Folder { "python:3.12" } else { "" }.to_owned())]);
    let field = |name| kept(earlier.unwrap_or(&usual), name);
    let what = match wish {
        Wish::Image => stack([
            input("Image", field("image"), "required placeholder=\"python:3.12\""),
            input(
                "Command; the image's own if empty",
                field("command"),
                "class=\"id\" placeholder=\"python -c &quot;print(6 * 7)&quot;\"",
            ),
        ]),
        _ => {
            let image = match can {
                Some(can) if !can.containers => Html::default(),
                Some(can) if !can.programs => input("Image to run it in", field("image"), "required"),
                _ => input(
                    "Image to run it in; without one it needs a machine that runs plain programs",
                    field("image"),
                    "",
                ),
            };
            let packages = can.is_none_or(|can| can.internet).then(|| {
                input(
                    "File in it that lists Python packages, if any, such as requirements.txt",
                    field("requirements"),
                    "",
                )
            });
            stack([
                if keeper {
                    let limits = "A browser uploads no .git folder, links, empty folders or permissions. Type the path if the job needs links, empty folders or executable files.";
                    stack([source("The folder", "webkitdirectory"), note(&limits)])
                } else {
                    Html::default()
                },
                input("Command", field("command"), "class=\"id\" required placeholder=\"python train.py\""),
                image,
                packages.unwrap_or_default(),
            ])
        }
    };
    let more = stack([
        input("Name, which everybody sees; that of the script or program if empty", field("name"), "maxlength=\"64\""),
        input(
            "How often; each task finds its number as {index}",
            field("tasks"),
            "type=\"number\" min=\"1\" placeholder=\"1\"",
        ),
        input("Cores of a task", field("cores"), "type=\"number\" min=\"1\" placeholder=\"1\""),
        input("GPUs of a task", field("gpus"), "type=\"number\" min=\"0\" placeholder=\"0\""),
    ]);
    let if_empty = match wish {
        Wish::Folder if can.is_none_or(|can| can.containers) => {
            "If this is empty, a job with an image saves all new files, and a job without one saves none."
        }
        _ => "If this is empty, no files are saved.",
    };
    let edited = earlier.map(|_| {
        note(&"The fields are those of the earlier job. Its files are not reused, and options that this form lacks, such as environment variables, are not copied.")
    });
    stack([
        edited.unwrap_or_default(),
        what,
        input("Output files to save", field("keep"), ""),
        note(&format!("Name files, folders or patterns, separated by commas, such as: out, *.png. {if_empty}")),
        input(
            "MAI to spend at most; empty to use the machines that you have or rent",
            ("budget", if has_machine { "" } else { USUAL_BUDGET }),
            "inputmode=\"decimal\"",
        ),
        fold("more", "Name, repetitions, cores and GPUs", &html("<div class=\"fields\">{}</div>", &[&more])),
    ])
}

fn training(wish: Wish, keeper: bool, any_machine: bool) -> Html {
    let (name, accepted) = match wish {
        Wish::Table => ("Your table: CSV, Parquet or a spreadsheet", "data-columns=\"columns\""),
        _ => ("Your texts or chats: .txt, .jsonl or .csv", ""),
    };
    let data = if keeper {
        source(name, accepted)
    } else {
        input(name, ("path", ""), "required placeholder=\"the file's name\"")
    };
    let what = match wish {
        Wish::Table => stack([
            input("The column to learn", ("label", ""), "required list=\"columns\" autocomplete=\"off\""),
            html("<datalist id=\"columns\"></datalist>", &[]),
        ]),
        _ => stack([
            input(
                "Model to start from, by its name on Hugging Face; a new small one if empty",
                ("model", ""),
                "placeholder=\"HuggingFaceTB/SmolLM2-135M-Instruct\"",
            ),
            input("Steps; chosen for you if empty", ("steps", ""), "type=\"number\" min=\"1\""),
        ]),
    };
    let machines = input("Machines; chosen for you if empty", ("machines", ""), "type=\"number\" min=\"1\"");
    stack([
        data,
        what,
        input("Name, which everybody sees; the file's name if empty", ("name", ""), "maxlength=\"64\""),
        if any_machine { machines } else { Html::default() },
        widgets::amount("MAI to spend at most", ("budget", USUAL_BUDGET)),
    ])
}

/// Files of the user's: chosen in the browser, which hands them to the program, or named by their path, which takes no copy.
pub(super) fn source(label: &str, attributes: &'static str) -> Html {
    stack([
        html("<label>{}<input type=\"file\" data-upload {}></label>", &[&label, &html(attributes, &[])]),
        input("Or its path on this computer", ("path", ""), "class=\"id\""),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_machines_of_a_plan_stay_on_lines_of_their_own() {
        let shown = summarised("machines  2\n          a: 1 MAI\n          b: 2 MAI\ncost      3 MAI").into_string();
        assert!(shown.contains("<dd>2<br>a: 1 MAI<br>b: 2 MAI</dd><dt>cost</dt>"), "{shown}");
    }
}
