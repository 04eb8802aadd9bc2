//! Job submission under `matrixai open`. The browser uploads files into a draft directory, and the
//! local agent plans and starts the job.

use crate::{
    capability::Capabilities,
    form::Form,
    host::{AgentError, LocalAgent},
    inference_form,
    job_form::JobFormKind,
    pages::new_job,
    problem::{PageError, Result},
    request_context::RequestContext,
    response, signing,
    site::ask,
};
use actix_web::{HttpResponse, web::Payload};
use futures::StreamExt as _;
use matrixai_proto::v1::{self, market_client::MarketClient};
use std::path::{Component, Path, PathBuf};
use tokio::{fs, io::AsyncWriteExt as _};

/// The maximum size of an uploaded file, in bytes. Larger files must be given by their local path.
const FILE_BYTES_MAX: u64 = 16 << 30;

/// Handles `PUT /drafts/DRAFT?path=PATH`, which stores one file of a draft. The parameter `first`
/// deletes the draft's earlier files.
pub(crate) async fn upload(context: &RequestContext, mut body: Payload) -> Result<HttpResponse> {
    let draft_dir = draft_dir(signing::local_agent(context)?, context.path_param("draft"))?;
    let name = Path::new(context.query.raw("path"));
    if name.file_name().is_none()
        || !name.components().all(|part| matches!(part, Component::Normal(_)))
    {
        return Err(PageError::bad_request(
            "The path of an uploaded file must be relative and stay inside its directory.",
        ));
    }
    let (path, failed) =
        (draft_dir.join(name), |error| PageError::internal("store the uploaded file", error));
    if !context.query.text("first").is_empty() && draft_dir.exists() {
        fs::remove_dir_all(&draft_dir).await.map_err(failed)?;
    }
    fs::create_dir_all(path.parent().unwrap_or(&draft_dir)).await.map_err(failed)?;
    let (mut file, mut written) = (fs::File::create(&path).await.map_err(failed)?, 0);
    while let Some(chunk) = body.next().await {
        let chunk =
            chunk.map_err(|error| PageError::internal("receive the uploaded file", error))?;
        written += chunk.len() as u64;
        if written > FILE_BYTES_MAX {
            return Err(PageError::bad_request(
                "This file is too large to upload. Enter its path on this computer instead.",
            ));
        }
        file.write_all(&chunk).await.map_err(failed)?;
    }
    file.flush().await.map_err(failed)?;
    Ok(HttpResponse::NoContent().finish())
}

/// Handles `POST /jobs/plan`, which describes what starting a drafted job would do.
pub(crate) async fn plan(context: &RequestContext, body: Payload) -> Result<HttpResponse> {
    let form = signing::form(body).await?;
    let kind = JobFormKind::from_form(&form);
    check_machine(context, &form).await?;
    let Some(agent) = context.site.agent.as_deref() else {
        return Ok(response::page(
            context,
            &new_job::command(context, &kind.command_line(&form, form.text("path"))?).await?,
        ));
    };
    let (work_dir, data) = sources(agent, &form, form.text("once")).await?;
    let planned = if kind == JobFormKind::Inference {
        agent.plan_inference(inference_form::arguments(&form)?).await?
    } else if kind.trains() {
        agent.plan_training(kind.training_request(&form, work_dir, &data)?).await?
    } else {
        agent.plan_array(kind.array_request(&form, work_dir, &data)?).await?
    };
    Ok(response::page(context, &new_job::plan(&form, &planned, &kind.command_line(&form, &data)?)))
}

/// Handles `POST /jobs/start`, which submits a drafted job.
pub(crate) async fn start(context: &RequestContext, body: Payload) -> Result<HttpResponse> {
    let (agent, form) = (signing::local_agent(context)?, signing::form(body).await?);
    check_machine(context, &form).await?;
    let (work_dir, data) = sources(agent, &form, form.text("draft")).await?;
    let (kind, project) = (JobFormKind::from_form(&form), form.project()?);
    if kind == JobFormKind::Inference {
        let arguments = inference_form::arguments(&form)?;
        let start =
            async move |agent: &dyn LocalAgent| agent.start_inference(arguments, project).await;
        return submit_once(context, &form, start).await;
    }
    if kind.trains() {
        let request = kind.training_request(&form, work_dir, &data)?;
        return submit_once(context, &form, async move |agent| {
            agent.start_training(request, project).await
        })
        .await;
    }
    let request = kind.array_request(&form, work_dir, &data)?;
    submit_once(context, &form, async move |agent| agent.start_array(request, project).await).await
}

/// Handles `POST /jobs/ID/plan-retry`, which describes what retrying an array job would cost.
pub(crate) async fn plan_retry(context: &RequestContext, body: Payload) -> Result<HttpResponse> {
    let agent = signing::local_agent(context)?;
    let (form, job) = (signing::form(body).await?, context.id("job").await?);
    let budget = (!form.text("budget").is_empty()).then(|| form.amount("budget")).transpose()?;
    let planned = agent.plan_retry(job.clone(), budget).await?;
    Ok(response::page(context, &new_job::retry_plan(&job, budget, &planned)))
}

