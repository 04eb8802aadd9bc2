//! The formulas of verified programs (§2.12): how many tasks are rerun, and what fuel costs.

use crate::{Hash, sha256, spec::E6};
use serde::{Deserialize, Serialize};

/// The most fuel that the coordinators spend on replaying a disputed task. They replay it if either
/// party claims to have used no more.
pub const REPLAYED_FUEL_MAX: u64 = 100_000_000_000;
/// The lowest share of tasks that are rerun, in millionths.
pub const SHARE_E6_MIN: u32 = 10_000;
/// The share of tasks that are rerun unless the buyer chooses another, in millionths.
pub const SHARE_E6_DEFAULT: u32 = 50_000;
/// The tolerance 1, in the unit of [`RerunTerms::tolerance_e15`]. Tolerances are below it.
pub const TOLERANCE_ONE: u64 = 1_000_000_000_000_000;
/// The fuel that is billed as one millisecond of one core, which is about the interpreter's speed.
pub const FUEL_PER_CORE_MS: u64 = 3_000_000;
/// The number of tasks of one report up to which a short record raises the sample.
const RAISED_SAMPLE_MAX: u32 = 16;

/// The terms on which the tasks of a program are rerun.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RerunTerms {
    /// The lowest probability with which the beacon samples each task, in millionths.
    pub share_e6: u32,
    /// The difference up to which two numbers are equal, relative to the larger of their magnitudes
    /// and 1, in units of 1e-15.
    pub tolerance_e15: u64,
    /// Whether the tasks of the buyer's own and borrowed machines are sampled too.
    pub checks_unrented: bool,
}

impl RerunTerms {
    /// Returns whether all terms are within their limits.
    #[must_use]
    pub const fn is_valid(&self) -> bool {
        self.share_e6 >= SHARE_E6_MIN && self.share_e6 <= E6 && self.tolerance_e15 < TOLERANCE_ONE
    }
}

/// The outcomes of the checks of a machine's tasks, over all jobs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrackRecord {
    /// The number of tasks that were confirmed since the machine was last outvoted.
    pub confirmed: u32,
    /// The number of jobs in which the machine was outvoted.
    pub outvoted: u32,
}

impl TrackRecord {
    /// Returns the probability with which each task of a report of `tasks` is sampled, in
    /// millionths. It falls from a half to `floor_e6` as tasks are confirmed, and more slowly for a
    /// machine that has been outvoted.
    #[must_use]
    pub fn share_e6(&self, floor_e6: u32, tasks: u32) -> u32 {
        let credit = self.confirmed / self.outvoted.saturating_mul(4).saturating_add(1);
        let raised = (E6 / credit.saturating_add(2)).min(RAISED_SAMPLE_MAX * E6 / tasks.max(1));
        raised.max(floor_e6)
    }
}

/// The fuel that the tasks of one report used in the virtual machine.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ReportedFuel {
    /// The sum over all tasks.
    pub total: u64,
    /// The first task that used the most fuel, or 0 if none used any.
    pub peak_task: u32,
    /// The fuel of that task.
    pub peak: u64,
}

impl ReportedFuel {
    /// Sums the fuel of tasks, which are given with their indices in ascending order.
    pub fn of(tasks: impl IntoIterator<Item = (u32, u64)>) -> Self {
        tasks.into_iter().fold(Self::default(), |sum, (task, fuel)| {
            let (peak_task, peak) =
                if fuel > sum.peak { (task, fuel) } else { (sum.peak_task, sum.peak) };
            Self { total: sum.total.saturating_add(fuel), peak_task, peak }
        })
    }

    /// Returns whether `count` tasks from `first` could have used this fuel.
    #[must_use]
    pub fn is_possible(&self, first: u32, count: u32) -> bool {
        let has_task = self.peak_task.checked_sub(first).is_some_and(|offset| offset < count);
        (has_task || self.peak == 0)
            && (self.peak..=self.peak.saturating_mul(count.into())).contains(&self.total)
    }
}

