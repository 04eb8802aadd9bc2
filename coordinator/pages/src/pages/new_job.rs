//! The form of a new job, and the plan that is shown before it starts.

use crate::{
    form::Form,
    frame::{Page, Section},
    html::{Html, Part, html},
    money,
    parts::{self, card, fold, heading, note, paragraph, stack},
    problem::Result,
    site::ask,
    visit::Visit,
    widgets::{self, Weight, input},
    wish::Wish,
};
use matrixai_proto::v1::{self, market_client::MarketClient};

/// Most that a job costs unless somebody names another limit, MAI.
pub(super) const USUAL_BUDGET: &str = "1";
/// Longest title of a line in a summary.
const TITLE_BYTES_MAX: usize = 12;

pub(crate) async fn page(visit: &Visit) -> Result<Page> {
    let (query, keeper) = (&visit.query, visit.site.keeper.is_some());
    let wish = Wish::of(query);
    let machine = query.id("machine").unwrap_or_default();
    let tab = |(of, name, title): &(Wish, &str, &str)| parts::tab(&query.with("kind", name), title, *of == wish);
    let (_, kind, title) = Wish::ALL.iter().find(|(of, ..)| *of == wish).unwrap_or(&Wish::ALL[0]);
    let rents = match &visit.account {
        Some(account) => {
            ask!(
                visit.site,
                MarketClient.list_orders,
                v1::ListOrdersRequest { account: account.id.clone(), all: false }
            )?
            .agreements
        }
        None => Vec::new(),
    };
    let has_machine = rents.iter().any(|rent| visit.is_own(&rent.buyer));
    let fields = match wish {
        Wish::Image | Wish::Folder => program(wish, keeper, has_machine),
        Wish::Table | Wish::Language => training(wish, keeper, machine.is_empty()),
    };
    let on = (!machine.is_empty()).then(|| {
        note(&html(
            "On machine {}. <a href=\"?kind={}\">Any machine will do</a>",
            &[&parts::machine_link(&machine), kind],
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
        true => html("You see the machines, the time and the price before anything starts. Jobs are private.", &[]),
        false => html(
            "Jobs start from your own computer, where your files are: with the command that you get here, or from the pages of <code>matrixai open</code>.",
            &[],
        ),
    };
    let content = stack([
        heading("New job", &lead),
        parts::tabs("Kinds of jobs", &Wish::ALL.iter().map(tab).collect()),
        card("wish", title, &form),
    ]);
    Ok(Page::new(Section::Jobs, "New job", content).still())
}

/// What a job would do, and the button that starts it. `draft` are the fields that it came with.
pub(crate) fn plan(draft: &Form, summary: &str, line: &str) -> Page {
    let start = match draft.amount("budget") {
        Ok(budget) => format!("Start for at most {} MAI", money::at_most(budget)),
        Err(_) => "Start".to_owned(),
    };
    // The first form's random field names the files that came with it.
    let hidden: Vec<(&str, &str)> =
        draft.fields().map(|(name, value)| (if name == "once" { "draft" } else { name }, value)).collect();
    let plan = stack([
        summarised(summary),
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
    // Lines without a title go on with the one before.
    let summary = summary.replace(&format!("\n{:10}", ""), " ");
    let lines: Vec<&str> = summary.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let titled = |line: &&str| line.find("  ").is_some_and(|at| at <= TITLE_BYTES_MAX);
    let part = |lines: &[&str]| {
        if !titled(&lines[0]) {
            return lines.iter().map(|line| paragraph(&parts::prose(line))).collect();
        }
        let rows = lines.iter().filter_map(|line| line.split_once("  "));
        let rows: Vec<(&str, Html)> = rows.map(|(title, text)| (title, parts::prose(text.trim()))).collect();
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

fn program(wish: Wish, keeper: bool, has_machine: bool) -> Html {
    let what = match wish {
        Wish::Image => stack([
            input("Image", ("image", ""), "required placeholder=\"python:3.12\""),
            input(
                "Command; the image's own if empty",
                ("command", ""),
                "class=\"id\" placeholder=\"python -c &quot;print(6 * 7)&quot;\"",
            ),
        ]),
        _ => stack([
            if keeper { source("The folder", "webkitdirectory") } else { Html::default() },
            input("Command", ("command", ""), "class=\"id\" required placeholder=\"python train.py\""),
            input(
                "Image to run it in; without one it needs a machine that runs bare programs",
                ("image", "python:3.12"),
                "",
            ),
            input(
                "File in it that lists Python packages, if any",
                ("requirements", ""),
                "placeholder=\"requirements.txt\"",
            ),
        ]),
    };
    let more = stack([
        input("Name, which everybody sees", ("name", ""), "maxlength=\"64\""),
        input(
            "How often; each task finds its number as {index}",
            ("tasks", ""),
            "type=\"number\" min=\"1\" placeholder=\"1\"",
        ),
        input("Cores of a task", ("cores", ""), "type=\"number\" min=\"1\" placeholder=\"1\""),
        input("GPUs of a task", ("gpus", ""), "type=\"number\" min=\"0\" placeholder=\"0\""),
    ]);
    stack([
        what,
        input("File or folder to keep of what it makes", ("keep", ""), "placeholder=\"out\""),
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
        if any_machine { machines } else { Html::default() },
        widgets::amount("MAI to spend at most", ("budget", USUAL_BUDGET)),
    ])
}

/// Files of the user's: chosen in the browser, which hands them to the program, or named by their path, which takes no copy.
fn source(label: &str, attributes: &'static str) -> Html {
    stack([
        html("<label>{}<input type=\"file\" data-upload {}></label>", &[&label, &html(attributes, &[])]),
        input("Or its path on this computer", ("path", ""), "class=\"id\""),
    ])
}