/// Handles `POST /jobs/ID/retry`, which retries an array job.
pub(crate) async fn retry(context: &RequestContext, body: Payload) -> Result<HttpResponse> {
    signing::local_agent(context)?;
    let (form, job) = (signing::form(body).await?, context.id("job").await?);
    let budget = (!form.text("budget").is_empty()).then(|| form.amount("budget")).transpose()?;
    submit_once(context, &form, async move |agent| agent.retry_array(job, budget).await).await
}

/// Refuses a job that the machine selected in the form cannot run.
async fn check_machine(context: &RequestContext, form: &Form) -> Result<()> {
    if form.text("machine").is_empty() {
        return Ok(());
    }
    let request = v1::ExplainMachineRequest { machine: form.id("machine")? };
    let machine =
        ask!(context.site, MarketClient.explain_machine, request)?.machine.unwrap_or_default();
    // An anonymous visitor is treated as the owner, because the copied command may be run with the
    // owner's key.
    Capabilities::new(&machine, context.is_own(&machine.owner) || context.account.is_none())
        .check(form)
}

/// Submits a job and redirects to it. A form that has already
/// submitted a job, or may have, is not submitted again.
async fn submit_once(
    context: &RequestContext,
    form: &Form,
    submit: impl AsyncFnOnce(&dyn LocalAgent) -> std::result::Result<Vec<u8>, AgentError> + 'static,
) -> Result<HttpResponse> {
    let (identity, site) = (form.idempotency_key(context.request.path())?, context.site.clone());
    // Spawn a task, so that the job is still recorded if the browser disconnects.
    let job = actix_web::rt::spawn(async move {
        let mut jobs = site.started.lock().await;
        let (None, Some(agent)) = (jobs.get(&identity), site.agent.as_deref()) else {
            return jobs.get(&identity).flatten().ok_or(AgentError::Unknown);
        };
        let job = match submit(agent).await {
            Ok(job) => Some(hex::encode(job)),
            Err(AgentError::Unknown) => None,
            Err(refused) => return Err(refused),
        };
        jobs.insert(identity, job.clone());
        job.ok_or(AgentError::Unknown)
    });
    let job = job.await.map_err(|error| PageError::internal("start the job", error))??;
    Ok(response::redirect(&context.request, &format!("/jobs/{job}")))
}

/// Returns the directory of a draft, whose id is 32 hexadecimal digits.
pub(crate) fn draft_dir(agent: &dyn LocalAgent, draft: &str) -> Result<PathBuf> {
    let draft = hex::decode(draft).ok().filter(|draft| draft.len() == 16);
    Ok(agent.scratch_dir().join(hex::encode(draft.ok_or_else(|| {
        PageError::bad_request("This form is incomplete. Reload the page and try again.")
    })?)))
}

/// Returns the working directory of a job and the path of its training data or module, if it has
/// one. A path entered in the form takes precedence over uploaded files.
pub(crate) async fn sources(
    agent: &dyn LocalAgent,
    form: &Form,
    draft: &str,
) -> Result<(PathBuf, String)> {
    let (kind, named) = (JobFormKind::from_form(form), form.text("path"));
    let here = || {
        std::env::current_dir()
            .map_err(|error| PageError::internal("determine the working directory", error))
    };
    let missing = || {
        PageError::bad_request(if kind == JobFormKind::Folder {
            "Choose a folder."
        } else {
            "Choose a file."
        })
    };
    let named = match named.strip_prefix("~/").zip(std::env::home_dir()) {
        Some((below, home)) => home.join(below),
        None => PathBuf::from(named),
    };
    match (kind, named.as_os_str().is_empty()) {
        (JobFormKind::Image | JobFormKind::Inference, _) => Ok((here()?, String::new())),
        (JobFormKind::Folder, false) if named.is_dir() => Ok((named, String::new())),
        (JobFormKind::Folder, false) => Err(PageError::bad_request(format!(
            "{} is not a directory on this computer.",
            named.display()
        ))),
        (JobFormKind::Table | JobFormKind::Language | JobFormKind::Wasm, false) => {
            Ok((here()?, named.display().to_string()))
        }
        (_, true) => {
            // A browser uploads either one file or one directory with its contents.
            let draft_dir = draft_dir(agent, draft)?;
            let entry = fs::read_dir(&draft_dir)
                .await
                .map_err(|_| missing())?
                .next_entry()
                .await
                .ok()
                .flatten()
                .ok_or_else(missing)?;
            Ok(if kind == JobFormKind::Folder {
                (entry.path(), String::new())
            } else {
                (draft_dir, entry.file_name().to_string_lossy().into_owned())
            })
        }
    }
}
