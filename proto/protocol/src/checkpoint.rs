//! Checkpoints are sets of files that array tasks save. This module defines their limits and
//! distinguishes their artifacts from all others.
//!
//! A checkpoint's files are concatenated in path order, and the resulting byte stream is split into
//! parts. Each part is an artifact, and a manifest artifact lists the files and parts. All of these
//! artifacts start with a header that identifies the task. A file stored for another purpose
//! therefore never has the same hash as a part, and a coordinator can delete a task's earlier
//! checkpoints without counting references.

/// The maximum number of files in a task's checkpoint.
pub const FILES_MAX: usize = 65_536;
/// The maximum size of a checkpoint in bytes, which is enough for 8 billion parameters with their
/// optimiser state.
pub const SET_BYTES_MAX: u64 = 128 << 30;
/// The maximum number of parts into which a task's checkpoint is split for storage.
pub const PARTS_MAX: usize = 65_536;
/// The maximum size of one checkpoint part, in bytes.
pub const PART_BYTES_MAX: u32 = 16 << 20;
/// The maximum length of a path inside the checkpoint directory, in bytes.
pub const PATH_BYTES_MAX: usize = 1_024;
/// The maximum size of the manifest that lists a checkpoint's files and parts, in bytes.
pub const MANIFEST_BYTES_MAX: u64 = 96 << 20;
/// The words of the line that a worker adds to a workspace's log when its saves begin to fail.
/// Clients look for them, in order to warn the owner.
pub const SAVE_FAILED: &str = "could not be saved:";
/// The words of the line that follows when a save has succeeded again.
pub const SAVE_RECOVERED: &str = "was saved again.";
/// The minimum interval between a task's retained checkpoints, in milliseconds. If two are closer
/// together, the older one is dropped.
pub const INTERVAL_MS_MIN: u64 = 60_000;

/// The magic bytes at the start of a checkpoint artifact's header.
const MAGIC: [u8; 16] = *b"MatrixAI/part/1\n";
/// The size of a checkpoint artifact's header, in bytes.
pub const HEAD_BYTES: usize = 16 + 20 + 8;

/// The former name of [`INTERVAL_MS_MIN`].
#[deprecated(note = "renamed to `INTERVAL_MS_MIN`")]
pub const APART_MS: u64 = INTERVAL_MS_MIN;

/// The owner of a checkpoint: the ID of an array job and the task's position in it.
pub type Origin = ([u8; 20], u64);

/// Returns the header with which every artifact of a task's checkpoints starts.
#[must_use]
pub fn head((job, task): Origin) -> [u8; HEAD_BYTES] {
    let mut head = [0; HEAD_BYTES];
    head[..16].copy_from_slice(&MAGIC);
    head[16..36].copy_from_slice(&job);
    head[36..].copy_from_slice(&task.to_le_bytes());
    head
}

/// Parses a checkpoint artifact into its owner and its payload. Returns `None` for any other
/// artifact.
#[must_use]
pub fn read(artifact: &[u8]) -> Option<(Origin, &[u8])> {
    let (mark, rest) = artifact.split_first_chunk::<16>()?;
    let (job, rest) = rest.split_first_chunk::<20>()?;
    let (task, rest) = rest.split_first_chunk::<8>()?;
    (*mark == MAGIC).then_some(((*job, u64::from_le_bytes(*task)), rest))
}

/// Returns whether a relative path stays inside its base directory.
#[must_use]
pub fn is_inside(path: &[u8]) -> bool {
    let name = |name: &[u8]| !matches!(name, b"" | b"." | b"..") && !name.contains(&0);
    path.len() <= PATH_BYTES_MAX && path.split(|byte| *byte == b'/').all(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_header_identifies_the_owner_of_a_part() {
        let origin = ([7; 20], 300);
        let artifact = [&head(origin)[..], b"weights"].concat();
        assert_eq!(read(&artifact), Some((origin, &b"weights"[..])));
        assert_eq!(read(b"weights"), None);
        assert_eq!(read(&[0; 100]), None);
    }

    #[test]
    fn paths_stay_inside() {
        let inside: [&[u8]; 3] = [b"a", b"step 1/model.pt", b"\xff/..."];
        assert!(inside.iter().all(|path| is_inside(path)));
        let outside: [&[u8]; 7] =
            [b"", b"/etc/passwd", b"a//b", b"../a", b"a/../../b", b"a/", b"a\0"];
        assert!(!outside.iter().any(|path| is_inside(path)));
        assert!(!is_inside(&[b'a'; PATH_BYTES_MAX + 1]));
    }
}
