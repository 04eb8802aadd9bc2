//! Builds new array jobs from some tasks of an earlier one, with the same indices and inputs.

use super::{indices::encode_indices, lines, prepare::PreparedArray, records::succeeded};
use crate::encryption::TrustedOwner;
use crate::{Client, Error, JobState, Notice, Result, access::is_submitter, ask};
use matrixai_encryption::{Cipher, DataRole};
use matrixai_proto::{convert::BadMessage, envelope::Signer, v1};
use matrixai_protocol::sha256;
use prost::Message as _;
use std::collections::BTreeSet;

/// The number of machines' reports on finished tasks that are requested per RPC.
const REPORTS_PER_PAGE: u32 = 1_000;

impl Client {
    /// Prepares a new job that reruns the failed tasks of an array job and, if that has ended, the
    /// tasks that never finished. Tasks resume from their checkpoints.
    ///
    /// # Errors
    /// Fails if the job is not an array job or runs a model, if no task has failed, or if the
    /// signer may not use the job's inputs.
    pub async fn prepare_retry(&self, signer: &Signer, job: &v1::Job) -> Result<PreparedArray> {
        let Some(array) = &job.array else {
            return Err(Error::usage(
                "only array jobs have tasks that can be retried; submit the training job's file \
                 again",
            ));
        };
        super::refuse_model_job(array, "its tasks cannot be retried on their own")?;
        let (account, member) = self.own_membership(signer).await;
        // The retry would not get that job's secrets.
        if account == job.owner
            && member.is_some_and(|of| is_submitter(&of) && of.name != job.member)
        {
            return Err(Error::refused(
                "only the member that has submitted a job, and the team's admins, can retry it",
            )
            .named("beyond_role"));
        }
        self.check_repeatable(job, &account).await?;
        crate::storage::refuse_deleted(job)?;
        let positions = unsuccessful(self, job, array.tasks).await?;
        if positions.is_empty() {
            let yet = if JobState::of(job).is_open() { " so far" } else { "" };
            return Err(Error::refused(format!("no task of this job has failed{yet}")));
        }
        let mut retry = self
            .prepare_subset(&job.id, job.name.clone(), array.clone(), positions.clone())
            .await?;
        retry.command.again.clone_from(&job.id);
        // The URLs may still be valid, and a task says so clearly if they are not.
        if let Err(error) = self.renew_urls(signer, job).await {
            self.observer().notice(Notice::UrlsNotRenewed(error));
        }
        // The ledger returns the query that bound the original's verifiers.
        retry.set_verifiers(&retry.command.verifier_query.clone());
        if array.checkpoint.is_some() {
            retry.command.checkpoints_of.clone_from(&job.id);
            retry.command.checkpoint_tasks = if array.gang { Vec::new() } else { positions };
        }
        Ok(retry)
    }

    /// Builds a new array job from the tasks at these positions. A gang job is repeated in full,
    /// since its tasks run only together.
    ///
    /// # Errors
    /// Fails if the job's inputs cannot be read, or if its standard input was streamed.
    pub async fn prepare_subset(
        &self,
        job: &[u8],
        name: String,
        array: v1::Array,
        positions: Vec<u64>,
    ) -> Result<PreparedArray> {
        let cipher = self.own_job_cipher(job).await?;
        let trusted = match cipher.has_key() {
            true => self.decrypt_bundle(&cipher, &array).await?.trusted,
            false => Vec::new(),
        };
        let resubmitted = |command, artifacts| {
            let mut prepared = PreparedArray::resubmitted(command, artifacts);
            // Planning seals the key again, to the machines that the owners have now.
            (prepared.cipher, prepared.trusted, prepared.command.trust) =
                (cipher.clone(), trusted.into_iter().map(TrustedOwner).collect(), None);
            prepared
        };
        let bundle = without_stream((self, &cipher), job, &array).await?;
        let mut command = match array.again {
            Some(again) => again,
            None => reconstruct_command(&array)?,
        };
        command.name = name;
        if let Some((custody, bundle)) = command.custody.as_mut().zip(bundle.as_ref()) {
            custody.bundle = sha256(&[bundle]).to_vec();
        }
        if array.gang {
            return Ok(resubmitted(command, Vec::from_iter(bundle)));
        }
        let mut program = command.program.take().unwrap_or_default();
        let private = command.custody.as_ref().is_some_and(|custody| !custody.public);
        command.tasks = positions.len() as u64;
        let indices = lines::to_artifact(
            encode_indices(&indices_of((self, &cipher), &program, positions).await?),
            private,
        )?;
        let indices = cipher.encrypt(DataRole::Indices, indices);
        let mut artifacts = vec![indices.clone()];
        artifacts.extend(bundle);
        if !program.more_lines.is_empty() {
            // Merge the input lines of appended tasks with the original ones.
            let text = lines::to_artifact(all_lines((self, &cipher), &program).await?, private)?;
            let text = cipher.encrypt(DataRole::Lines, text);
            program.lines = sha256(&[&text]).to_vec();
            program.more_lines.clear();
            artifacts.push(text);
        }
        program.indices = sha256(&[&indices]).to_vec();
        command.program = Some(program);
        Ok(resubmitted(command, artifacts))
    }
}