/// Returns the hash of everything that a report claims about its task records. A check compares it
/// with the same hash over the records themselves.
#[must_use]
pub fn claims_hash(records: &Hash, first: u32, failed: u64, fuel: &ReportedFuel) -> Hash {
    let numbers = [first.into(), failed, fuel.total, fuel.peak_task.into(), fuel.peak];
    sha256(&[b"MatrixAI/rerun/claims/v1", records, numbers.map(u64::to_le_bytes).as_flattened()])
}

/// Returns the time in ms for which a machine with `cores` is paid if it has used `fuel` in a rental
/// of `online_ms`. The lower bound keeps a buyer from occupying a machine for free, and the upper one
/// limits a claim that no other machine could check.
#[must_use]
pub fn billed_ms(fuel: u64, cores: u32, online_ms: u64) -> u64 {
    let fuel_ms = fuel.div_ceil(FUEL_PER_CORE_MS * u64::from(cores.max(1)));
    fuel_ms.clamp(online_ms / 10, online_ms.saturating_mul(4))
}

/// Returns the memory that a job reserves for each task in the virtual machine, in bytes. Besides the
/// guest's memory, the host holds the job's files, and a copy of the outputs during their upload.
#[must_use]
pub const fn host_memory_bytes(guest_bytes: u64, input_bytes: u64) -> u64 {
    guest_bytes.saturating_mul(2).saturating_add(input_bytes).saturating_add(64 << 20)
}

/// Returns the seed of the random numbers of the task with this index.
#[must_use]
pub fn task_seed(seed: u64, index: u64) -> Hash {
    sha256(&[b"MatrixAI/vm/seed/v1", &seed.to_le_bytes(), &index.to_le_bytes()])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verification::AnswerCommitment;

    #[test]
    fn the_share_falls_with_the_record_but_never_below_the_floor() {
        let share = |confirmed, outvoted, tasks| {
            TrackRecord { confirmed, outvoted }.share_e6(SHARE_E6_DEFAULT, tasks)
        };
        assert_eq!([0, 8, 18, 1_000].map(|n| share(n, 0, 1)), [500_000, 100_000, 50_000, 50_000]);
        assert_eq!([18, 90].map(|n| share(n, 1, 1)), [200_000, 50_000]);
        assert_eq!([100, 65_536].map(|tasks| share(0, 0, tasks)), [160_000, 50_000]);
        assert_eq!(share(u32::MAX, u32::MAX, 0), 333_333);
    }

    #[test]
    fn a_falsifier_of_a_tenth_of_1000_tasks_is_caught_as_the_formula_predicts() {
        let proven = TrackRecord { confirmed: 1_000, outvoted: 0 };
        // The formula 1 − (1 − share)^100 gives 1,268 and 1,988 of 2,000, with deviations of 22 and 3.
        for (floor_e6, expected) in [(SHARE_E6_MIN, 1_200..1_340), (SHARE_E6_DEFAULT, 1_978..1_999)]
        {
            let is_caught = |trial: &u32| {
                (0..100).any(|report| {
                    let (first, evidence) = (report * 10, [0; 32]);
                    let root = claims_hash(&evidence, first, 0, &ReportedFuel::default());
                    let report =
                        AnswerCommitment { prover: [1; 20], first, count: 10, root, evidence };
                    let beacon = sha256(&[&trial.to_le_bytes()]);
                    report.sample(&beacon, proven.share_e6(floor_e6, 10), 0).contains(&(first + 9))
                })
            };
            let caught = (0..2_000).filter(is_caught).count();
            assert!(expected.contains(&caught), "{caught}");
        }
    }

    #[test]
    fn a_report_cannot_claim_more_fuel_than_its_peak_allows() {
        let fuel = ReportedFuel::of([(4, 10), (5, 30), (6, 30)]);
        assert_eq!(fuel, ReportedFuel { total: 70, peak_task: 5, peak: 30 });
        assert!(fuel.is_possible(4, 3) && ReportedFuel::default().is_possible(4, 3));
        assert!(!fuel.is_possible(4, 2) && !fuel.is_possible(6, 3));
    }
}
