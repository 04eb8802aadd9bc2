//! Progress bars on standard error. If that is not a terminal, one line is logged per step instead.

use crate::output;
use indicatif::{ProgressBar, ProgressStyle};
use matrixai_client::{format, training::split_speed};
use matrixai_proto::v1;
use matrixai_protocol::drilling::Kernel;
use std::{
    io::IsTerminal as _,
    sync::Mutex,
    time::{Duration, Instant},
};

/// The minimum interval between two logged progress lines.
const LOG_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum number of machine speeds that fit on one progress line.
const SPEEDS_SHOWN: usize = 3;

/// The progress display of `up`.
#[derive(Debug)]
pub(super) struct Progress {
    bar: ProgressBar,
    plain: bool,
    /// The time and text of the last logged progress line.
    last_logged: Mutex<(Instant, String)>,
}

impl Progress {
    pub(super) fn start() -> Self {
        let plain = !std::io::stderr().is_terminal();
        let bar = if plain { ProgressBar::hidden() } else { ProgressBar::new_spinner() };
        bar.enable_steady_tick(Duration::from_millis(120));
        Self { bar, plain, last_logged: Mutex::new((Instant::now(), String::new())) }
    }

    pub(super) fn step(&self, text: &str) {
        self.bar.set_message(text.to_owned());
        if self.plain {
            output::note(text);
        }
    }

    /// Shows a frequently changing status. Without a terminal it is logged at most every
    /// `LOG_INTERVAL`, and never twice in a row.
    fn update(&self, text: String) {
        if self.plain && self.due(&text) {
            output::note(&text);
        }
        self.bar.set_message(text);
    }

    fn due(&self, text: &str) -> bool {
        let Ok(mut last) = self.last_logged.lock() else { return false };
        let due = last.0.elapsed() >= LOG_INTERVAL && last.1 != text;
        if due {
            *last = (Instant::now(), text.to_owned());
        }
        due
    }

    /// Shows the progress of benchmarking. `samples` is the number taken and the total needed.
    pub(super) fn measuring(&self, kernel: Kernel, samples: (u32, u32), machines: &[v1::Machine]) {
        self.update(measured(kernel, samples, machines));
    }

    pub(super) fn job(&self, id: &[u8]) {
        self.step(&format!("job {} is submitted", hex::encode(id)));
        if let Ok(style) = ProgressStyle::with_template("{spinner} {bar:32} {msg}") {
            self.bar.set_style(style);
        }
    }

    pub(super) fn show(&self, job: &v1::Job) {
        let spec = job.spec.clone().unwrap_or_default();
        self.bar.set_length(u64::from(spec.rounds) * u64::from(spec.virtual_workers));
        self.bar.set_position(
            u64::from(job.rounds_done) * u64::from(spec.virtual_workers)
                + u64::from(job.tasks_done),
        );
        self.update(crate::commands::progress::progress(job));
    }

    pub(super) fn end(&self) {
        self.bar.finish_and_clear();
    }
}

fn measured(kernel: Kernel, (taken, all): (u32, u32), machines: &[v1::Machine]) -> String {
    let mut speeds: Vec<u64> =
        machines.iter().filter_map(split_speed).map(|of| of.ops_per_s).collect();
    speeds.sort_unstable_by(|left, right| right.cmp(left));
    let shown = match speeds[..] {
        [] => String::new(),
        [fastest, .., slowest] if speeds.len() > SPEEDS_SHOWN => {
            format!("; {} to {}", format::speed(fastest), format::speed(slowest))
        }
        _ => format!("; {}", speeds.into_iter().map(format::speed).collect::<Vec<_>>().join(", ")),
    };
    format!("measuring {kernel}: {taken} of {all} samples{shown}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measuring_shows_a_count_and_the_speeds_that_are_known() {
        let machine = |giga: u64| {
            let speed = v1::Speed {
                kernel: "fgemm".to_owned(),
                ops_per_s: giga * 1_000_000_000,
                ..Default::default()
            };
            v1::Machine {
                speeds: if giga > 0 { vec![speed] } else { Vec::new() },
                ..Default::default()
            }
        };
        let line = |speeds: &[u64]| {
            measured(
                Kernel::Fgemm,
                (2, 24),
                &speeds.iter().copied().map(machine).collect::<Vec<_>>(),
            )
        };
        assert_eq!(line(&[0, 0, 0]), "measuring fgemm: 2 of 24 samples");
        assert_eq!(line(&[4, 0, 8]), "measuring fgemm: 2 of 24 samples; 8.00 Gop/s, 4.00 Gop/s");
        assert_eq!(
            line(&[4, 1, 8, 2]),
            "measuring fgemm: 2 of 24 samples; 8.00 Gop/s to 1.00 Gop/s"
        );
    }
}
