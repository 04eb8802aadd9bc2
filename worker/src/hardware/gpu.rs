//! Detects GPUs from the system's files, and from the driver library if the compute kernels have
//! loaded one.

#[cfg_attr(target_os = "linux", path = "gpu/linux.rs")]
#[cfg_attr(not(target_os = "linux"), path = "gpu/other.rs")]
mod listing;

pub(super) use listing::{DRIVER_GPUS_DIR, find};

/// A detected GPU. Its memory size is 0 if the driver does not report it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct DetectedGpu {
    pub(super) model: String,
    pub(super) ram_bytes: u64,
}

/// Merges in the (model, memory bytes) pairs from the driver library, which supply memory sizes and
/// any devices that a container hides from `/sys`.
pub(super) fn with_drivers<'a>(
    mut found: Vec<DetectedGpu>,
    known: impl Iterator<Item = (&'a str, u64)>,
) -> Vec<DetectedGpu> {
    for (model, ram_bytes) in known {
        match found.iter_mut().find(|device| device.model == model && device.ram_bytes == 0) {
            Some(device) => device.ram_bytes = ram_bytes,
            None => found.push(DetectedGpu { model: model.to_owned(), ram_bytes }),
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_driver_library_adds_memories_and_hidden_devices() {
        let device = |model: &str, ram_bytes| DetectedGpu { model: model.to_owned(), ram_bytes };
        let found = vec![device("NVIDIA T4", 0), device("AMD", 8), device("NVIDIA T4", 0)];
        let known = [("NVIDIA T4", 16), ("NVIDIA T4", 15), ("NVIDIA A100", 80)];
        let expected = [
            device("NVIDIA T4", 16),
            device("AMD", 8),
            device("NVIDIA T4", 15),
            device("NVIDIA A100", 80),
        ];
        assert_eq!(with_drivers(found, known.into_iter()), expected);
    }
}
