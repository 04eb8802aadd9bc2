//! Stored rows of inquiries, in which coordinators check the machines' results for a benchmark
//! (drilling) work unit.

use crate::ids::{Hash, MachineId, NodeId};
use matrixai_protocol::{
    drilling::{Kernel, Workload},
    philox::Draw,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The maximum difficulty, in micro-ut, of a work unit that coordinators recompute completely. This
/// is class S (§1.8), or half a second on the reference core.
pub const REFEREE_MICRO_UT_MAX: u128 = 5_000;

/// The method by which the coordinators determine the correct result of a benchmark work unit that
/// they are checking.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Method {
    /// The machines submit their rows, and the coordinators recompute the first rows that differ.
    Rows,
    /// The coordinators recompute the whole benchmark work unit.
    Whole,
    /// A new group of machines recomputes the benchmark work unit.
    Quorum,
    /// The machines submit their rows, and the coordinators recompute this sampled row.
    Sample(u64),
}

impl Method {
    /// Returns the method for finding the correct result when machines disagree on this benchmark
    /// workload.
    pub(crate) fn of(workload: &Workload) -> Self {
        match workload.kernel() {
            Kernel::Igemm | Kernel::Fgemm | Kernel::Qmlp | Kernel::Program => Method::Rows,
            Kernel::Memwalk if is_recomputable(workload) => Method::Whole,
            Kernel::Memwalk => Method::Quorum,
        }
    }
}

impl Method {
    /// Returns the method for a spot check of an accepted work unit, sampling a row if rows can be
    /// computed individually. Returns `None` if other machines must recompute the work unit.
    pub(crate) fn of_accepted(workload: &Workload, draw: &mut Draw) -> Option<Self> {
        match Self::of(workload) {
            Method::Rows | Method::Sample(_) => Some(Method::Sample(draw.below(workload.rows()))),
            Method::Whole => Some(Method::Whole),
            Method::Quorum => None,
        }
    }

    /// Returns whether this method requires the machines to submit the per-row digests of their
    /// benchmark results.
    pub const fn by_rows(self) -> bool {
        matches!(self, Method::Rows | Method::Sample(_))
    }
}

/// The coordinators' judgement of one machine's benchmark result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Judgement {
    /// The machine's benchmark result has not been judged yet.
    Open,
    /// The coordinators' check did not prove the machine's benchmark result wrong.
    Right,
    /// The machine's benchmark result was proven wrong.
    Wrong,
}

impl Judgement {
    /// Returns the name of this judgement of a benchmark result as it appears in API messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            Judgement::Open => "open",
            Judgement::Right => "right",
            Judgement::Wrong => "wrong",
        }
    }
}

/// A machine whose benchmark result the coordinators are checking.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Party {
    /// The machine's id.
    pub machine: MachineId,
    /// The digest of its benchmark result that the machine revealed. Only coordinators may see it.
    pub digest: Hash,
    /// The SHA-256 of the machine's row digests (little-endian u64), once it has submitted them.
    pub rows: Option<Hash>,
    /// The coordinators' judgement of the machine's benchmark result.
    pub judgement: Judgement,
}

/// One coordinator's result from recomputing part of a benchmark work unit to check the machines'
/// results.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Finding {
    pub(crate) wrong: Vec<u32>,
    pub(crate) row: Option<u64>,
}

/// An open or finished inquiry, in which the coordinators check the machines' results for a
/// benchmark (drilling) work unit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inquiry {
    /// The method by which the correct result of the benchmark work unit is determined.
    pub method: Method,
    /// The ledger time by which the rows must be submitted, or the finding must be made, in ms.
    pub due_ms: u64,
    /// The machines whose benchmark results are examined, in order of their attempts.
    pub parties: Vec<Party>,
    /// Each coordinator's result from recomputing the benchmark work unit, by node id.
    pub(crate) findings: Vec<(NodeId, Finding)>,
    /// The first row of the benchmark's output that was found to be wrong.
    pub row: Option<u64>,
    /// Whether machines with equal and correct results were credited although another machine was
    /// wrong.
    pub credited: bool,
}

impl Inquiry {
    /// Returns the number of parties that have submitted their rows. Each finding states this
    /// number, so that a finding based on fewer rows is not counted.
    pub fn shown(&self) -> u32 {
        u32::try_from(self.parties.iter().filter(|party| party.rows.is_some()).count())
            .unwrap_or(u32::MAX)
    }

    /// Returns the coordinators' judgement of a machine's benchmark result.
    pub fn judgement(&self, machine: MachineId) -> Option<Judgement> {
        self.parties.iter().find(|party| party.machine == machine).map(|party| party.judgement)
    }

    /// Returns whether the coordinators have enough evidence to make a finding now.
    pub(crate) fn is_ready(&self, now_ms: u64) -> bool {
        let open = self.examinable().any(|party| party.judgement == Judgement::Open);
        let not_wrong = |party: &&Party| party.judgement != Judgement::Wrong;
        match self.method {
            Method::Whole => open,
            Method::Quorum => false,
            Method::Rows | Method::Sample(_) => {
                let complete =
                    self.parties.iter().filter(not_wrong).all(|party| party.rows.is_some());
                let digests: BTreeSet<&Hash> =
                    self.examinable().filter(not_wrong).map(|party| &party.digest).collect();
                open && (complete || now_ms >= self.due_ms)
                    && (digests.len() > 1 || self.method != Method::Rows)
            }
        }
    }

    /// Returns the machines in the inquiry whose benchmark results can be examined.
    pub(crate) fn examinable(&self) -> impl Iterator<Item = &Party> {
        self.parties.iter().filter(|party| !self.method.by_rows() || party.rows.is_some())
    }

    /// Returns whether a finding lists valid parties in ascending order and leaves no two different
    /// results standing.
    pub(crate) fn settles(&self, wrong: &[u32]) -> bool {
        let ordered = wrong.windows(2).all(|pair| matches!(pair, [left, right] if left < right));
        let known = wrong.last().is_none_or(|last| (*last as usize) < self.parties.len());
        let left: BTreeSet<&Hash> = (0u32..)
            .zip(&self.parties)
            .filter(|(at, party)| {
                let examinable = !self.method.by_rows() || party.rows.is_some();
                examinable && party.judgement != Judgement::Wrong && !wrong.contains(at)
            })
            .map(|(_, party)| &party.digest)
            .collect();
        ordered && known && left.len() <= 1
    }
}

/// Returns whether a workload is small enough for the coordinators to recompute it completely.
pub(crate) fn is_recomputable(workload: &Workload) -> bool {
    workload.credit_micro_ut() <= REFEREE_MICRO_UT_MAX && !workload.measures_memory()
}
