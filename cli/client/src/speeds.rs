//! The measured speeds of machines.

use matrixai_proto::v1;

/// The kernel whose measured speed determines a machine's share of a training job.
const SPLIT_KERNEL: &str = "fgemm";

/// Returns the measured speed that determines a machine's share of a training job.
pub fn split_speed(machine: &v1::Machine) -> Option<&v1::Speed> {
    machine.speeds.iter().find(|speed| speed.kernel == SPLIT_KERNEL)
}
