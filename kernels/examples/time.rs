//! Benchmarks the reference or a SIMD implementation on one core: `cargo run --release -p
//! matrixai-kernels --example time -- avx2 fgemm 512 512 512 1 0`. With only an implementation
//! name, or no argument (`reference`), it runs a table of sizes. With a WebAssembly drilling
//! program (`deploy/examples/life.wat`), it runs 64 rows. Times are the process's CPU time where
//! Linux reports it, and wall time otherwise. CPU time has a resolution of 10 ms, so each workload
//! is repeated for a second.
#![allow(clippy::unwrap_used)]

use std::io::Write as _;
use std::time::Instant;

use matrixai_kernels::{Compute, Program, Reference, SimdKernels, Stopped, Throttle};
use matrixai_protocol::{
    drilling::{Kernel, Workload},
    sha256,
};

/// A CPU throttle that records the longest time between two calls (ticks) from the kernel.
struct Gaps {
    last: Instant,
    ticks: u32,
    longest_us: u128,
}

impl Throttle for Gaps {
    fn tick(&mut self) -> Result<(), Stopped> {
        self.longest_us = self.longest_us.max(self.last.elapsed().as_micros());
        self.last = Instant::now();
        self.ticks += 1;
        Ok(())
    }
}

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let path = arguments.first().map_or("reference", String::as_str);
    if path.ends_with(".wat") || path.ends_with(".wasm") {
        let bytes = wat::parse_file(path).unwrap();
        let program = Program::new(&bytes, 1).unwrap();
        let (steps, pages) = program.measure(1).unwrap();
        return time_unit(
            &program,
            &Workload::of_program(&sha256(&[&bytes]), 64, steps, pages).unwrap(),
        );
    }
    let fast = SimdKernels::available(1).into_iter().find(|fast| fast.name() == path);
    let compute: &dyn Compute = match &fast {
        Some(fast) => fast,
        None => &Reference,
    };
    let time = |kernel, params: &[u32]| time(compute, kernel, params);
    if let [_, kernel, params @ ..] = arguments.as_slice() {
        let params: Vec<u32> = params.iter().map(|p| p.parse().unwrap()).collect();
        return time(Kernel::parse(kernel).unwrap(), &params);
    }
    for n in [256, 512, 1024] {
        time(Kernel::Igemm, &[n, n, n, 1]);
        time(Kernel::Fgemm, &[n, n, n, 1, 0]);
    }
    time(Kernel::Fgemm, &[256, 256, 256, 1, 1]);
    for p in [16, 18, 20, 22, 23] {
        time(Kernel::Memwalk, &[p, p.min(20) - 10, 1]);
    }
    for batch in [16, 64, 256] {
        time(Kernel::Qmlp, &[batch, 1024, 4, 10]);
    }
}

fn time(compute: &dyn Compute, kernel: Kernel, params: &[u32]) {
    let mut all = [0; 8];
    all[..params.len()].copy_from_slice(params);
    time_unit(compute, &Workload::new(kernel, all).unwrap());
}

fn time_unit(compute: &dyn Compute, workload: &Workload) {
    let start = Instant::now();
    let cpu = || cpu_ms().unwrap_or(start.elapsed().as_millis() as f64);
    let (mut runs, begin) = (0, cpu());
    let mut gaps = Gaps { last: start, ticks: 0, longest_us: 0 };
    while cpu() < begin + 1000.0 {
        gaps = Gaps { last: Instant::now(), ticks: 0, longest_us: gaps.longest_us };
        compute.run(workload, &[7; 32], &mut gaps).unwrap();
        runs += 1;
    }
    let ms = (cpu() - begin) / f64::from(runs);
    let (speed, gap) = (workload.ops() as f64 / ms / 1e6, ms / f64::from(gaps.ticks.max(1)));
    let mut out = std::io::stdout();
    writeln!(
        out,
        "{:8} {:?}: {ms:.1} ms, {speed:.3} Gop/s, a tick every {gap:.2} ms, longest by the wall \
         {:.1} ms",
        workload.kernel(),
        workload.params(),
        gaps.longest_us as f64 / 1e3
    )
    .unwrap();
}

/// Returns the user and system CPU time of this process in milliseconds.
fn cpu_ms() -> Option<f64> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    let mut fields = stat.rsplit(')').next()?.split_whitespace().skip(11);
    let mut next = || fields.next()?.parse::<f64>().ok();
    Some((next()? + next()?) * 10.0)
}
