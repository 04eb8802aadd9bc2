//! The states of a job, which the wire protocol carries as strings.

use matrixai_proto::v1;

/// The state of an array job or a training job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum JobState {
    /// A recurring array job, which submits a new run at each scheduled time.
    Scheduled,
    /// The job waits for machines or for the jobs that it depends on.
    Waiting,
    /// The tasks of an array job are being run.
    Running,
    /// A training job waits for the randomness beacon value that seeds it.
    Seeding,
    /// The rounds of a training job are being computed.
    Training,
    /// A training job waits for the beacon that selects the segments to replay.
    Challenging,
    /// Selected segments of a training job are being recomputed to verify them.
    Verifying,
    /// An array job has ended successfully.
    Completed,
    /// A training job was verified, and its machines were paid.
    Settled,
    /// The job was cancelled.
    Cancelled,
    /// A training job did not finish before its deadline.
    Expired,
    /// The job has failed.
    Failed,
    /// A training job did not pass verification.
    Rejected,
    /// A state that a newer cluster reports and that this version does not know. It counts as
    /// final.
    Unrecognised,
}

impl JobState {
    /// Returns the state of a job.
    pub fn of(job: &v1::Job) -> Self {
        match job.state.as_str() {
            "scheduled" => Self::Scheduled,
            "waiting" => Self::Waiting,
            "running" => Self::Running,
            "seeding" => Self::Seeding,
            "training" => Self::Training,
            "challenging" => Self::Challenging,
            "verifying" => Self::Verifying,
            "completed" => Self::Completed,
            "settled" => Self::Settled,
            "cancelled" => Self::Cancelled,
            "expired" => Self::Expired,
            "failed" => Self::Failed,
            "rejected" => Self::Rejected,
            _ => Self::Unrecognised,
        }
    }

    /// Whether the job is in progress, so that its state will still change.
    pub const fn is_open(self) -> bool {
        matches!(
            self,
            Self::Waiting
                | Self::Running
                | Self::Seeding
                | Self::Training
                | Self::Challenging
                | Self::Verifying
        )
    }

    /// Whether the job has ended permanently. A recurring job has not, although it is not open.
    pub const fn is_over(self) -> bool {
        !self.is_open() && !matches!(self, Self::Scheduled)
    }

    /// Whether the job has ended successfully.
    pub const fn is_success(self) -> bool {
        matches!(self, Self::Completed | Self::Settled)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recurring_job_is_neither_open_nor_over() {
        let classify = |state: &str| {
            let state = JobState::of(&v1::Job { state: state.to_owned(), ..v1::Job::default() });
            (state.is_open(), state.is_over(), state.is_success())
        };
        assert_eq!(classify("scheduled"), (false, false, false));
        assert_eq!(classify("verifying"), (true, false, false));
        assert_eq!(classify("settled"), (false, true, true));
        assert_eq!(classify("rejected"), (false, true, false));
        assert_eq!(classify("hibernating"), (false, true, false));
    }
}
