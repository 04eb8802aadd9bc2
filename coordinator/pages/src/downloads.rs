//! What jobs have made, as files for a browser to save. None is ever shown as a page: strangers' machines wrote them.

use crate::{
    form::escaped,
    host::Keeper,
    output::Output,
    parts,
    problem::{Problem, Result},
    site::{Site, ask, stale},
    visit::Visit,
};
use actix_web::{
    HttpResponse, HttpResponseBuilder,
    body::SizedStream,
    http::header,
    web::{self, Bytes, Data},
};
use futures::{Stream, StreamExt as _, TryStreamExt as _, future::join_all, stream};
use matrixai_proto::{
    envelope::random,
    v1::{self, artifacts_client::ArtifactsClient, cluster_client::ClusterClient, jobs_client::JobsClient},
};
use prost::Message as _;
use ring::digest::{Context, SHA256};
use serde_json::json;
use std::{
    fs,
    io::{self, Seek as _},
    path::Path,
    time::Duration,
};
use tokio::io::AsyncReadExt as _;
use tonic::Status;

/// Bytes of a file that are sent at once.
const CHUNK_BYTES: usize = 256 << 10;
/// How long a coordinator has to sign a training's record.
const SIGNING_WAIT: Duration = Duration::from_secs(3);

/// `GET /jobs/ID/result`: from the keeper a model's folder or all of a program's files, as an archive; from a coordinator the bare weights.
pub(crate) async fn result(visit: &Visit) -> Result<HttpResponse> {
    let job = ask!(visit.site, JobsClient.get_job, v1::GetJobRequest { job: visit.id("job").await? })?;
    let name = file_name(&job);
    match visit.site.keeper.as_deref() {
        Some(keeper) => archive(keeper, &job, &name, visit.query.text("proof") != "no").await,
        None if job.model.is_empty() => Err(Problem::absent("This job has made no model.")),
        None => {
            artifacts(visit, &Output::new(visit, &job.id), vec![job.model.clone()], &format!("{name}.weights")).await
        }
    }
}

/// The name of a job's archive and of the folder in it. The name needs no quotes in a shell, and cannot pass for an option.
pub(crate) fn file_name(job: &v1::Job) -> String {
    let name: String =
        parts::job_name(job).chars().map(|letter| if letter.is_alphanumeric() { letter } else { '-' }).collect();
    Some(name.trim_start_matches('-')).filter(|name| !name.is_empty()).unwrap_or("job").to_owned()
}

/// `GET /jobs/ID/tasks/TASK/FILE`: `stdout`, `stderr`, or a kept file by its place.
pub(crate) async fn task_file(visit: &Visit) -> Result<HttpResponse> {
    let (job, absent) = (visit.id("job").await?, || Problem::absent("This task has kept no such file."));
    let (output, index) = (Output::new(visit, &job), visit.part("task").parse().map_err(|_| absent())?);
    let task = output.ended(index, 1, false).await?.pop().filter(|task| task.index == index).ok_or_else(absent)?;
    let stream = |name: &str, all: Option<v1::OutputFile>, data| v1::OutputFile {
        path: format!("{name}.txt"),
        ..all.filter(|all| all.problem.is_empty()).unwrap_or(v1::OutputFile { data, ..Default::default() })
    };
    let file = match visit.part("file") {
        "stdout" => stream("stdout", task.all_stdout, task.stdout),
        "stderr" => stream("stderr", task.all_stderr, task.stderr),
        place => place
            .parse()
            .ok()
            .and_then(|place| task.outputs.into_iter().nth(place))
            .filter(|file| file.problem.is_empty())
            .ok_or_else(absent)?,
    };
    let name = file.path.rsplit('/').next().unwrap_or_default();
    match file.parts.is_empty() {
        true if file.data.len() as u64 >= file.bytes => Ok(attachment(name).body(file.data)),
        true => artifacts(visit, &output, vec![file.sha256], name).await,
        false => artifacts(visit, &output, file.parts, name).await,
    }
}

/// `GET /api/jobs/ID/evidence`: the genesis, and a closed training's record as each coordinator signs it, for a browser to check.
pub(crate) async fn evidence(visit: &Visit) -> Result<HttpResponse> {
    let request = v1::GetJobRequest { job: visit.id("job").await? };
    let genesis = ask!(visit.site, ClusterClient.get_genesis, v1::GetGenesisRequest {})?.genesis;
    let signed = visit.site.wires().into_iter().map(async |(_, wire)| {
        let mut jobs = JobsClient::new(wire).max_decoding_message_size(crate::site::MESSAGE_BYTES_MAX);
        tokio::time::timeout(SIGNING_WAIT, jobs.attest_training(stale(request.clone()))).await.ok()?.ok()
    });
    let signed: Vec<String> = join_all(signed)
        .await
        .into_iter()
        .flatten()
        .map(|reply| hex::encode(reply.into_inner().encode_to_vec()))
        .collect();
    if signed.is_empty() {
        return Err(Problem::absent("No coordinator of this network knows this as a closed training."));
    }
    Ok(HttpResponse::Ok().json(json!({ "genesis": hex::encode(genesis), "attestations": signed })))
}

