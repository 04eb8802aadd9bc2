//! Training and fine-tuning of language models.
//!
//! [`LanguageJob::prepare`] reads and tokenizes the data, [`LanguageJob::plan`] chooses machines
//! and estimates the cost, and [`LanguageJob::submit`] starts the job. [`Pretrained`] opens a saved
//! model for local use.

mod corpus;
mod estimate;
mod hyperparameters;
mod job_file;
mod loading;
mod metadata;
mod options;
mod preparation;
mod pretrained;
mod rental;
mod selection;
mod source;
mod submission;
mod summary;
mod work;

pub use job_file::LanguageFile;
pub use metadata::{ModelMetadata, local_output_directory, metadata_file_names, output_directory};
pub use options::{DecaySchedule, LanguageOptions, TuningMethod};
pub use preparation::LanguageJob;
pub use pretrained::Pretrained;
pub use rental::RentalPlan;