/// Returns the bundle for repeating a job whose standard input was streamed, with the stream
/// removed because nothing serves it any more; `None` for other jobs.
///
/// # Errors
/// Fails if the stream carried any data, because that was not stored.
async fn without_stream(
    (client, cipher): (&Client, &Cipher),
    job: &[u8],
    array: &v1::Array,
) -> Result<Option<Vec<u8>>> {
    if array.tasks != 1 {
        return Ok(None);
    }
    let mut bundle = client.decrypt_bundle(cipher, array).await?;
    if !bundle.stdin.take().is_some_and(|input| input.streamed) {
        return Ok(None);
    }
    let tasks = client.task_records(job).next_page().await?.unwrap_or_default();
    if tasks.iter().any(|task| task.stdin_bytes > 0) {
        let reason = "this job's standard input was streamed, and is not stored: pipe it into \
                      `matrixai run` again";
        return Err(Error::refused(reason).named("input_not_stored"));
    }
    if tasks.is_empty() {
        client.observer().notice(Notice::StdinNotStored);
    }
    Ok(Some(cipher.encrypt(DataRole::Bundle, bundle.encode_to_vec())))
}

/// Reconstructs the submit command of an array job from the fields that older coordinators report.
fn reconstruct_command(array: &v1::Array) -> Result<v1::SubmitArray> {
    let unreadable = |error: BadMessage| Error::refused(format!("the job cannot be read: {error}"));
    let mut program = array.program.clone().unwrap_or_default();
    Ok(v1::SubmitArray {
        files_of: std::mem::take(&mut program.files_of).into_iter().map(|of| of.job).collect(),
        each_of: program.each_of.take().map(|of| of.job).unwrap_or_default(),
        program: Some(program),
        query: array.query.clone(),
        prefer: array.prefer.clone(),
        urgent: array.urgent,
        no_copies: array.no_copies,
        no_notice: array.grace_s == 0,
        ..v1::SubmitArray::with_array_spec(&array.array_spec().map_err(unreadable)?)
    })
}

/// Returns the positions of failed tasks and, for a closed job, of tasks without a report.
async fn unsuccessful(client: &Client, job: &v1::Job, tasks: u64) -> Result<Vec<u64>> {
    let closed = !JobState::of(job).is_open();
    let (mut found, mut next_position, mut from) = (Vec::new(), 0, 0);
    loop {
        let request = v1::ListReportsRequest { job: job.id.clone(), from, limit: REPORTS_PER_PAGE };
        let reply = ask!(client, jobs_client::JobsClient.list_reports, request.clone())?;
        for report in &reply.reports {
            found.extend((next_position..report.first).filter(|_| closed));
            next_position = report.first + report.tasks;
            if report.failed > 0 || report.done > 0 {
                let records = client.report_records(&job.id, report).await?;
                found.extend(records.iter().filter(|task| !succeeded(task)).map(|task| task.index));
                // In a partially reported chunk, tasks without a record did not finish.
                let known: BTreeSet<u64> = records.iter().map(|task| task.index).collect();
                let all = report.first..report.first + report.tasks;
                found.extend(all.filter(|task| closed && report.done > 0 && !known.contains(task)));
            }
        }
        from = reply.next;
        if from == 0 {
            break;
        }
    }
    found.extend((next_position..tasks).filter(|_| closed));
    found.sort_unstable();
    Ok(found)
}

/// Returns the input lines of all tasks of a job that had tasks appended.
async fn all_lines((client, cipher): (&Client, &Cipher), program: &v1::Program) -> Result<Vec<u8>> {
    let more = program.more_lines.iter();
    let parts = std::iter::once((0, &program.lines))
        .chain(more.clone().map(|more| (more.first, &more.lines)));
    let ends = more.map(|more| Some(more.first)).chain([None]);
    let mut text = Vec::new();
    for ((first, hash), end) in parts.zip(ends) {
        let text_part = client.download_decrypted(cipher, DataRole::Lines, hash).await?;
        // One part of the job's input list may have more lines than it has tasks.
        let tasks =
            end.map_or(usize::MAX, |end| usize::try_from(end - first).unwrap_or(usize::MAX));
        for line in text_part.split_inclusive(|byte| *byte == b'\n').take(tasks) {
            text.extend(line.strip_suffix(b"\n").unwrap_or(line));
            text.push(b'\n');
        }
    }
    Ok(text)
}

/// Maps task positions to the indices that those tasks were given.
async fn indices_of(
    (client, cipher): (&Client, &Cipher),
    program: &v1::Program,
    positions: Vec<u64>,
) -> Result<Vec<u64>> {
    if program.indices.is_empty() {
        return Ok(positions);
    }
    let text = client.download_decrypted(cipher, DataRole::Indices, &program.indices).await?;
    let text = String::from_utf8_lossy(&text);
    let all: Vec<u64> = text.lines().map_while(|line| line.trim().parse().ok()).collect();
    let index = |position: u64| {
        usize::try_from(position).ok().and_then(|position| all.get(position).copied())
    };
    let found: Option<Vec<u64>> = positions.into_iter().map(index).collect();
    found.ok_or_else(|| Error::refused("the list of this job's indices cannot be read"))
}
