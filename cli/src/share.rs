//! `share`: makes this computer a machine of an account by one command that holds no secret of that account. It asks the cluster before
//! it changes anything, and changes only what differs, so that it may be run again at any time.

mod exposure;
mod places;
mod runner;
mod settings;
mod startup;

use crate::{
    args::ShareArgs,
    client::{Client, ask, dialer},
    error::{CliError, Code, Result},
    output::{self, Format},
    serve::wrong_setting,
};
use matrixai_proto::v1;
use matrixai_transport::Dialer;
use matrixai_worker::{Config, StoredIdentity, READY_FILE};
use places::{Places, put, remove};
use runner::Runner;
use serde_json::{Value, json};
use startup::Wsl;
use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

/// How long a worker may take to test its kernels, its disk and an empty container.
const READY_WAIT: Duration = Duration::from_secs(120);
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// `ca`: the file of `--tls-ca`.
pub(crate) fn run(args: &ShareArgs, ca: Option<&Path>, format: Format) -> Result<()> {
    // Without the arguments that name a network, it is run again as it was run last.
    let no_service = args.no_service || args.join.is_empty() && Places::was_without_service();
    let places = Places::find(no_service, args.remove)?;
    if args.remove {
        return unshare(&places, format);
    }
    let (args, ca) = settings::completed(&places, ShareArgs { no_service, ..args.clone() }, ca)?;
    let (args, owner) = (&args, args.owner_account.as_deref());
    let known = StoredIdentity::read(&places.data).map_err(local)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| CliError::local("start the runtime", error))?;
    let (cluster, standing) = runtime.block_on(standing(&args.join, trusting(ca.as_deref())?, owner, &known))?;
    if let Standing::Other(why) = &standing
        && places.settings.exists()
    {
        let why = format!("this computer {why}: `{} share --remove` ends that, then run this again", places.command());
        return Err(CliError::refused(why).named("shared_already"));
    }
    let enrolled = matches!(standing, Standing::Enrolled { .. });
    if !enrolled && owner.is_none() {
        return Err(CliError::usage(settings::NO_OWNER));
    }
    let text = settings::text(&places, args, &cluster, enrolled, ca.is_some())?;

    let _alone = places.take()?;
    if let Standing::Other(_) = standing {
        // A key is never deleted: the machine may still have a deposit.
        let aside = places.data.with_extension(output::short(&known.machine.unwrap_or_default()));
        fs::rename(&places.data, &aside).map_err(|error| CliError::local("put the earlier machine aside", error))?;
    }
    let program = fs::read("/proc/self/exe").map_err(|error| CliError::local("read this program", error))?;
    let mut changed = put(&places.program, &program, 0o755)?;
    changed |= ca.map_or(Ok(false), |ca| put(&places.ca, ca.as_bytes(), 0o644))?;
    changed |= text.map_or(Ok(false), |text| put(&places.settings, text.as_bytes(), 0o600))?;
    places.link();
    places.note_service(no_service)?;
    let runner = Runner::of(&places, args.no_service);
    changed |= runner.install(&places)?;
    let ready = places.data.join(READY_FILE);
    // What containers lacked may have been installed since. Only a start finds that out, and no job is cut off for it.
    let lacks = read(&ready).is_some_and(|ready| ready["containers_missing"].is_string());
    let tries_again = lacks && standing != (Standing::Enrolled { rented: true });
    let written = |file: &Path| fs::metadata(file).and_then(|found| found.modified()).ok();
    // Its owner may have edited them.
    changed |= written(&ready).is_some_and(|ready| written(&places.settings) > Some(ready));
    if changed || tries_again || !runner.is_running(&places) {
        runner.restart(&places, &ready)?;
    }
    report(args, &places, runner, wait_for(&places, runner, &ready)?, enrolled, format)
}

/// What the cluster knows of the machine in the data folder.
#[derive(Debug, PartialEq, Eq)]
enum Standing {
    New,
    Enrolled {
        rented: bool,
    },
    /// It cannot become this account's; why, to follow "this computer".
    Other(String),
}

/// The cluster's id, and what it knows of the machine; an error unless it knows the owner. An enrolled machine needs none named.
async fn standing(join: &[String], dialer: Dialer, owner: Option<&str>, known: &StoredIdentity) -> Result<([u8; 32], Standing)> {
    let client = Client::connect(join, dialer).await?;
    let owner = owner.map(crate::convert::id).transpose()?;
    if let Some(owner) = &owner {
        ask!(client, accounts_client::AccountsClient.get_account, v1::GetAccountRequest { account: owner.clone() })?;
    }
    let cluster = client.cluster_id();
    let Some(machine) = known.machine else { return Ok((cluster, Standing::New)) };
    if known.cluster != Some(cluster) {
        return Ok((cluster, Standing::Other("is shared with another network".to_owned())));
    }
    let request = v1::ExplainMachineRequest { machine: machine.to_vec() };
    let row = match ask!(client, market_client::MarketClient.explain_machine, request.clone()) {
        Ok(reply) => reply.machine,
        Err(error) if error.name == "not_found" => None,
        Err(error) => return Err(error),
    };
    let standing = match row {
        None => Standing::New,
        Some(row) if row.status == "revoked" => Standing::Other("is a machine that was revoked".to_owned()),
        Some(row) if owner.as_ref().is_none_or(|owner| *owner == row.owner) => {
            Standing::Enrolled { rented: !row.agreement.is_empty() || row.status == "rented" }
        }
        Some(row) => Standing::Other(format!("is shared by account {}", hex::encode(row.owner))),
    };
    Ok((cluster, standing))
}

