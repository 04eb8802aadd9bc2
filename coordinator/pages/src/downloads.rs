//! Downloads of job outputs. They are always served as attachments and never rendered, because
//! untrusted machines wrote them.

use crate::{
    components,
    form::percent_encode,
    host::LocalAgent,
    output::OutputReader,
    problem::{PageError, Result},
    request_context::RequestContext,
    site::{Site, ask, stale},
};
use actix_web::{
    HttpResponse, HttpResponseBuilder,
    body::SizedStream,
    http::header,
    web::{self, Bytes, Data},
};
use futures::{Stream, StreamExt as _, TryStreamExt as _, future::join_all, stream};
use matrixai_proto::{
    artifacts::{Download, DownloadError},
    envelope::random,
    v1::{self, cluster_client::ClusterClient, jobs_client::JobsClient},
};
use matrixai_protocol::MODEL_BYTES_MAX;
use prost::Message as _;
use serde_json::json;
use std::{
    fs,
    io::{self, Seek as _},
    path::Path,
    time::Duration,
};
use tokio::io::AsyncReadExt as _;
use tonic::Status;

/// The size of one chunk of a streamed download, in bytes.
const CHUNK_BYTES: usize = 256 << 10;
/// The time limit for a coordinator to sign a training job's record.
const SIGNING_TIMEOUT: Duration = Duration::from_secs(3);

/// Handles `GET /jobs/ID/result`. `matrixai open` returns an archive of the model directory or of
/// all output files, and a coordinator returns only the weights.
pub(crate) async fn result(context: &RequestContext) -> Result<HttpResponse> {
    let job = ask!(
        context.site,
        JobsClient.get_job,
        v1::GetJobRequest { job: context.id("job").await?, claim: None }
    )?;
    let name = file_name(&job);
    match context.site.agent.as_deref() {
        Some(agent) => archive(agent, &job, &name, context.query.text("proof") != "no").await,
        None if job.model.is_empty() => {
            Err(PageError::not_found("This job has not produced a model."))
        }
        None => {
            artifacts(
                context,
                &OutputReader::new(context, &job.id),
                vec![job.model.clone()],
                &format!("{name}.weights"),
            )
            .await
        }
    }
}

/// Returns the name of a job's archive and of the directory inside it. The name needs no quoting in
/// a shell and cannot be mistaken for an option.
pub(crate) fn file_name(job: &v1::Job) -> String {
    let name: String = components::job_name(job)
        .chars()
        .map(|letter| if letter.is_alphanumeric() { letter } else { '-' })
        .collect();
    Some(name.trim_start_matches('-')).filter(|name| !name.is_empty()).unwrap_or("job").to_owned()
}

/// Handles `GET /jobs/ID/tasks/TASK/FILE`, where FILE is `stdout`, `stderr` or the index of an
/// output file.
pub(crate) async fn task_file(context: &RequestContext) -> Result<HttpResponse> {
    let (job, absent) =
        (context.id("job").await?, || PageError::not_found("This task has no such output file."));
    let (output, index) = (
        OutputReader::new(context, &job),
        context.path_param("task").parse().map_err(|_| absent())?,
    );
    let task = output
        .ended(index, 1, false)
        .await?
        .pop()
        .filter(|task| task.index == index)
        .ok_or_else(absent)?;
    let stream = |name: &str, all: Option<v1::OutputFile>, data| v1::OutputFile {
        path: format!("{name}.txt"),
        ..all
            .filter(|all| all.problem.is_empty())
            .unwrap_or(v1::OutputFile { data, ..Default::default() })
    };
    let file = match context.path_param("file") {
        "stdout" => stream("stdout", task.all_stdout, task.stdout),
        "stderr" => stream("stderr", task.all_stderr, task.stderr),
        position => position
            .parse()
            .ok()
            .and_then(|position| task.outputs.into_iter().nth(position))
            .filter(|file| file.problem.is_empty())
            .ok_or_else(absent)?,
    };
    let name = file.path.rsplit('/').next().unwrap_or_default();
    let cipher = crate::output::cipher(
        context,
        &job,
        context.site.agent.is_some() && !file.parts.is_empty(),
    )
    .await?;
    if cipher.has_key() {
        let (site, claim) = (context.site.clone(), output.claim());
        let parts = stream::iter(file.parts.clone()).then(move |sha256| {
            let (site, cipher, request) = (
                site.clone(),
                cipher.clone(),
                v1::GetRequest { sha256, offset: 0, claim: claim.clone() },
            );
            async move {
                crate::output::decrypted_part(&site, request, &cipher)
                    .await
                    .map(Bytes::from)
                    .map_err(|problem| io::Error::other(problem.message))
            }
        });
        return Ok(attachment(name).streaming(parts));
    }
    match file.parts.is_empty() {
        true if file.data.len() as u64 >= file.bytes => Ok(attachment(name).body(file.data)),
        true => artifacts(context, &output, vec![file.sha256], name).await,
        false => artifacts(context, &output, file.parts, name).await,
    }
}

