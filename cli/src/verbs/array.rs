//! Arrays: one program for many indices, what came of its tasks, and what they wrote.

use super::{
    Desk, budget, bundle, checkpoint,
    ids::Of,
    order::{self, in_minutes},
    outputs, own_account, patience, plan,
    progress::{closed, watched},
    records::{record, records, shown, succeeded},
    written::Stream,
};
use crate::{
    args::{AppendArgs, RunArgs},
    arrayfile::{
        self, Array, ArrayFile, Entrypoint, Rent,
        lines::{self, Room},
    },
    client::{Client, LINKED_REFUSED, refusal},
    duration,
    error::{CliError, Result},
    follow::is_open,
    money::wire_mai,
    output::{self, Format},
    question, stdin, text,
    transfer::{self, Readers, Store},
};
use matrixai_coordinator::views;
use matrixai_proto::{
    envelope::Signer,
    v1::{self, command::Kind},
};
use matrixai_protocol::array::Work;
use serde_json::{Value, json};
use std::{collections::BTreeMap, path::Path};

/// The refusal of what is to follow a job that has failed.
const JOB_CLOSED: &str = "job_closed";
/// The name of a job that has none of its own, and whose program cannot give it one.
const UNNAMED: &str = "job";
/// How long the order of an array waits for machines.
const RENT_MINUTES: u64 = 24 * 60;

/// `job run … -- PROGRAM ARGUMENTS`
pub(crate) async fn run(desk: &Desk, args: RunArgs) -> Result<()> {
    let (wait, yes, no_stdin) = (args.wait, args.yes, args.no_stdin);
    let arrays = vec![of_options(desk, args, false).await?];
    submit_as(desk, arrays, wait, yes, no_stdin).await
}

/// The array that the options of `run` describe. `offers_stdin`: a single task is to get this program's standard input.
pub(super) async fn of_options(desk: &Desk, args: RunArgs, offers_stdin: bool) -> Result<Array> {
    let does_something = args.each_line.is_some() || args.from_json.is_some() || args.image.is_some();
    if args.command.is_empty() && !does_something && std::env::args_os().next_back().is_some_and(|last| last == "--") {
        return Err(CliError::usage("there is no program behind --: a variable that is empty?"));
    }
    if args.command.first().is_some_and(String::is_empty) {
        return Err(CliError::usage("the program's name is empty: write it behind --, e.g. -- ./render {index}"));
    }
    let mut each_of = None;
    if let Some(job) = &args.each_of {
        each_of = whole(desk, std::slice::from_ref(job)).await?.pop();
    }
    let (after, files_of) = (whole(desk, &args.after).await?, whole(desk, &args.files_of).await?);
    let is_named = args.name.is_some() || !args.command.is_empty() || args.image.is_some();
    let name = args.name.unwrap_or_else(|| name_of(args.command.first().map_or("", String::as_str)));
    let file = ArrayFile {
        name,
        tasks: args.tasks,
        indices: args.indices,
        each_line: args.each_line,
        from_json: args.from_json,
        command: args.command,
        drill: args.drill,
        env: args.env.into_iter().collect(),
        secrets: args.secret,
        public: args.public,
        image: args.image,
        layers: args.layers,
        platform: args.platform,
        workdir: args.workdir,
        entrypoint: args.entrypoint.map(Entrypoint::Program),
        offers_stdin,
        requirements: args.requirements,
        uv: args.uv,
        internet: args.internet,
        no_folder: args.no_folder,
        gpu_memory: args.gpu_memory,
        inputs: args.input,
        outputs: args.keep,
        checkpoint: args.checkpoint.unwrap_or_default(),
        files_of,
        each_of,
        cores: args.cores,
        gpus: args.gpus,
        query: args.query.unwrap_or_default(),
        rent: (args.rent.is_some() || args.budget.is_some()).then(|| Rent {
            machines: args.rent.unwrap_or(1),
            price: args.price,
            total: args.total,
            budget: args.budget,
            for_s: args.for_s,
        }),
        memory_mib: args.memory_mib,
        disk_gib: args.disk_gib,
        time_limit_s: args.time_limit_s,
        retries: args.retries,
        stop_after_fails: args.stop_after_fails,
        priority: args.priority,
        after,
        after_ending: args.after_ending,
        held: args.held,
        no_copies: args.no_copies,
        away: args.away,
        every: args.every.unwrap_or_default(),
        open: args.open,
        urgent: args.urgent,
        grace: args.grace,
        resources: args.resources,
        others: args.others,
        weight: args.weight,
        per_machine: args.per_machine,
        gang: args.gang,
        pin: args.pin,
        prefer: args.prefer.unwrap_or_default(),
        within: args.within.unwrap_or_default(),
        crash_limit: args.crash_limit,
    };
    let mut array = arrayfile::assemble(&file, Path::new(""), &BTreeMap::new())?;
    if let Some(work) = array.command.program.as_ref().and_then(v1::Program::work).filter(|_| !is_named) {
        work.kind().clone_into(&mut array.command.name);
    }
    Ok(array)
}

