//! New jobs from the keeper's pages: files come from the browser into a draft's folder, and his command line plans and starts them.

use crate::{
    acting, answer,
    capability::Capabilities,
    form::Form,
    host::{Keeper, VerbFailure},
    money,
    pages::new_job,
    problem::{Problem, Result},
    site::ask,
    visit::Visit,
    wish::Wish,
};
use actix_web::{HttpResponse, web::Payload};
use futures::StreamExt as _;
use matrixai_proto::v1::{self, market_client::MarketClient};
use std::path::{Component, Path, PathBuf};
use tokio::{fs, io::AsyncWriteExt as _};

/// Largest file that comes through the browser, bytes; larger ones are named by their path.
const FILE_BYTES_MAX: u64 = 16 << 30;

/// `PUT /drafts/DRAFT?path=PATH`: one file of a draft; with `first` it replaces all before it.
pub(crate) async fn upload(visit: &Visit, mut body: Payload) -> Result<HttpResponse> {
    let folder = folder(acting::keeper(visit)?, visit.part("draft"))?;
    let name = Path::new(visit.query.raw("path"));
    if name.file_name().is_none() || !name.components().all(|part| matches!(part, Component::Normal(_))) {
        return Err(Problem::wrong("A file's path stays within its folder."));
    }
    let (path, failed) = (folder.join(name), |error| Problem::local("take the file", error));
    if !visit.query.text("first").is_empty() && folder.exists() {
        fs::remove_dir_all(&folder).await.map_err(failed)?;
    }
    fs::create_dir_all(path.parent().unwrap_or(&folder)).await.map_err(failed)?;
    let (mut file, mut written) = (fs::File::create(&path).await.map_err(failed)?, 0);
    while let Some(chunk) = body.next().await {
        let chunk = chunk.map_err(|error| Problem::local("take the file", error))?;
        written += chunk.len() as u64;
        if written > FILE_BYTES_MAX {
            return Err(Problem::wrong("Name so large a file by its path instead of choosing it."));
        }
        file.write_all(&chunk).await.map_err(failed)?;
    }
    file.flush().await.map_err(failed)?;
    Ok(HttpResponse::NoContent().finish())
}

/// `POST /jobs/plan`.
pub(crate) async fn plan(visit: &Visit, body: Payload) -> Result<HttpResponse> {
    let form = acting::form(body).await?;
    let wish = Wish::of(&form);
    check_machine(visit, &form).await?;
    let Some(keeper) = visit.site.keeper.as_deref() else {
        return Ok(answer::page(visit, &new_job::command(visit, &wish.line(&form, form.text("path"))?)));
    };
    let (place, data) = sources(keeper, &form, form.text("once")).await?;
    let planned = run(keeper, wish.arguments(&form, &data)?, &["--plan"], &place).await?;
    Ok(answer::page(visit, &new_job::plan(&form, &planned, &wish.line(&form, &data)?)))
}

/// `POST /jobs/start`.
pub(crate) async fn start(visit: &Visit, body: Payload) -> Result<HttpResponse> {
    let (keeper, form) = (acting::keeper(visit)?, acting::form(body).await?);
    check_machine(visit, &form).await?;
    let (place, data) = sources(keeper, &form, form.text("draft")).await?;
    started(visit, &form, Wish::of(&form).arguments(&form, &data)?, &["--detach", "--yes"], place).await
}

/// `POST /jobs/ID/retry`.
pub(crate) async fn retry(visit: &Visit, body: Payload) -> Result<HttpResponse> {
    let (keeper, form) = (acting::keeper(visit)?, acting::form(body).await?);
    let mut verb = vec!["job".to_owned(), "retry".to_owned(), hex::encode(visit.id("job").await?)];
    if !form.text("budget").is_empty() {
        verb.push(format!("--budget={}", money::exact(form.amount("budget")?)));
    }
    started(visit, &form, (verb, Vec::new()), &[], keeper.scratch().to_owned()).await
}