fn attachment(name: &str) -> HttpResponseBuilder {
    let mut answer = HttpResponse::Ok();
    let disposition = format!("attachment; filename*=UTF-8''{}", escaped(name));
    answer.content_type("application/octet-stream").insert_header((header::CONTENT_DISPOSITION, disposition));
    answer
}

/// Artifacts one behind the other.
async fn artifacts(visit: &Visit, output: &Output<'_>, hashes: Vec<Vec<u8>>, name: &str) -> Result<HttpResponse> {
    // Who may not read them is told so, and gets no empty file.
    output.chunks(hashes.first().map_or(&[], Vec::as_slice)).await?;
    let (site, claim) = (visit.site.clone(), output.claim());
    let chunks = stream::iter(hashes).then(move |hash| checked(site.clone(), hash, claim.clone())).try_flatten();
    Ok(attachment(name).streaming(chunks))
}

/// The bytes of an artifact. The stream breaks off unless they have its hash, and a browser then keeps no file.
async fn checked(
    site: Data<Site>,
    sha256: Vec<u8>,
    claim: Option<v1::Envelope>,
) -> std::result::Result<impl Stream<Item = std::result::Result<Bytes, Status>>, Status> {
    let chunks = ask!(site, ArtifactsClient.get, v1::GetRequest { sha256: sha256.clone(), offset: 0, claim })?;
    Ok(stream::try_unfold((chunks, Context::new(&SHA256), sha256), async |(mut chunks, mut hash, wanted)| {
        while let Some(chunk) = chunks.message().await? {
            if !chunk.data.is_empty() {
                hash.update(&chunk.data);
                return Ok(Some((Bytes::from(chunk.data), (chunks, hash, wanted))));
            }
        }
        if hash.finish().as_ref() == wanted {
            Ok(None)
        } else {
            Err(Status::data_loss("the file is not the one that was asked for"))
        }
    }))
}

/// Has the command line fetch a job's result, and packs its folder. A model's proof contains the training data, so it can be left out.
async fn archive(keeper: &dyn Keeper, job: &v1::Job, name: &str, with_proof: bool) -> Result<HttpResponse> {
    let failed = |error| Problem::local("pack the result", error);
    let place =
        keeper.scratch().join(hex::encode(random::<8>().map_err(|error| Problem::local("name a folder", error))?));
    fs::create_dir_all(place.join(name)).map_err(failed)?;
    let (id, to, file) = (hex::encode(&job.id), format!("./{name}"), format!("./{name}/model.safetensors"));
    let verb: &[&str] = match job.state.as_str() {
        _ if job.array.is_some() => &["fetch", &id, "--to", &to],
        "settled" => &["proof", "make", &to, "--job", &id],
        _ => &["job", "result", &id, "--model", &file],
    };
    let fetched = keeper.verb(&verb.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>(), &place).await;
    // That verb writes the model whole, and then says that the job has not settled.
    let fetched = if verb[0] == "job" && place.join(&file).exists() { Ok(()) } else { fetched.map(drop) };
    let (folder, drops_proof) = (name.to_owned(), !with_proof && verb[0] == "proof");
    let packed = web::block(move || {
        let packed = fetched.map(|()| {
            if drops_proof {
                fs::remove_dir_all(place.join(&folder).join("proof"))?;
            }
            pack(&place, &folder)
        });
        // The open file outlives its name.
        fs::remove_dir_all(&place).map(|()| packed)
    });
    let packed = packed.await.map_err(|error| Problem::local("pack the result", error))?.map_err(failed)?;
    let (packed, size) = packed?.map_err(failed)?;
    Ok(self::file(&format!("{name}.tar"), tokio::fs::File::from_std(packed), size))
}

/// An open file of this computer as a download.
pub(crate) fn file(name: &str, file: tokio::fs::File, size: u64) -> HttpResponse {
    let chunks = stream::try_unfold(file, async |mut file| {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        Ok::<_, io::Error>((file.read_buf(&mut chunk).await? > 0).then(|| (Bytes::from(chunk), file)))
    });
    attachment(name).body(SizedStream::new(size, chunks))
}

/// The archive of a folder in `place`, open at its beginning, and its size.
fn pack(place: &Path, folder: &str) -> io::Result<(fs::File, u64)> {
    let file = fs::File::options().read(true).write(true).create_new(true).open(place.join(".tar"))?;
    let mut archive = tar::Builder::new(file);
    archive.follow_symlinks(false);
    archive.append_dir_all(folder, place.join(folder))?;
    let mut file = archive.into_inner()?;
    let size = file.stream_position()?;
    file.rewind()?;
    Ok((file, size))
}
