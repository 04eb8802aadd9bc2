//! The rule for a job's name, and the names of a job's states in the API.

/// The maximum length of a job's name, in bytes.
pub const NAME_BYTES_MAX: usize = 64;

/// The states of a job that has not ended, including a recurring job's state `scheduled`.
pub const OPEN_STATES: [&str; 7] =
    ["waiting", "scheduled", "running", "seeding", "training", "challenging", "verifying"];
/// The states of a job that has ended successfully.
pub const DONE_STATES: [&str; 2] = ["completed", "settled"];
/// The states of a job that has failed or was stopped.
pub const FAILED_STATES: [&str; 4] = ["cancelled", "expired", "failed", "rejected"];
/// All states of a job: the open ones, followed by the successful and the unsuccessful ones.
pub const STATES: [&str; 13] = {
    let mut all = [""; 13];
    let (open, closed) = all.split_at_mut(OPEN_STATES.len());
    let (done, failed) = closed.split_at_mut(DONE_STATES.len());
    open.copy_from_slice(&OPEN_STATES);
    done.copy_from_slice(&DONE_STATES);
    failed.copy_from_slice(&FAILED_STATES);
    all
};

/// Returns whether a job name is valid. Control characters are forbidden, because names are printed
/// in terminals.
pub fn is_valid_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.chars().any(char::is_control)
}
