//! Stored rows of verified programs.

use crate::ids::JobId;
use matrixai_protocol::reruns::RerunTerms;
use serde::{Deserialize, Serialize};

/// The terms and the status of a verified program. Its checks have the rows of an inference job's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RerunRow {
    /// The terms, as submitted.
    pub terms: RerunTerms,
    /// Whether the program runs in the virtual machine, where honest machines cannot differ.
    pub is_exact: bool,
    /// Whether machines have disagreed on a task without a majority.
    pub is_irreproducible: bool,
    /// Whether the job is closed and all its checks are decided, which releases results and pay.
    pub is_released: bool,
}

/// A machine that has reported tasks of a verified program.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RerunProver {
    /// Whether the buyer rented the machine at the time of its first report that could be sampled.
    pub(crate) is_rented: Option<bool>,
    /// Whether the beacon has sampled one of the machine's tasks.
    pub(crate) has_sample: bool,
    /// The fuel of all its reports.
    pub(crate) fuel: u64,
    /// The fuel of its last task that was checked for using more than the earlier ones.
    pub(crate) checked_peak: u64,
}

/// A rental that was made for a verified program, and whose pay depends on that job's checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ContingentRental {
    pub(crate) job: JobId,
    /// The machine's number of cores when the rental started.
    pub(crate) cores: u32,
    /// The fuel of the machine's tasks and reruns, or `None` if the rental is billed by time.
    pub(crate) fuel: Option<u64>,
}