/// Refuses a job that the machine which its form names cannot run.
async fn check_machine(visit: &Visit, form: &Form) -> Result<()> {
    if form.text("machine").is_empty() {
        return Ok(());
    }
    let request = v1::ExplainMachineRequest { machine: form.id("machine")? };
    let machine = ask!(visit.site, MarketClient.explain_machine, request)?.machine.unwrap_or_default();
    // Whoever copies a command from a coordinator's page may run it with the owner's key.
    Capabilities::new(&machine, visit.is_own(&machine.owner) || visit.account.is_none()).check(form)
}

/// Runs a verb that submits a job, unless this very form has done so or may have, and leads to the job.
async fn started(
    visit: &Visit,
    form: &Form,
    verb: (Vec<String>, Vec<String>),
    flags: &'static [&str],
    place: PathBuf,
) -> Result<HttpResponse> {
    let (identity, site) = (form.identity(visit.request.path())?, visit.site.clone());
    // A task of its own: a browser that gives up must not leave a job that was started and not remembered.
    let job = actix_web::rt::spawn(async move {
        let mut started = site.started.lock().await;
        let (None, Some(keeper)) = (started.get(&identity), site.keeper.as_deref()) else {
            return started.get(&identity).flatten().ok_or(VerbFailure::Unknown);
        };
        let job = match run(keeper, verb, flags, &place).await {
            Ok(said) => said["job"].as_str().map(str::to_owned),
            Err(VerbFailure::Unknown) => None,
            Err(refused) => return Err(refused),
        };
        started.insert(identity, job.clone());
        job.ok_or(VerbFailure::Unknown)
    });
    let job = job.await.map_err(|error| Problem::local("start the job", error))??;
    Ok(answer::onward(&visit.request, &format!("/jobs/{job}")))
}

async fn run(
    keeper: &dyn Keeper,
    (first, last): (Vec<String>, Vec<String>),
    flags: &[&str],
    place: &Path,
) -> std::result::Result<serde_json::Value, VerbFailure> {
    let arguments: Vec<String> =
        first.into_iter().chain(flags.iter().map(|flag| (*flag).to_owned())).chain(last).collect();
    keeper.verb(&arguments, place).await
}

/// The folder of a draft, by its 32 hexadecimal digits.
pub(crate) fn folder(keeper: &dyn Keeper, draft: &str) -> Result<PathBuf> {
    let draft = hex::decode(draft).ok().filter(|draft| draft.len() == 16);
    Ok(keeper
        .scratch()
        .join(hex::encode(draft.ok_or_else(|| Problem::wrong("This form is incomplete: load its page again."))?)))
}

/// The folder in which a job's command runs, and for a training its file there: what the form names by a path, or else what was uploaded.
pub(crate) async fn sources(keeper: &dyn Keeper, form: &Form, draft: &str) -> Result<(PathBuf, String)> {
    let (wish, named) = (Wish::of(form), form.text("path"));
    let here = || std::env::current_dir().map_err(|error| Problem::local("find the working folder", error));
    let missing = || Problem::wrong(if wish == Wish::Folder { "Choose a folder." } else { "Choose a file." });
    let named = match named.strip_prefix("~/").zip(std::env::home_dir()) {
        Some((below, home)) => home.join(below),
        None => PathBuf::from(named),
    };
    match (wish, named.as_os_str().is_empty()) {
        (Wish::Image, _) => Ok((here()?, String::new())),
        (Wish::Folder, false) if named.is_dir() => Ok((named, String::new())),
        (Wish::Folder, false) => Err(Problem::wrong(format!("{} is no folder on this computer.", named.display()))),
        (Wish::Table | Wish::Language, false) => Ok((here()?, named.display().to_string())),
        (_, true) => {
            // A browser sends one file, or one folder with all that is in it.
            let folder = folder(keeper, draft)?;
            let entry = fs::read_dir(&folder)
                .await
                .map_err(|_| missing())?
                .next_entry()
                .await
                .ok()
                .flatten()
                .ok_or_else(missing)?;
            Ok(if wish == Wish::Folder {
                (entry.path(), String::new())
            } else {
                (folder, entry.file_name().to_string_lossy().into_owned())
            })
        }
    }
}
