//! The `share` subcommand: installs a worker for an account with a single command that contains no
//! secret of that account. It queries the cluster before changing anything and changes only what
//! differs, so it is safe to run repeatedly.

#[cfg(not(target_os = "linux"))]
mod desktop;
mod files;
#[cfg(target_os = "linux")]
mod linux;
#[cfg(any(test, not(target_os = "linux")))]
mod log;
mod processes;
mod settings;

#[cfg(not(target_os = "linux"))]
use desktop as host;
#[cfg(target_os = "linux")]
use linux as host;

use crate::{
    args::ShareArgs,
    confirm,
    output::{self, Format},
    serve::config_error,
};
use files::{remove, unfinished_removal, write_if_changed};
use host::{InstallPaths, Runner};
use matrixai_client::{Error, ErrorKind, Result, ask, format::short_id, rpc::dialer};
use matrixai_proto::v1;
use matrixai_transport::Dialer;
use matrixai_worker::{Config, READY_FILE, StatusReport, StoredIdentity};
use serde_json::{Value, json};
use std::{
    fs,
    path::Path,
    time::{Duration, Instant, SystemTime},
};

/// How long a worker may take to test its kernels, its disk and an empty container.
const READY_WAIT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Installs, updates or removes the shared worker. `ca` is the `--tls-ca` file.
pub(crate) fn run(args: &ShareArgs, ca: Option<&Path>, format: Format) -> Result<()> {
    if args.supervise {
        return host::supervise();
    }
    // Without `--join`, the command repeats the previous installation, including its `--no-service`
    // choice.
    let no_service = args.no_service || args.join.is_empty() && InstallPaths::was_without_service();
    let paths = InstallPaths::find(no_service, args.remove)?;
    if args.remove {
        return unshare(&paths, format);
    }
    let (args, ca) =
        settings::fill_from_saved(&paths, ShareArgs { no_service, ..args.clone() }, ca)?;
    let (args, owner) = (&args, args.owner_account.as_deref());
    let known = StoredIdentity::read(&paths.data).map_err(local)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Error::local("start the runtime", error))?;
    let answer =
        runtime.block_on(enrolment(&args.join, dialer_for_ca(ca.as_deref())?, owner, &known));
    let (cluster, enrolment) = match answer {
        Err(error) if error.kind() == ErrorKind::Unreachable => {
            let advice = start_without_cluster(&paths)?;
            // The client's hint is replaced, because it names options that `share` does not use.
            let replaced = Error::new(error.kind(), error.message()).named(error.name().to_owned());
            return Err(replaced.with_hint(advice));
        }
        answer => answer?,
    };
    if let Enrolment::Conflict(reason) = &enrolment
        && paths.settings.exists()
    {
        let reason = format!(
            "this computer {reason}: run `{} share --remove` first, then run this command again",
            paths.command()
        );
        return Err(Error::refused(reason).named("shared_already"));
    }
    let enrolled = matches!(enrolment, Enrolment::Enrolled { .. });
    if !enrolled && owner.is_none() {
        return Err(Error::usage(settings::NO_OWNER));
    }
    let text = settings::text(&paths, args, &cluster, enrolled, ca.is_some())?;

    let _lock = paths.lock()?;
    if let Enrolment::Conflict(_) = enrolment {
        // The old data directory is renamed instead of deleted, because its machine key may still
        // have a stake.
        let backup = paths.data.with_extension(short_id(&known.machine.unwrap_or_default()));
        fs::rename(&paths.data, &backup)
            .map_err(|error| Error::local("rename the previous machine's data directory", error))?;
    }
    let program = fs::read(matrixai_platform::process::own_program())
        .map_err(|error| Error::local("read this program", error))?;
    let mut changed = paths.install_program(&program)?;
    changed |= ca.map_or(Ok(false), |ca| write_if_changed(&paths.ca, ca.as_bytes(), 0o644))?;
    changed |=
        text.map_or(Ok(false), |text| write_if_changed(&paths.settings, text.as_bytes(), 0o600))?;
    paths.record_service_choice(no_service)?;
    let runner = Runner::of(&paths, args.no_service);
    changed |= runner.install(&paths)?;
    let ready = paths.data.join(READY_FILE);
    // Missing container tools may have been installed since. Only a restart detects that, but a
    // rental is never interrupted for it.
    let lacks_containers =
        read_ready_file(&ready).is_some_and(|ready| ready["containers_missing"].is_string());
    let should_retry = lacks_containers && enrolment != (Enrolment::Enrolled { rented: true });
    let written = |file: &Path| fs::metadata(file).and_then(|found| found.modified()).ok();
    // The machine's owner may have edited the settings file since the worker started.
    changed |= written(&ready).is_some_and(|ready| written(&paths.settings) > Some(ready));
    if changed || should_retry || !runner.is_running(&paths) {
        runner.restart(&paths, &ready)?;
    }
    report(args, &paths, runner, wait_until_ready(&paths, runner, &ready)?, enrolled, format)
}

