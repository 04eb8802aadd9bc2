//! The names, mount points and identifiers of volumes.

use crate::{array::Vault, checkpoint::Origin};

/// The maximum number of an account's volumes.
pub const VOLUMES_MAX: usize = 1_024;
/// The maximum number of volumes that one job mounts.
pub const MOUNTS_MAX: usize = 8;
const NAME_BYTES_MAX: usize = 64;
/// The top-level directories that a container's runtime provides.
const RUNTIME_DIRECTORIES: [&str; 4] = ["proc", "sys", "dev", ".matrixai"];

/// Whether a volume may have this name, which then needs no quoting in commands and paths.
#[must_use]
pub fn is_volume_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

/// Whether a volume may be mounted at this path, which must be absolute and normalised.
#[must_use]
pub fn is_mount_point(path: &str) -> bool {
    path.strip_prefix('/').is_some_and(|relative| {
        crate::checkpoint::is_inside(relative.as_bytes())
            && !relative.contains([':', ','])
            && relative.split('/').next().is_some_and(|top| !RUNTIME_DIRECTORIES.contains(&top))
    })
}

/// Returns the vault that holds a volume's artifacts.
#[must_use]
pub fn vault(volume: &[u8; 20]) -> Vault {
    volume.first_chunk().copied().unwrap_or_default()
}

/// Returns the origin in the headers of a volume's artifacts.
#[must_use]
pub const fn origin(volume: [u8; 20]) -> Origin {
    (volume, 0)
}
