//! Runs the Whetstone benchmark on each core as a local calibration. It shows what a core is worth
//! in ut, the unit of computing power, but proves nothing to others and earns nothing.

use matrixai_kernels::whetstone;
use serde_json::{Value, json};
use std::thread;

/// The minimum CPU time of a run, in seconds, and, below, the number of runs of which the best
/// counts.
const RUN_S_MIN: f64 = 2.0;
const RUNS: usize = 3;
/// The number of loops per pass, which takes about 30 ms on a fast core and a second on the
/// slowest.
const LOOPS: u32 = 1_000;

/// Measures `count` cores concurrently, one thread each, in millions of Whetstone instructions per
/// second (MWIPS).
pub(super) fn cores(count: usize) -> Vec<f64> {
    thread::scope(|scope| {
        let threads: Vec<_> = (0..count).map(|_| scope.spawn(core)).collect();
        threads.into_iter().filter_map(|thread| thread.join().ok()).collect()
    })
}

fn core() -> f64 {
    (0..RUNS).map(|_| run(cpu_s)).fold(0.0, f64::max)
}

/// Performs one run, timed by the given CPU clock, and returns its MWIPS.
fn run(clock_s: impl Fn() -> f64) -> f64 {
    let (started, mut passes) = (clock_s(), 0);
    loop {
        std::hint::black_box(whetstone::pass(LOOPS));
        passes += 1;
        let elapsed = clock_s() - started;
        if elapsed >= RUN_S_MIN {
            return whetstone::mwips(LOOPS, passes, elapsed);
        }
    }
}

/// Returns the CPU time of the calling thread, in seconds.
fn cpu_s() -> f64 {
    matrixai_platform::cpu::thread_time().as_secs_f64()
}

pub(super) fn value(cores: &[f64]) -> Value {
    json!({ "name": "whetstone", "provenance": "local calibration", "mwips": cores, "total_mwips": cores.iter().sum::<f64>() })
}

pub(super) fn text(cores: &[f64]) -> String {
    let each: Vec<String> = cores.iter().map(|mwips| format!("{mwips:.0}")).collect();
    let total: f64 = cores.iter().sum();
    format!(
        "Whetstone, MWIPS of each core: {} (a local calibration: it proves and earns \
         nothing).\nIn a full day these cores would compute {:.0} ut.",
        each.join(", "),
        // A Whetstone speed of 1,000 MWIPS for a day earns 200 ut (units of computing power).
        total / 5.0
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[test]
    fn a_run_is_as_long_as_its_clock_says() {
        // The clock advances one second per reading, which gives two passes in two seconds.
        let now = Cell::new(0.0);
        let clock = || now.replace(now.get() + 1.0);
        assert_eq!(run(clock), 100.0);
        assert!(
            text(&[1_000.0, 3_000.0]).contains("1000, 3000") && text(&[1_000.0]).contains("200 ut")
        );
        assert_eq!(value(&[1.0, 2.0])["total_mwips"], 3.0);
    }
}