/// Ids of jobs of which the first digits were given.
async fn whole(desk: &Desk, jobs: &[String]) -> Result<Vec<String>> {
    let mut ids = Vec::new();
    for job in jobs {
        ids.push(hex::encode(desk.id(Of::Job, job).await?));
    }
    Ok(ids)
}

/// Stores the files of arrays and submits them, all or none; answers an outcome with an id for each.
pub(super) async fn hand_in(client: &Client, signer: &Signer, arrays: &mut [Array]) -> Result<Vec<v1::Outcome>> {
    for array in arrays.iter_mut() {
        bundle::send(client, signer, array).await?;
    }
    let commands = arrays.iter().map(|array| Kind::SubmitArray(Box::new(array.command.clone()))).collect();
    let outcomes = client.submit_linked(signer, commands).await?;
    let mut all = outcomes.iter().zip(arrays.iter());
    match all.find(|(outcome, _)| outcome.code != 0 && outcome.name != LINKED_REFUSED) {
        Some((refused, array)) => Err(self::refused(refused, &array.command)),
        None => Ok(outcomes),
    }
}

/// Why an array was refused, or would be.
pub(super) fn refused(outcome: &v1::Outcome, array: &v1::SubmitArray) -> CliError {
    let mut error = refusal(outcome);
    error.message = format!("{}: {}", array.name, error.message);
    if outcome.name == JOB_CLOSED {
        let wanted = if array.after_ending == "failed" { "was completed" } else { "did not complete" };
        error.message.push_str(&format!(": one of those that it is to follow {wanted}"));
    }
    error
}

/// Gives the order of an array its time to wait, and what it leaves to the market.
pub(super) async fn price(desk: &Desk, client: &Client, buyer: &[u8], order: &mut v1::PlaceOrder) -> Result<()> {
    order.expires_ms = in_minutes(desk, RENT_MINUTES).await?;
    if arrayfile::is_budget(order) {
        budget::spend(client, buyer, order).await
    } else {
        plan::at_market(client, buyer, order).await
    }
}

/// Submits arrays, all or none, once it is said what their machines may cost. Answers their ids.
pub(super) async fn place(
    desk: &Desk,
    client: &Client,
    signer: &Signer,
    arrays: &mut [Array],
    yes: bool,
) -> Result<Vec<Vec<u8>>> {
    bundle::check_cluster(client, arrays).await?;
    let mut costs = Vec::new();
    for v1::SubmitArray { name, rent, .. } in arrays.iter_mut().map(|array| &mut array.command) {
        let Some(order) = rent else { continue };
        price(desk, client, &own_account(client, signer).await?, order).await?;
        costs.push(format!("{name} {}", rents(order)));
    }
    if !costs.is_empty() {
        question::announce(&costs.join("\n"), yes)?;
    }
    Ok(hand_in(client, signer, arrays).await?.into_iter().map(|outcome| outcome.id).collect())
}

/// Submits arrays, all or none, and follows them if that is wanted.
pub(crate) async fn submit(desk: &Desk, arrays: Vec<Array>, wait: bool, yes: bool) -> Result<()> {
    submit_as(desk, arrays, wait, yes, false).await
}

