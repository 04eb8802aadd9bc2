//! Training and fine-tuning of language models.
//!
//! [`LanguageJob::prepare`] reads and tokenizes the data, [`LanguageJob::plan`] chooses the mode
//! and the machines and estimates the cost, and [`LanguageJob::submit`] starts the job.
//! [`Pretrained`] opens a saved model for local use.

mod buyer_rewards;
mod choice;
mod corpus;
mod estimate;
mod hyperparameters;
mod in_house;
mod int8_gain;
mod job_file;
mod loading;
mod local_output;
mod metadata;
mod objective;
mod options;
mod planning;
mod post_training;
mod preparation;
mod pretrained;
mod proposal;
mod rental;
mod requirements;
mod resumption;
mod reward_command;
mod reward_function;
mod reward_syntax;
mod reward_trial;
mod rewards;
mod rounds;
mod selection;
mod shard_store;
mod shards;
pub(crate) mod source;
mod steps;
mod submission;
mod summary;
mod tokenization;
mod work;

pub use buyer_rewards::{RewardScorer, ScoringEvent};
pub use choice::PredictedTimes;
pub use job_file::LanguageFile;
pub use local_output::LocalOutput;
pub(crate) use metadata::{MANIFEST, earlier_files, mark_output_directory};
pub use metadata::{
    ModelMetadata, STAGES_MANIFEST, local_output_directory, metadata_file_names, output_directory,
    staged_output_directory,
};
pub use options::{
    DecaySchedule, LanguageOptions, ObjectiveChoice, Precision, SyncMode, TuningMethod,
};
pub use preparation::LanguageJob;
pub use pretrained::Pretrained;
pub(crate) use pretrained::report_unapplied;
pub use rental::RentalPlan;
pub use resumption::CheckpointFile;
pub use shard_store::ShardStore;
