//! Measurements of a run: latency percentiles, CPU time and memory of processes, and metrics from
//! `/metrics`.

use crate::{Result, with_context};
use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    time::Duration,
};

/// The timeout for reading a metrics page.
const SCRAPE_WAIT: Duration = Duration::from_secs(5);

/// A collection of latency samples, in microseconds.
#[derive(Debug, Clone, Default)]
pub struct Latencies(Vec<u32>);

impl Latencies {
    /// Adds a latency sample.
    pub fn push(&mut self, latency: Duration) {
        self.0.push(u32::try_from(latency.as_micros()).unwrap_or(u32::MAX));
    }

    /// Adds all latency samples of another collection.
    pub fn merge(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    /// Returns the number of latency samples.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether there are no latency samples.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the nearest-rank percentile in milliseconds for a fraction between 0 and 1, or 0 if
    /// there are no samples.
    pub fn percentile_ms(&mut self, part: f64) -> f64 {
        if self.0.is_empty() {
            return 0.0;
        }
        self.0.sort_unstable();
        let rank = (part * self.0.len() as f64).ceil() as usize;
        let at = rank.clamp(1, self.0.len()) - 1;
        f64::from(self.0[at]) / 1_000.0
    }
}

/// Returns the median, which is the mean of the two middle values for an even count and 0 for an
/// empty slice.
#[must_use]
pub fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let middle = sorted.len() / 2;
    match sorted.len() {
        0 => 0.0,
        len if len % 2 == 1 => sorted[middle],
        _ => f64::midpoint(sorted[middle - 1], sorted[middle]),
    }
}

/// Rounds a value to three decimal places for display.
#[must_use]
pub fn rounded(value: f64) -> f64 {
    (value * 1_000.0).round() / 1_000.0
}

/// Returns the CPU time that all threads of a process have used, in seconds with a resolution of 10
/// ms.
///
/// # Errors
/// Fails if there is no such process.
pub fn cpu_s(pid: u32) -> Result<f64> {
    let path = format!("/proc/{pid}/stat");
    let text = fs::read_to_string(&path).map_err(with_context(&path))?;
    // The second field is the process name in parentheses and may contain spaces. User and system
    // time are fields 14 and 15.
    let after_name = text.rsplit(')').next().unwrap_or_default();
    let fields: Vec<&str> = after_name.split_whitespace().collect();
    let ticks = |at: usize| fields.get(at).and_then(|field| field.parse::<u64>().ok());
    match (ticks(11), ticks(12)) {
        (Some(user), Some(system)) => Ok((user + system) as f64 / 100.0),
        _ => Err(format!("{path}: cannot parse the CPU time")),
    }
}

/// Returns the resident anonymous memory of a process, in bytes.
///
/// # Errors
/// Fails if there is no such process.
pub fn rss_bytes(pid: u32) -> Result<u64> {
    let path = format!("/proc/{pid}/status");
    let text = fs::read_to_string(&path).map_err(with_context(&path))?;
    let anonymous = text.lines().find_map(|line| line.strip_prefix("RssAnon:"));
    let kib =
        anonymous.and_then(|rest| rest.trim().strip_suffix(" kB")?.trim().parse::<u64>().ok());
    kib.map(|kib| kib << 10).ok_or_else(|| format!("{path}: cannot parse the memory use"))
}

/// Returns the bytes that the files below a directory occupy. A file that disappears counts as empty.
#[must_use]
pub fn disk_bytes(directory: &std::path::Path) -> u64 {
    use std::os::unix::fs::MetadataExt as _;
    let bytes = |entry: fs::DirEntry| match entry.metadata() {
        Ok(data) if data.is_dir() => disk_bytes(&entry.path()),
        data => data.map_or(0, |data| data.blocks() * 512),
    };
    fs::read_dir(directory).into_iter().flatten().flatten().map(bytes).sum()
}

/// Returns the sum of all series of a metric at a coordinator's web address (`host:port`).
///
/// # Errors
/// Fails if the page cannot be read or lacks the metric.
pub fn scrape(web: &str, metric: &str) -> Result<f64> {
    let what = format!("read http://{web}/metrics");
    let mut stream = TcpStream::connect(web).map_err(with_context(&what))?;
    stream.set_read_timeout(Some(SCRAPE_WAIT)).map_err(with_context(&what))?;
    write!(stream, "GET /metrics HTTP/1.0\r\nHost: {web}\r\n\r\n").map_err(with_context(&what))?;
    let mut page = String::new();
    stream.read_to_string(&mut page).map_err(with_context(&what))?;
    let series = page.lines().filter_map(|line| line.strip_prefix(metric));
    let values: Vec<f64> = series
        .filter(|rest| rest.starts_with([' ', '{']))
        .filter_map(|rest| rest.rsplit(' ').next()?.parse().ok())
        .collect();
    if values.is_empty() {
        Err(format!("{what}: there is no {metric}"))
    } else {
        Ok(values.iter().sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_of_the_sorted_values() {
        let mut latencies = Latencies::default();
        for ms in (1..=100).rev() {
            latencies.push(Duration::from_millis(ms));
        }
        assert_eq!(latencies.percentile_ms(0.5), 50.0);
        assert_eq!(latencies.percentile_ms(0.99), 99.0);
        assert_eq!(latencies.percentile_ms(1.0), 100.0);
        assert_eq!(Latencies::default().percentile_ms(0.5), 0.0);
    }

    #[test]
    fn the_median_of_an_even_number_lies_between() {
        assert_eq!(median(&[3.0, 1.0, 2.0]), 2.0);
        assert_eq!(median(&[4.0, 1.0, 2.0, 3.0]), 2.5);
        assert_eq!(median(&[]), 0.0);
    }

    #[test]
    fn this_process_has_used_some_time() {
        assert!(cpu_s(std::process::id()).is_ok());
        assert!(cpu_s(u32::MAX).is_err());
    }
}
