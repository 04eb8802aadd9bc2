//! Converts the options of `run` and `job run` into an array job.

use super::CliContext;
use crate::args::RunArgs;
use matrixai_client::{
    Error, Result,
    array::{ArraySpec, Entrypoint, PreparedArray, RentalSpec},
    ids::IdKind,
};
use matrixai_proto::v1;
use std::path::Path;

/// The time for which an interactive task waits for a connection, in seconds.
const ATTACH_WITHIN_S: u32 = 60;
/// The same time for the task of a fleet, whose rental must end soon after its client has vanished.
const FLEET_ATTACH_WITHIN_S: u32 = 25;

/// How a single task is connected to this process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Attachment {
    None,
    /// The task receives this process's standard input through the coordinators.
    Stdin,
    /// This process starts the task's command over a stream.
    Stream,
    /// Another process of the caller does so.
    Fleet,
}

/// Builds the array job that the options of `run` describe.
pub(super) async fn prepare(
    context: &CliContext,
    mut args: RunArgs,
    attachment: Attachment,
) -> Result<PreparedArray> {
    args.trust = context.trust(&args.trust, args.public);
    let does_something = args.each_line.is_some()
        || args.from_json.is_some()
        || args.image.is_some()
        || args.wasm.is_some();
    if args.command.is_empty()
        && !does_something
        && std::env::args_os().next_back().is_some_and(|last| last == "--")
    {
        return Err(Error::usage("there is no program after --: is a shell variable empty?"));
    }
    if args.wasm.is_none() && args.command.first().is_some_and(String::is_empty) {
        return Err(Error::usage(
            "the program's name is empty: put it after --, e.g. -- ./render {index}",
        ));
    }
    let mut each_of = None;
    if let Some(job) = &args.each_of {
        each_of = resolve_job_ids(context, std::slice::from_ref(job)).await?.pop();
    }
    let (after, files_of) = (
        resolve_job_ids(context, &args.after).await?,
        resolve_job_ids(context, &args.files_of).await?,
    );
    let module = args.wasm.as_ref().map(|path| path.display().to_string());
    let program = module.or_else(|| args.command.first().cloned());
    let is_named = args.name.is_some() || program.is_some() || args.image.is_some();
    // Names are public, so an encrypted job is not named after its program.
    let ArraySpec { name, .. } = ArraySpec::new(program.filter(|_| args.trust.is_empty()));
    let attach_within_s = match attachment {
        Attachment::Stream => Some(ATTACH_WITHIN_S),
        Attachment::Fleet => Some(FLEET_ATTACH_WITHIN_S),
        Attachment::None | Attachment::Stdin => None,
    };
    // Every field is listed, so that a new key of job files cannot be forgotten here.
    let spec = ArraySpec {
        name: args.name.unwrap_or(name),
        tasks: args.tasks,
        indices: args.indices,
        each_line: args.each_line,
        from_json: args.from_json,
        command: args.command,
        wasm: args.wasm,
        seed: args.seed,
        fuel: args.fuel,
        verify: args.verify,
        tolerance: args.tolerance,
        verifiers: args.verifiers,
        require_check: args.require_check,
        drill: args.drill,
        env: args.env.into_iter().collect(),
        secrets: args.secret,
        public: args.public,
        trust: args.trust,
        image: args.image,
        layers: args.layers,
        platform: args.platform,
        workdir: args.workdir,
        entrypoint: args.entrypoint.map(Entrypoint::Program),
        offers_stdin: attachment == Attachment::Stdin,
        interaction: attach_within_s.map(|idle_s| v1::Interaction { idle_s, runs_command: true }),
        requirements: args.requirements,
        uv: args.uv,
        internet: args.internet,
        no_folder: args.no_folder,
        gpu_memory: args.gpu_memory,
        inputs: args.input,
        outputs: args.keep,
        upload_to: args.upload_to,
        url_lifetime: args.url_lifetime,
        volumes: args.volume,
        checkpoint: args.checkpoint.unwrap_or_default(),
        files_of,
        each_of,
        cores: args.cores,
        gpus: args.gpus,
        query: args.query.unwrap_or_default(),
        rent: (args.rent.is_some() || args.budget.is_some()).then(|| RentalSpec {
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
        max_running: args.max_running,
        gang: args.gang,
        network: args.network,
        pin: args.pin,
        prefer: args.prefer.unwrap_or_default(),
        within: args.within.unwrap_or_default(),
        crash_limit: args.crash_limit,
    };
    let mut array = spec.prepare(Path::new(""), &crate::terminal::observer())?;
    if let Some(work) =
        array.command.program.as_ref().and_then(v1::Program::work).filter(|_| !is_named)
    {
        work.kind().clone_into(&mut array.command.name);
    }
    Ok(array)
}

/// Resolves job names and id prefixes to full ids.
async fn resolve_job_ids(context: &CliContext, jobs: &[String]) -> Result<Vec<String>> {
    let mut ids = Vec::new();
    for job in jobs {
        ids.push(hex::encode(context.resolve_id(IdKind::Job, job).await?));
    }
    Ok(ids)
}
