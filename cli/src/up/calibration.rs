//! Sizes the drilling units by timing each kernel on this computer, so that measuring takes
//! about as long on slow cores as on fast ones.

use matrixai_kernels::{Compute as _, KernelDispatcher, Unthrottled};
use matrixai_protocol::drilling::{Kernel, Workload};
use rustix::time::{ClockId, clock_gettime};
use std::time::{Duration, Instant};

/// The target duration of a work unit on the fastest worker, since shorter units mostly measure
/// messaging. `FASTEST_MIN` applies instead if the slowest worker would take longer than `SLOWEST`.
/// The ledger ignores units that take less than 20 ms.
const FASTEST: Duration = Duration::from_millis(80);
const FASTEST_MIN: Duration = Duration::from_millis(25);
const SLOWEST: Duration = Duration::from_millis(600);
/// The factor by which `fgemm` units are longer than the others. The ledger times a unit from its
/// assignment to its commitment, which includes latency of up to 100 ms on a busy computer. Short
/// units would therefore make all workers look slow and alike, although training jobs are planned,
/// divided and verified according to these speeds.
const FGEMM_FACTOR: u32 = 4;
/// The minimum CPU time for a timing of a kernel to be trusted.
const TIMED: Duration = Duration::from_millis(15);
/// The credit above which the ledger accepts a work unit as a speed sample however fast it ran, in
/// micro-ut.
const ALWAYS_TIMED_MICRO_UT: u128 = 700;
/// The maximum size of a work unit: far more than any core computes in `FASTEST`, and within the
/// limits of a workload.
const REPEATS_MAX: u32 = 1_024;

/// The kernel and size of a drilling work unit. The size is its number of products, layers or
/// rounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct UnitSize {
    pub(super) kernel: Kernel,
    repeats: u32,
}

impl UnitSize {
    pub(super) fn params(self) -> [u32; 8] {
        match self.kernel {
            Kernel::Fgemm | Kernel::Igemm => [512, 512, 512, self.repeats, 0, 0, 0, 0],
            Kernel::Qmlp => [64, 1024, self.repeats, 10, 0, 0, 0, 0],
            // Tables of 32 MiB, so that the walk measures memory instead of caches.
            Kernel::Memwalk => [22, 10, self.repeats, 0, 0, 0, 0, 0],
            Kernel::Program => [0; 8],
        }
    }

    pub(super) fn may_be_too_quick(self) -> bool {
        self.workload().credit_micro_ut() < ALWAYS_TIMED_MICRO_UT
    }

    fn workload(self) -> Workload {
        Workload::new(self.kernel, self.params())
            .expect("units stay within the limits of workloads")
    }

    pub(super) fn doubled(self) -> Self {
        Self { repeats: (2 * self.repeats).min(REPEATS_MAX), ..self }
    }
}

/// Sizes one work unit per kernel for workers with these CPU limits. This computes for a few tenths
/// of a second.
pub(super) fn units<const N: usize>(kernels: [Kernel; N], limits: &[f64]) -> [UnitSize; N] {
    let chosen = KernelDispatcher::new(1);
    let budget = budget(limits, std::thread::available_parallelism().map_or(1, usize::from));
    kernels.map(|kernel| {
        size_for_budget(kernel, kernel_budget(kernel, budget), |unit| {
            let (begun, cpu_before) = (Instant::now(), cpu_time());
            drop(chosen.rows(&unit.workload(), &[0; 32], &mut Unthrottled));
            // The coordinators start meanwhile and may take half of this core. What is lost beyond
            // that is other load on the computer, which will slow the workers too.
            cpu_time().saturating_sub(cpu_before).max(begun.elapsed() / 2)
        })
    })
}

/// Returns the CPU time to spend per work unit. Workers whose limits add up to more than the
/// computer's cores each get less than their limit.
fn budget(limits: &[f64], cores: usize) -> Duration {
    let share = (cores as f64 / limits.iter().sum::<f64>()).min(1.0);
    let fastest = limits.iter().copied().fold(0.0, f64::max) * share;
    let slowest = limits.iter().copied().fold(1.0, f64::min) * share;
    Duration::from_secs_f64(work(fastest, slowest))
}

fn kernel_budget(kernel: Kernel, budget: Duration) -> Duration {
    if kernel == Kernel::Fgemm { budget * FGEMM_FACTOR } else { budget }
}

/// Returns the amount of work per unit, given the work per second of the fastest and the slowest
/// worker.
fn work(fastest: f64, slowest: f64) -> f64 {
    (FASTEST.as_secs_f64() * fastest)
        .min(SLOWEST.as_secs_f64() * slowest)
        .max(FASTEST_MIN.as_secs_f64() * fastest)
}

/// Returns the benchmark work unit that takes about `budget` to compute. `time` runs a unit and
/// returns its CPU time.
fn size_for_budget(
    kernel: Kernel,
    budget: Duration,
    mut time: impl FnMut(UnitSize) -> Duration,
) -> UnitSize {
    let mut unit = UnitSize { kernel, repeats: 1 };
    let mut took = time(unit);
    while took < TIMED && unit.repeats < REPEATS_MAX {
        unit = unit.doubled();
        took = time(unit);
    }
    let repeats = (f64::from(unit.repeats) * budget.div_duration_f64(took)).round() as u32;
    UnitSize { kernel, repeats: repeats.clamp(1, REPEATS_MAX) }
}

/// The CPU time of this thread.
fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_takes_the_same_time_on_slow_and_fast_cores() {
        let repeats = |each_us: u64| {
            size_for_budget(Kernel::Fgemm, FASTEST, |unit| {
                Duration::from_micros(each_us * u64::from(unit.repeats))
            })
            .repeats
        };
        assert_eq!([500, 4_000, 20_000, 300_000, 0].map(repeats), [160, 20, 4, 1, REPEATS_MAX]);
    }

    #[test]
    fn the_budget_follows_the_limits_and_the_cores() {
        let ms = |limits: &[f64], cores| (budget(limits, cores).as_secs_f64() * 1e3).round();
        assert_eq!(ms(&[1.0, 0.5, 0.25], 2), 80.0);
        assert_eq!(ms(&[0.5, 0.3, 0.2], 8), 40.0);
        assert_eq!(ms(&[1.0; 32], 2), 5.0, "32 workers share two cores");
        assert_eq!(ms(&[1.0, 1.0, 0.05], 8), 30.0, "the slowest takes 600 ms");
        assert_eq!(ms(&[1.0, 1.0, 0.01], 8), 25.0, "the fastest must still be measurable");
    }

    #[test]
    fn ledger_latency_hides_little_of_a_workers_speed() {
        let (limits, latency_s) = ([1.0, 0.5, 0.25], 0.1);
        let cpu_s = kernel_budget(Kernel::Fgemm, budget(&limits, 2)).as_secs_f64();
        for limit in limits {
            let measured = cpu_s / (cpu_s / limit + latency_s);
            assert!(measured > 0.75 * limit, "{limit} cores are measured as {measured}");
        }
    }

    #[test]
    fn only_small_units_may_be_too_quick() {
        let unit = |repeats| UnitSize { kernel: Kernel::Fgemm, repeats };
        assert!(unit(5).may_be_too_quick() && !unit(24).may_be_too_quick());
    }

    #[test]
    fn the_smallest_and_the_largest_units_are_valid() {
        for kernel in Kernel::BUILT_IN {
            for repeats in [1, REPEATS_MAX] {
                let unit = UnitSize { kernel, repeats }.doubled();
                assert!(Workload::new(kernel, unit.params()).is_ok(), "{unit:?}");
            }
        }
    }
}
