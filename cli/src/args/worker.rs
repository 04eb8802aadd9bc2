//! The subcommands of `worker`, which inspect or control the worker of a data directory.

use clap::Subcommand;
use std::path::PathBuf;

#[derive(Debug, Subcommand)]
pub(crate) enum WorkerCommand {
    /// Print every setting with its default value, in configuration file format.
    Settings,
    /// Show what a worker is doing, and what sleeping or switching off would cost.
    Status {
        /// Data directory of the worker.
        #[arg(long)]
        data: PathBuf,
    },
    /// Change how many CPU cores a running worker may use for drilling, training and inference.
    Limit {
        /// Data directory of the worker.
        #[arg(long)]
        data: PathBuf,
        /// Number of CPU cores; fractions such as 0.5 are allowed.
        limit: f64,
    },
    /// Take the worker offline until `resume`, even across restarts.
    ///
    /// Running tasks get 30 s to finish, during which they only use otherwise idle CPU time.
    Pause {
        /// Data directory of the worker.
        #[arg(long)]
        data: PathBuf,
        /// Stop running tasks immediately instead of after 30 s.
        #[arg(long)]
        now: bool,
    },
    /// Finish current work and accept no new work until `resume`, even across restarts.
    Drain {
        /// Data directory of the worker.
        #[arg(long)]
        data: PathBuf,
    },
    /// Accept work again after `pause` or `drain`.
    Resume {
        /// Data directory of the worker.
        #[arg(long)]
        data: PathBuf,
    },
}