/// Starts an installed worker that has stopped, because it may have a dispute to answer as soon as a
/// coordinator is reachable again. Returns the hint for the error that none is reachable now.
fn start_without_cluster(paths: &InstallPaths) -> Result<&'static str> {
    if !paths.settings.exists() || !paths.program.exists() {
        return Ok(". Check the network connection, and run this command again later");
    }
    Config::load(Some(&paths.settings), &[]).map_err(|error| config_error(&error))?;
    let _lock = paths.lock()?;
    let runner = Runner::of(paths, InstallPaths::was_without_service());
    if !runner.is_running(paths) && !matrixai_worker::is_running(&paths.data).unwrap_or(false) {
        runner.restart(paths, &paths.data.join(READY_FILE))?;
    }
    Ok(". The installed worker is running, and connects as soon as a coordinator is reachable. \
        To change its settings or its program, run this command again then")
}

/// The enrolment status of the machine in the data directory.
#[derive(Debug, PartialEq, Eq)]
enum Enrolment {
    New,
    Enrolled {
        rented: bool,
    },
    /// The machine cannot be enrolled for this account. The reason is worded to follow "this
    /// computer".
    Conflict(String),
}

/// Returns the cluster's id and the machine's enrolment status. Fails if `owner` is given but has
/// no account; an enrolled machine needs no `owner`.
async fn enrolment(
    join: &[String],
    dialer: Dialer,
    owner: Option<&str>,
    known: &StoredIdentity,
) -> Result<([u8; 32], Enrolment)> {
    let client = crate::terminal::connect(join, dialer).await?;
    let owner = owner.map(matrixai_client::convert::id).transpose()?;
    // A closed network answers only a machine that is enrolled already.
    let is_closed = |error: &Error| error.name() == "network_closed";
    let client = known.signer.iter().fold(client, |client, signer| client.with_reader(signer));
    if let Some(owner) = &owner
        && let Err(error) = client.account(owner).await
        && !is_closed(&error)
    {
        return Err(error);
    }
    let cluster = client.cluster_id();
    let Some(machine) = known.machine else { return Ok((cluster, Enrolment::New)) };
    if known.cluster != Some(cluster) {
        return Ok((cluster, Enrolment::Conflict("is shared with another network".to_owned())));
    }
    let request = v1::ExplainMachineRequest { machine: machine.to_vec() };
    let row = match ask!(client, market_client::MarketClient.explain_machine, request.clone()) {
        Ok(reply) => reply.machine,
        Err(error) if error.name() == "not_found" || is_closed(&error) => None,
        Err(error) => return Err(error),
    };
    let enrolment = match row {
        None => Enrolment::New,
        Some(row) if row.status == "revoked" => {
            Enrolment::Conflict("is registered as a machine that was revoked".to_owned())
        }
        Some(row) if owner.as_ref().is_none_or(|owner| *owner == row.owner) => {
            Enrolment::Enrolled { rented: !row.agreement.is_empty() || row.status == "rented" }
        }
        Some(row) => {
            Enrolment::Conflict(format!("is shared by account {}", hex::encode(row.owner)))
        }
    };
    Ok((cluster, enrolment))
}

/// Builds a dialer that trusts `ca`. A temporary file is needed, because certificates are read from
/// files and nothing is installed yet.
fn dialer_for_ca(ca: Option<&str>) -> Result<Dialer> {
    let Some(ca) = ca else { return dialer(None) };
    let file = std::env::temp_dir()
        .join(format!("matrixai-{}.pem", hex::encode(matrixai_client::transfer::random()?)));
    fs::write(&file, ca)
        .map_err(|error| Error::local(&format!("write {}", file.display()), error))?;
    let dialer = dialer(Some(&file)).map_err(|_| Error::usage(settings::NO_CERTIFICATE));
    remove(&file)?;
    dialer
}

fn read_ready_file(ready: &Path) -> Option<Value> {
    serde_json::from_slice(&fs::read(ready).ok()?).ok()
}