async fn submit_as(desk: &Desk, mut arrays: Vec<Array>, wait: bool, yes: bool, no_stdin: bool) -> Result<()> {
    let (client, signer) = (desk.client().await?, desk.signer()?);
    let ids = place(desk, &client, &signer, &mut arrays, yes).await?;
    if !no_stdin {
        stdin::note_unread(
            "only `matrixai run` forwards it. Send a file with --input, or a list of tasks with --each-line -",
        );
    }
    if !wait {
        show_submitted(desk, &arrays, &ids);
        // Who has given many knows that they wait for each other.
        if let ([id], [array]) = (ids.as_slice(), arrays.as_slice()) {
            patience::say_obstacle(&client, id, array.command.rent.as_ref()).await;
        }
        return Ok(());
    }
    output::hint("Ctrl-C ends the waiting, not the job.");
    let waiting = async {
        let mut jobs = Vec::with_capacity(ids.len());
        for (id, array) in ids.iter().zip(&arrays) {
            let Some(rent) = &array.command.rent else {
                jobs.push(watched(&client, id).await?);
                continue;
            };
            patience::rent_begins(&client, id).await;
            let reasons = patience::Reasons::OfRent;
            jobs.push(patience::explained(desk, &client, (id, Some(rent)), reasons, watched(&client, id)).await?);
            say_rented(&client, &signer, id).await?;
        }
        Ok::<_, CliError>(jobs)
    };
    let jobs = patience::interruptible(desk, &client, &ids, waiting, async {}).await?;
    // What the others came to is printed before the first failure ends the program.
    let verdict = jobs.iter().try_for_each(succeeded_or_why);
    if desk.format == Format::Json {
        return desk.conclude(all_values(&jobs), verdict, String::new);
    }
    for job in &jobs {
        print(desk, job);
        let array = job.array.as_ref();
        let work = array.and_then(|array| array.program.as_ref()?.work());
        if array.and_then(bundle::hash_of).is_none() && work.is_none_or(|work| work == Work::Nothing) {
            continue;
        }
        if jobs.len() == 1 && array.is_some_and(|array| array.tasks == 1) {
            output::line("");
            outputs::live(&client, &job.id, None, &[Stream::Output]).await?;
        } else {
            output::hint(&format!("`matrixai logs {}` prints what it wrote.", output::short(&job.id)));
        }
    }
    verdict
}

/// Says what the machines cost that were rented for an array, whose order has its id.
pub(super) async fn say_rented(client: &Client, signer: &Signer, id: &[u8]) -> Result<()> {
    let (machines, earned) = order::rented(client, signer, id).await?;
    output::note(&match machines {
        0 => "no machine had to be rented, so it cost nothing".to_owned(),
        _ => format!("rented {} for {earned} MAI and the fee on that", output::count(machines as u64, "machine")),
    });
    Ok(())
}

fn show_submitted(desk: &Desk, arrays: &[Array], ids: &[Vec<u8>]) {
    let names = arrays.iter().map(|array| array.command.name.as_str());
    let made: Vec<(&str, String)> = names.zip(ids.iter().map(hex::encode)).collect();
    output::show(desk.format, &submitted(arrays, ids), || {
        let lines = made.iter().zip(arrays).map(|((name, id), array)| {
            let rents = if array.command.rent.is_some() { "\nit rents machines: `matrixai order list`" } else { "" };
            format!("submitted job {id} ({name}){rents}")
        });
        lines.collect::<Vec<_>>().join("\n")
    });
}

/// The ids of arrays that were submitted, for scripts.
pub(super) fn submitted(arrays: &[Array], ids: &[Vec<u8>]) -> Value {
    let ids: Vec<String> = ids.iter().map(hex::encode).collect();
    let jobs: Vec<Value> =
        arrays.iter().zip(&ids).map(|(array, id)| json!({ "name": array.command.name, "job": id })).collect();
    json!({ "job": ids.first(), "jobs": jobs })
}

/// What came of jobs, as one value: of several it has the figures of the last, and those of all in `jobs`.
pub(super) fn all_values(jobs: &[v1::Job]) -> Value {
    let mut last = jobs.last().map(views::array).unwrap_or_default();
    if jobs.len() > 1 {
        last["jobs"] = jobs.iter().map(views::array).collect();
    }
    last
}

/// What the machines that are rented for an array may cost.
fn rents(order: &v1::PlaceOrder) -> String {
    let (price, total) = (wire_mai(&order.price_limit), wire_mai(&order.total_limit));
    let (machines, time) = (output::count(order.machines.into(), "machine"), duration::about(order.duration_s));
    format!(
        "rents up to {machines} at up to {price} MAI an hour for up to {time}: at most {total} MAI in all, fees included; {}",
        billing(order)
    )
}

