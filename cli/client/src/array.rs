//! Array jobs, which run one program once for each task index.
//!
//! A job goes through these steps:
//!
//! 1. Describe it with an [`ArraySpec`], or read a job file with [`read_job_file`].
//! 2. [`ArraySpec::prepare`] validates it, lists its files and resolves its image.
//! 3. [`Client::plan_arrays`] prices the machines that it rents. Nothing is uploaded or paid yet,
//!    so the caller can ask a user for confirmation. [`Client::dry_run`] also predicts the
//!    machines.
//! 4. [`ArrayPlan::submit`] uploads the files and submits the job.
//! 5. [`Client::follow`] waits for its end, or [`Client::stream_output`] streams its output.
//! 6. [`Client::task_records`], [`Client::task_output`] and [`Client::fetch_outputs`] read the
//!    results.

mod append;
mod bucket_inputs;
mod budget;
mod bundle;
mod bundling;
pub(crate) mod directory;
mod dry_run;
mod environment;
mod fetch;
mod forecast;
mod indices;
mod inputs;
mod job_file;
mod lines;
mod listings;
mod model_jobs;
mod mounts;
mod offers;
mod omitted;
mod output;
mod plan;
mod prepare;
mod pricing;
mod records;
mod requirements;
mod retry;
mod schedule;
mod spec;
mod streaming;
mod template;
mod throttle;
mod trust;
mod verified;
mod verifiers;
mod workspace;

pub use append::NewTasks;
pub use budget::MarketShortage;
pub use bundle::{bundle_hash, has_outputs};
pub use directory::BACKUP_DIR;
pub use dry_run::{DryRun, UploadSummary};
pub use fetch::FetchedOutputs;
pub(crate) use fetch::fetch_save;
pub use forecast::{ArrayForecast, DurationEstimate};
pub use job_file::{is_array_job_file, read_job_file, read_job_file_trusting};
pub use model_jobs::refuse_model_job;
pub use omitted::OmittedPaths;
pub use output::{OutputChunk, TaskStream};
pub use plan::{ArrayPlan, SubmittedArray};
pub use prepare::PreparedArray;
pub use pricing::RentalForecast;
pub use records::{TaskPages, succeeded, task_index};
pub use spec::{
    ArraySpec, DEFAULT_CRASH_LIMIT, Entrypoint, Layers, MARKET_PRICE, Network, RENTERS, RentalSpec,
    ResourceVariant, Verify, is_budget, parse_fuel,
};
pub use streaming::{OutputEvent, StreamOptions};
pub use template::JobTemplate;
pub use verifiers::ensure_checked;
pub use workspace::{is_workspace, newest_save};

#[cfg(doc)]
use crate::Client;

#[cfg(test)]
mod tests;
