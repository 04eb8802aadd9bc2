//! The options of `train` for rewards that run on this computer while other machines train.

use clap::Args;
use matrixai_client::{Error, Result, duration};
use matrixai_protocol::language::REWARD_WAIT_S_MAX;

#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Preference tuning and reinforcement learning")]
pub(crate) struct RewardArgs {
    /// Longest total time for which other machines wait between two checkpoints for rewards that run on
    /// this computer. The waiting is paid, and the job ends at this limit [default: 10m, or more if the
    /// rewards are slow; at most 1h].
    #[arg(long, value_name = "TIME", value_parser = duration::some_seconds, requires = "reward", conflicts_with = "here")]
    reward_wait: Option<u64>,
    /// Supply the rewards of this running job again, after the command that submitted it has ended, and
    /// save its model in --out. The job's other options cannot change.
    #[arg(long, value_name = "JOB", requires = "reward", conflicts_with_all = ["here", "plan", "detach"])]
    pub(crate) attach: Option<String>,
}

impl RewardArgs {
    /// Returns the value of `--reward-wait` in seconds, and refuses one beyond the cluster's limit.
    pub(crate) fn wait_s(&self) -> Result<Option<u32>> {
        match self.reward_wait {
            Some(seconds) if seconds > u64::from(REWARD_WAIT_S_MAX) => Err(Error::usage(format!(
                "--reward-wait is {seconds} s, but the machines wait for at most {REWARD_WAIT_S_MAX} s"
            ))),
            seconds => Ok(seconds.map(|seconds| seconds as u32)),
        }
    }
}