/// Handles `GET /api/jobs/ID/evidence`, which returns the genesis and each coordinator's signed
/// record of a finished training job, for verification in the browser.
pub(crate) async fn evidence(context: &RequestContext) -> Result<HttpResponse> {
    let request = v1::GetJobRequest { job: context.id("job").await?, claim: None };
    let genesis = ask!(context.site, ClusterClient.get_genesis, v1::GetGenesisRequest {})?.genesis;
    let signed = context.site.channels().into_iter().map(async |(_, channel)| {
        let mut jobs =
            JobsClient::new(channel).max_decoding_message_size(crate::site::MESSAGE_BYTES_MAX);
        tokio::time::timeout(SIGNING_TIMEOUT, jobs.attest_training(stale(request.clone())))
            .await
            .ok()?
            .ok()
    });
    let signed: Vec<String> = join_all(signed)
        .await
        .into_iter()
        .flatten()
        .map(|reply| hex::encode(reply.into_inner().encode_to_vec()))
        .collect();
    if signed.is_empty() {
        return Err(PageError::not_found(
            "No coordinator of this network knows a finished training job with this id.",
        ));
    }
    let answer = json!({ "genesis": hex::encode(genesis), "attestations": signed });
    Ok(HttpResponse::Ok().json(matrixai_views::sorted(answer)))
}

/// Starts the response for a download, which a browser saves under this name and never renders.
pub(crate) fn attachment(name: &str) -> HttpResponseBuilder {
    let mut response = HttpResponse::Ok();
    let disposition = format!("attachment; filename*=UTF-8''{}", percent_encode(name));
    response
        .content_type("application/octet-stream")
        .insert_header((header::CONTENT_DISPOSITION, disposition));
    response
}

/// Streams the concatenation of several artifacts as one download.
async fn artifacts(
    context: &RequestContext,
    output: &OutputReader<'_>,
    hashes: Vec<Vec<u8>>,
    name: &str,
) -> Result<HttpResponse> {
    // Check access first, so that an unauthorised reader gets an error instead of an empty file.
    let (site, claim) = (context.site.clone(), output.claim());
    let first = hashes.first().map_or(&[][..], Vec::as_slice);
    site.download(|| Download::new(first, MODEL_BYTES_MAX), claim.as_ref()).await?;
    let chunks = stream::iter(hashes)
        .then(move |hash| verified_stream(site.clone(), hash, claim.clone()))
        .try_flatten();
    Ok(attachment(name).streaming(chunks))
}

/// Streams an artifact and verifies its hash. On a mismatch the stream ends with an error, so the
/// browser discards the file.
async fn verified_stream(
    site: Data<Site>,
    sha256: Vec<u8>,
    claim: Option<v1::Envelope>,
) -> std::result::Result<impl Stream<Item = std::result::Result<Bytes, Status>>, Status> {
    let download =
        site.download(|| Download::new(&sha256, MODEL_BYTES_MAX), claim.as_ref()).await?;
    Ok(stream::try_unfold(download, async |mut download| {
        loop {
            match download.next_chunk().await {
                // Empty chunks are skipped, because one would end a chunked HTTP body.
                Ok(Some(chunk)) if chunk.is_empty() => {}
                Ok(chunk) => return Ok(chunk.map(|chunk| (Bytes::from(chunk), download))),
                Err(DownloadError::Interrupted(status)) => return Err(status),
                Err(error) => return Err(Status::data_loss(error.to_string())),
            }
        }
    }))
}

/// Fetches a job's result through the local agent and archives the directory. A model's proof
/// contains the training data, so it can be left out.
async fn archive(
    agent: &dyn LocalAgent,
    job: &v1::Job,
    name: &str,
    with_proof: bool,
) -> Result<HttpResponse> {
    let failed = |error| PageError::internal("archive the result", error);
    let temp_dir = agent.scratch_dir().join(hex::encode(
        random::<8>().map_err(|error| PageError::internal("name a temporary directory", error))?,
    ));
    fs::create_dir_all(temp_dir.join(name)).map_err(failed)?;
    let fetched = match job.array {
        Some(_) => agent.fetch_outputs(job.clone(), temp_dir.join(name)).await,
        None => agent.save_model(job.clone(), temp_dir.join(name)).await,
    };
    let (directory, drops_proof) = (name.to_owned(), !with_proof && job.state == "settled");
    let packed = web::block(move || {
        let packed = fetched.map(|()| {
            if drops_proof {
                fs::remove_dir_all(temp_dir.join(&directory).join("proof"))?;
            }
            pack(&temp_dir, &directory)
        });
        // The open file stays readable after its directory is removed.
        fs::remove_dir_all(&temp_dir).map(|()| packed)
    });
    let packed = packed
        .await
        .map_err(|error| PageError::internal("archive the result", error))?
        .map_err(failed)?;
    let (packed, size) = packed?.map_err(failed)?;
    Ok(self::file(&format!("{name}.tar"), tokio::fs::File::from_std(packed), size))
}

/// Serves an open local file as a download.
pub(crate) fn file(name: &str, file: tokio::fs::File, size: u64) -> HttpResponse {
    let chunks = stream::try_unfold(file, async |mut file| {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        Ok::<_, io::Error>(
            (file.read_buf(&mut chunk).await? > 0).then(|| (Bytes::from(chunk), file)),
        )
    });
    attachment(name).body(SizedStream::new(size, chunks))
}

/// Archives a subdirectory of `parent`. Returns the archive file, rewound to its start, and its
/// size.
fn pack(parent: &Path, directory: &str) -> io::Result<(fs::File, u64)> {
    let file =
        fs::File::options().read(true).write(true).create_new(true).open(parent.join(".tar"))?;
    let mut archive = tar::Builder::new(file);
    archive.follow_symlinks(false);
    archive.append_dir_all(directory, parent.join(directory))?;
    let mut file = archive.into_inner()?;
    let size = file.stream_position()?;
    file.rewind()?;
    Ok((file, size))
}