/// What is paid of machines that are given back early.
pub(super) fn billing(order: &v1::PlaceOrder) -> &'static str {
    match arrayfile::is_budget(order) {
        true => "paid by the second, at least a minute",
        false => "paid by the second or by the hour that has begun, as each offer says",
    }
}

/// `job append JOB`
pub(crate) async fn append(desk: &Desk, args: &AppendArgs) -> Result<()> {
    let id = desk.id(Of::OpenJob, &args.job).await?;
    let mut append = v1::AppendTasks { job: id.clone(), last: args.last, ..v1::AppendTasks::default() };
    let mut tasks = args.tasks.map(u64::from);
    if let Some(path) = &args.each_line {
        let client = desk.client().await?;
        let array = transfer::job(&client, &id).await?.array.unwrap_or_default();
        let program = bundle::of(&client, &array).await?;
        let env = program.env.iter().map(|variable| (variable.name.as_str(), variable.value.as_str()));
        let runs = !program.argv.is_empty() || program.container.is_some();
        let text = lines::of_text(path, if runs { Room::of(&program.argv, env) } else { Room::ANY })?;
        let lines = lines::count(&text);
        if lines == 0 && !args.last {
            return Err(CliError::usage(lines::EMPTY));
        }
        if tasks.is_some_and(|tasks| tasks > lines) {
            return Err(CliError::usage(format!("there are only {lines} lines")));
        }
        tasks = tasks.or(Some(lines));
        let readers = Readers::of_job(array.custody.as_ref())?;
        let text = lines::stored(text.into_bytes(), readers != Readers::Everybody)?;
        append.lines = Store { client: &client, signer: &desk.signer()?, readers }.put(&text).await?.to_vec();
    }
    stdin::note_unread("--each-line - takes the lines of the new tasks from it");
    append.tasks = match tasks {
        Some(tasks) => u32::try_from(tasks).map_err(|_| CliError::usage(format!("{tasks} tasks are too many")))?,
        None if args.last => 0,
        None => return Err(CliError::usage("say how many with --tasks, or give a file with --each-line")),
    };
    let done = format!("{} tasks appended{}", append.tasks, if args.last { ", no more come" } else { "" });
    desk.submit(Kind::AppendTasks(append), &done).await
}

/// An array and who works for it; ends the program with status 1 when it is closed and not completed.
pub(crate) fn show(desk: &Desk, job: &v1::Job) -> Result<()> {
    desk.conclude(views::array(job), succeeded_or_why(job), || page(job))
}

/// An error for an array that is closed and not completed.
fn succeeded_or_why(job: &v1::Job) -> Result<()> {
    let failed = job.array.as_ref().is_some_and(|array| array.failed > 0);
    let mut why = closed(job);
    if failed {
        let end = if why.ends_with('.') { "" } else { "." };
        why.push_str(&format!(
            "{end} `job tasks --failed {0}` and `job output --stderr {0}` say why.",
            hex::encode(&job.id)
        ));
    }
    match job.state.as_str() {
        "failed" | "cancelled" => Err(CliError::refused(why).named(job.state.clone())),
        _ => Ok(()),
    }
}

/// An array and who works for it.
pub(crate) fn print(desk: &Desk, job: &v1::Job) {
    output::show(desk.format, &views::array(job), || page(job));
}

/// A job's state, as people see it: one of which nothing runs waits.
pub(super) fn state(job: &v1::Job) -> &str {
    match &job.array {
        Some(array) if is_open(job) && array.held => "held",
        Some(array) if job.state == "running" && array.leased == 0 => "waiting",
        _ => &job.state,
    }
}

/// One line on how far an array is.
pub(crate) fn progress(job: &v1::Job) -> String {
    let array = job.array.clone().unwrap_or_default();
    let failed = if array.failed > 0 { format!(", {} failed", array.failed) } else { String::new() };
    let why = if job.reason.is_empty() { String::new() } else { format!(": {}", job.reason) };
    let rest = match array.rest_ms {
        0 => String::new(),
        rest => format!(", {:.0} s to go", (rest as f64 / 1e3).ceil()),
    };
    format!("{} {}; {} of {} tasks{failed}{rest}{why}", output::short(&job.id), state(job), array.done, array.tasks)
}

