//! Measures the durable write speed of the data directory's disk with one synced write at
//! enrolment.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::Path,
    time::Instant,
};

/// The size of the test write: large enough to measure, but quick on the slowest disk and
/// negligible for wear.
const BYTES: usize = 16 << 20;
const BLOCK_BYTES: usize = 1 << 20;
const FILE: &str = "speed.tmp";

/// Returns the write speed in bytes per second, or 0 if the test write failed.
pub(super) fn write_bytes_per_s(data: &Path) -> u64 {
    let path = data.join(FILE);
    let measured = write(&path);
    fs::remove_file(&path).ok();
    measured.unwrap_or_else(|error| {
        tracing::warn!(%error, "the disk's speed could not be measured");
        0
    })
}

fn write(path: &Path) -> io::Result<u64> {
    // Use pseudo-random data so that the file system cannot compress it.
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let block: Vec<u8> = std::iter::repeat_with(|| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    })
    .take(BLOCK_BYTES / 8)
    .flatten()
    .collect();
    let mut file = File::create(path)?;
    let started = Instant::now();
    for _ in 0..BYTES / BLOCK_BYTES {
        file.write_all(&block)?;
    }
    file.sync_data()?;
    Ok((BYTES as f64 / started.elapsed().as_secs_f64()) as u64)
}
