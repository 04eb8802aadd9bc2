//! Windows and macOS list no GPUs in files, so the worker knows only those of the driver library.

use super::DetectedGpu;

pub(crate) const DRIVER_GPUS_DIR: Option<&str> = None;

pub(crate) const fn find() -> Vec<DetectedGpu> {
    Vec::new()
}