fn page(job: &v1::Job) -> String {
    let array = job.array.clone().unwrap_or_default();
    let rows: Vec<Vec<String>> = array
        .members
        .iter()
        .map(|member| {
            let busy = member.busy_ms as f64 / 1e3;
            vec![
                output::short(&member.machine),
                member.tasks.to_string(),
                format!("{busy:.1} s"),
                format!("{:.1}", member.tasks as f64 / busy.max(1e-3)),
                member.leased.to_string(),
                (member.failures + member.lost).to_string(),
            ]
        })
        .collect();
    let head = ["machine", "tasks", "busy", "a second", "has now", "leases lost"];
    let took = if job.closed_ms > 0 { format!(" ({:.1} s)", views::seconds(job)) } else { String::new() };
    let kept = checkpoint::line(job, &array);
    format!("{}{took}{kept}\n\n{}", progress(job), output::table(&head, &rows))
}

/// `job tasks`: what came of each task.
pub(crate) async fn tasks(desk: &Desk, id: &str, failed: bool, running: bool) -> Result<()> {
    let client = desk.client().await?;
    if running {
        return plan::running(desk, &client, desk.id(Of::Job, id).await?).await;
    }
    let mut found: Vec<v1::TaskRecord> = Vec::new();
    let wanted = |task: &v1::TaskRecord| !failed || !succeeded(task);
    let id = desk.id(Of::Job, id).await?;
    let mut from = 0;
    while let Some((records, next)) = records(&client, &id, from, |report| !failed || report.failed > 0).await? {
        found.extend(records.into_iter().filter(wanted));
        from = next;
    }
    let values: Vec<Value> = found.iter().map(record).collect();
    output::show(desk.format, &Value::Array(values), || {
        let rows: Vec<Vec<String>> = found
            .iter()
            .map(|task| {
                // One that failed by itself has left nothing for that reason.
                let missed = task.outputs.iter().find(|file| file.is_missing() && task.code == 0);
                vec![
                    shown(task).to_string(),
                    format!("{} {}", task.end, task.code),
                    task.attempt.to_string(),
                    format!("{:.3} s", task.ran_us as f64 / 1e6),
                    format!("{} MiB", task.peak_kib.div_ceil(1 << 10)),
                    task.stdout_bytes.to_string(),
                    task.stderr_bytes.to_string(),
                    output::short(&task.machine),
                    missed.map(|file| format!("{}: {}", file.path, file.problem)).unwrap_or_default(),
                ]
            })
            .collect();
        output::table(&["task", "end", "attempt", "ran", "memory", "stdout", "stderr", "machine", ""], &rows)
    });
    Ok(())
}

/// Everybody reads a job's name. What is more than a plain word may be a whole script for an image's shell, with tokens in it.
fn name_of(program: &str) -> String {
    let plain = program.chars().all(|letter| letter.is_alphanumeric() || "._-+/".contains(letter));
    let name = program.trim_end_matches('/').rsplit('/').next().filter(|_| plain);
    text::job_name(name.unwrap_or_default(), UNNAMED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_without_a_name_has_its_programs() {
        assert_eq!(["./bin/render", "", "a/", "/", "a\nb"].map(name_of), ["render", "job", "a", "job", "job"]);
        assert_eq!(["curl -u me:word host/path", "TOKEN=word", "https://host/word"].map(name_of), ["job"; 3]);
        assert_eq!(name_of(&"\u{448}".repeat(40)), "\u{448}".repeat(32));
        assert_eq!(name_of(&format!("a{}", "\u{448}".repeat(40))).len(), 63);
    }

    #[test]
    fn several_jobs_are_one_value() {
        let job = |id: u8, state: &str| v1::Job { id: vec![id; 20], state: state.to_owned(), ..v1::Job::default() };
        let both = all_values(&[job(1, "failed"), job(2, "completed")]);
        assert_eq!((&both["state"], &both["jobs"][0]["state"]), (&"completed".into(), &"failed".into()));
        assert_eq!(both["jobs"][1]["job"], both["job"]);
        assert!(all_values(&[job(1, "completed")]).get("jobs").is_none());
    }

    #[test]
    fn a_cancelled_job_says_why_if_that_is_known() {
        let job =
            |reason: &str| v1::Job { state: "cancelled".to_owned(), reason: reason.to_owned(), ..v1::Job::default() };
        let said = |reason: &str| succeeded_or_why(&job(reason)).map_err(|error| error.message);
        assert_eq!(said(""), Err("the job is cancelled".to_owned()));
        assert_eq!(said("its time is over"), Err("the job is cancelled: its time is over".to_owned()));
    }
}