/// Waits for the file that the worker writes once it is ready, and returns its contents.
fn wait_until_ready(paths: &InstallPaths, runner: Runner, ready: &Path) -> Result<Value> {
    let started = Instant::now();
    loop {
        if let Some(ready) = read_ready_file(ready) {
            return Ok(ready);
        }
        let ended = !runner.is_running(paths);
        if ended || started.elapsed() > READY_WAIT {
            let what = if ended { "has ended" } else { "is not ready yet" };
            return Err(Error::new(
                ErrorKind::Local,
                format!("the worker {what}; its log: {}", runner.log(paths)),
            ));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn report(
    args: &ShareArgs,
    paths: &InstallPaths,
    runner: Runner,
    ready: Value,
    enrolled: bool,
    format: Format,
) -> Result<()> {
    let text = |name: &str| {
        ready[name].as_str().filter(|_| !enrolled || !["link", "invitation"].contains(&name))
    };
    let (machine, command) = (text("machine").unwrap_or_default(), paths.command());
    let mut lines = vec![match (text("link"), text("invitation")) {
        (Some(link), Some(invitation)) => format!(
            "This computer is machine {machine}.\nConfirm that it is yours on the page that gave \
             you this command, or at\n  {link}\nor on the computer that has your key: `matrixai \
             machine enrol {invitation}`"
        ),
        _ => format!("This computer is machine {machine}, and it already belongs to your account."),
    }];
    let config = Config::load(Some(&paths.settings), &[]).map_err(|error| config_error(&error))?;
    let advice = host::advice(paths, &config, &ready, runner, args.no_service);
    lines.extend(
        advice.iter().map(|line| line.replace("`matrixai share`", &format!("`{command} share`"))),
    );
    let pause_hours = config.rest.hours.map(|hours| {
        let time = |minute: u16| format!("{:02}:{:02}", minute / 60, minute % 60);
        format!("{}-{}", time(hours.from), time(hours.to))
    });
    if let Some(hours) = &pause_hours {
        lines.push(format!("The worker accepts no new work during {hours} local time every day."));
    } else if args.rest_hours.is_some() {
        lines.push("The worker has no daily pause hours.".to_owned());
    }
    let (data, log) = (host::argument(&paths.data), runner.log(paths));
    lines.push(format!("\n  settings  {}\n  log       {log}", paths.settings.display()));
    lines.push(format!(
        "  pause     {command} worker pause --data {data}\n  remove    {command} share --remove"
    ));
    let value = json!({
        "machine": machine, "enrolled": text("link").is_none(), "invitation": text("invitation"), "link": text("link"),
        "containers_missing": text("containers_missing"), "service": runner.name(), "program": paths.program,
        "settings": paths.settings, "data": paths.data, "log": log, "wsl_task": host::wsl_task(),
        "pause_hours": pause_hours,
    });
    output::show(format, &value, || lines.join("\n"));
    Ok(())
}

/// Implements `share --remove`.
fn unshare(paths: &InstallPaths, format: Format) -> Result<()> {
    if !paths.settings.exists() && !paths.program.exists() {
        output::show(format, &json!({ "removed": false }), || {
            "This computer is not shared.".to_owned()
        });
        return Ok(());
    }
    warn_of_money_at_stake(&paths.data)?;
    let _lock = paths.lock()?;
    host::uninstall(paths)?;
    let machine = StoredIdentity::read(&paths.data).map_err(local)?.machine.map(hex::encode);
    matrixai_worker::clear(&paths.data).map_err(local).map_err(unfinished_removal)?;
    paths.remove().map_err(unfinished_removal)?;
    output::show(
        format,
        &json!({ "removed": true, "machine": machine, "data": paths.data }),
        || {
            let key_note = machine.as_ref().map(|machine| {
                format!(
                    "\nOnly its key stays, in {}: if you share it again, it is machine {machine} \
                     again.\nIf it is offered for rent, withdraw the offer to get its stake \
                     refunded.",
                    paths.data.display()
                )
            });
            format!("This computer is not shared any more.{}", key_note.unwrap_or_default())
        },
    );
    Ok(())
}

/// Warns if the machine may still have to defend its results, for which it needs the data that the
/// removal deletes. On a terminal, it asks whether to go on.
fn warn_of_money_at_stake(data: &Path) -> Result<()> {
    let now_ms = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
    let exposure = StatusReport::read(data).and_then(|report| report.exposure);
    exposure.filter(|exposure| !exposure.is_free(now_ms)).map_or(Ok(()), |exposure| {
        let risks = exposure.explain(now_ms);
        confirm::announce(
            &format!("Removing the worker has the effect of switching it off permanently. {risks}"),
            false,
        )
    })
}

fn local(error: impl ToString) -> Error {
    Error::new(ErrorKind::Local, error.to_string())
}