/// Certificates are read from files, and nothing is installed yet.
fn trusting(ca: Option<&str>) -> Result<Dialer> {
    let Some(ca) = ca else { return dialer(None) };
    let file = std::env::temp_dir().join(format!("matrixai-{}.pem", hex::encode(crate::transfer::random()?)));
    fs::write(&file, ca).map_err(|error| CliError::local(&format!("write {}", file.display()), error))?;
    let dialer = dialer(Some(&file)).map_err(|_| CliError::usage(settings::NO_CERTIFICATE));
    remove(&file)?;
    dialer
}

fn read(ready: &Path) -> Option<Value> {
    serde_json::from_slice(&fs::read(ready).ok()?).ok()
}

/// What the worker says once it is set up.
fn wait_for(places: &Places, runner: Runner, ready: &Path) -> Result<Value> {
    let begun = Instant::now();
    loop {
        if let Some(ready) = read(ready) {
            return Ok(ready);
        }
        let ended = !runner.is_running(places);
        if ended || begun.elapsed() > READY_WAIT {
            let what = if ended { "has ended" } else { "is not ready yet" };
            return Err(CliError::new(Code::Local, format!("the worker {what}; its log: {}", runner.log(places))));
        }
        std::thread::sleep(LOOK_EVERY);
    }
}

fn report(
    args: &ShareArgs,
    places: &Places,
    runner: Runner,
    ready: Value,
    enrolled: bool,
    format: Format,
) -> Result<()> {
    let text = |name: &str| ready[name].as_str().filter(|_| !enrolled || !["link", "invitation"].contains(&name));
    let (machine, command) = (text("machine").unwrap_or_default(), places.command());
    let mut lines = vec![match (text("link"), text("invitation")) {
        (Some(link), Some(invitation)) => format!(
            "This computer is machine {machine}.\nSay that it is yours on the page that gave you this command, or at\n  {link}\n\
             or where your key is: `matrixai machine enrol {invitation}`"
        ),
        _ => format!("This computer is machine {machine}, and yours already."),
    }];
    let config = Config::load(Some(&places.settings), &[]).map_err(|error| wrong_setting(&error))?;
    let (wsl, as_root) = (Wsl::detect(), rustix::process::geteuid().is_root());
    let mut advice = exposure::sentences(&config, &ready, as_root);
    advice.extend(startup::sentences(runner, args.no_service, places::has_systemd(), wsl.as_ref()));
    lines.extend(advice.iter().map(|line| line.replace("`matrixai share`", &format!("`{command} share`"))));
    let (data, log) = (places.data.display(), runner.log(places));
    lines.push(format!("\n  settings  {}\n  log       {log}", places.settings.display()));
    lines.push(format!("  pause     {command} worker pause --data {data}\n  remove    {command} share --remove"));
    let value = json!({
        "machine": machine, "enrolled": text("link").is_none(), "invitation": text("invitation"), "link": text("link"),
        "containers_missing": text("containers_missing"), "service": runner.name(), "program": places.program,
        "settings": places.settings, "data": places.data, "log": log, "wsl_task": wsl.as_ref().map(Wsl::scheduled_task),
    });
    output::show(format, &value, || lines.join("\n"));
    Ok(())
}

/// `share --remove`
fn unshare(places: &Places, format: Format) -> Result<()> {
    if !places.settings.exists() && !places.program.exists() {
        output::show(format, &json!({ "removed": false }), || "This computer is not shared.".to_owned());
        return Ok(());
    }
    let _alone = places.take()?;
    runner::uninstall(places)?;
    let machine = StoredIdentity::read(&places.data).map_err(local)?.machine.map(hex::encode);
    matrixai_worker::clear(&places.data).map_err(local)?;
    places.remove()?;
    output::show(format, &json!({ "removed": true, "machine": machine, "data": places.data }), || {
        let kept = machine.as_ref().map(|machine| {
            format!(
                "\nOnly its key stays, in {}: shared again, it is machine {machine} again.\n\
                 If it is on offer, withdraw the offer, which returns its deposit.",
                places.data.display()
            )
        });
        format!("This computer is not shared any more.{}", kept.unwrap_or_default())
    });
    Ok(())
}

fn local(error: impl ToString) -> CliError {
    CliError::new(Code::Local, error.to_string())
}
