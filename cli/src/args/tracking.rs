//! The options of `train` and `job watch` that export a training's metrics.

use clap::Args;
use std::path::PathBuf;

const TRACKING: &str = "Experiment tracking";

#[derive(Debug, Clone, Default, Args)]
pub(crate) struct TrackingArgs {
    /// Write the losses, rewards and other metrics of a language model's training to TensorBoard
    /// event files in this directory while it runs. Use one directory for each training.
    #[arg(long, value_name = "DIRECTORY", help_heading = TRACKING)]
    pub(crate) tensorboard: Option<PathBuf>,
    /// Append the same metrics to this file, as one line of JSON for each step.
    #[arg(long, value_name = "FILE", help_heading = TRACKING)]
    pub(crate) metrics: Option<PathBuf>,
}
