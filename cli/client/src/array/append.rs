//! Adds tasks to an open array job.

use super::lines::{self, LineLimit};
use crate::{
    Client, Error, Result,
    transfer::{Readers, Uploader},
};
use matrixai_proto::{envelope::Signer, v1};
use std::path::PathBuf;

/// The tasks to add to an open array job, which is one that still accepts more tasks.
#[derive(Debug, Clone, Default)]
pub struct NewTasks {
    /// The number of tasks. With `each_line`, the default is one per line.
    pub count: Option<u32>,
    /// A text file with one line per task.
    pub each_line: Option<PathBuf>,
    /// Whether the job accepts no more tasks after the ones that are being added.
    pub last: bool,
}

impl Client {
    /// Uploads the input lines of new tasks, and returns the command that appends them.
    /// [`Client::submit_one`] submits it.
    ///
    /// # Errors
    /// Fails if the lines cannot be read or uploaded, or if there are fewer lines than tasks.
    pub async fn prepare_append(
        &self,
        signer: &Signer,
        job: &[u8],
        new: &NewTasks,
    ) -> Result<v1::AppendTasks> {
        let mut append =
            v1::AppendTasks { job: job.to_vec(), last: new.last, ..v1::AppendTasks::default() };
        let mut tasks = new.count.map(u64::from);
        if let Some(path) = &new.each_line {
            let array = self.job(job).await?.array.unwrap_or_default();
            let cipher = self.own_job_cipher(job).await?;
            let program = self.decrypt_bundle(&cipher, &array).await?;
            let env = program
                .env
                .iter()
                .map(|variable| (variable.name.as_str(), variable.value.as_str()));
            let runs = !program.argv.is_empty() || program.container.is_some();
            let limit = if runs { LineLimit::of(&program.argv, env) } else { LineLimit::ANY };
            let text = lines::of_text(path, limit)?;
            let lines = lines::count(&text);
            if lines == 0 && !new.last {
                return Err(Error::usage(lines::EMPTY));
            }
            if tasks.is_some_and(|tasks| tasks > lines) {
                return Err(Error::usage(format!("the task list has only {lines} lines")));
            }
            tasks = tasks.or(Some(lines));
            let readers = Readers::of_job(array.custody.as_ref())?;
            let text = lines::to_artifact(text.into_bytes(), readers != Readers::Everybody)?;
            let text = cipher.encrypt(matrixai_encryption::DataRole::Lines, text);
            append.lines = Uploader { client: self, signer, readers }.put(&text).await?.to_vec();
        }
        append.tasks = match tasks {
            Some(tasks) => u32::try_from(tasks)
                .map_err(|_| Error::usage(format!("{tasks} tasks exceed the limit for one job")))?,
            None if new.last => 0,
            None => {
                return Err(Error::usage(
                    "give the number of tasks with --tasks, or a file with --each-line",
                ));
            }
        };
        Ok(append)
    }
}
