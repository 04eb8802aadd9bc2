//! A machine's performance class, derived from its measured speeds regardless of the hardware that
//! it claims.
//!
//! CPUs are measured with `fgemm`, the speed by which training jobs are split. GPUs are measured
//! with the integer kernel `igemm`, and a twentieth of that speed counts: one core does about 0.1
//! to 0.9 · 10¹² integer operations per second, and a GPU with integer tensor cores (2018 or later)
//! 10 to 2,000 · 10¹².
//!
//! | class | operations per second | typical hardware |
//! |---|---|---|
//! | `laptop` | under 10¹² | CPUs |
//! | `workstation` | under 10¹³ | one GPU |
//! | `accelerator` | more | a data centre GPU, or several GPUs |

use crate::rows::power::{PowerRow, SpeedRow};
use matrixai_protocol::drilling::Kernel;

/// The minimum speed of one usable GPU, in operations per second. A machine is credited with at
/// most one claimed GPU per multiple of this speed.
const GPU_OPS_PER_S_MIN: u64 = 1_000_000_000_000;
const ACCELERATOR_OPS_PER_S_MIN: u64 = 10 * GPU_OPS_PER_S_MIN;
/// The divisor that makes an `igemm` speed comparable with an `fgemm` speed.
const IGEMM_DIVISOR: u64 = 20;

/// Returns the speed by which a machine is classified, in operations per second, or `None` while
/// both speeds are provisional.
fn class_speed(power: &PowerRow) -> Option<u64> {
    let speed = |kernel| {
        power.speeds.get(&kernel).filter(|speed| !speed.provisional()).map(SpeedRow::median)
    };
    let integer = speed(Kernel::Igemm).and_then(|speed| speed.checked_div(IGEMM_DIVISOR));
    speed(Kernel::Fgemm).into_iter().chain(integer).max()
}

/// Returns a machine's class, or `None` while it has no reliable speed.
pub fn class(power: &PowerRow) -> Option<&'static str> {
    Some(match class_speed(power)? {
        0..GPU_OPS_PER_S_MIN => "laptop",
        GPU_OPS_PER_S_MIN..ACCELERATOR_OPS_PER_S_MIN => "workstation",
        ACCELERATOR_OPS_PER_S_MIN.. => "accelerator",
    })
}

/// Returns how many of the `claimed` GPUs the measured speeds support.
pub(super) fn supported_gpu_count(claimed: usize, power: Option<&PowerRow>) -> usize {
    let limit = power.and_then(class_speed).unwrap_or(0) / GPU_OPS_PER_S_MIN;
    claimed.min(usize::try_from(limit).unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claimed_gpus_are_capped_by_measured_speed() {
        let power = |speeds: &[(Kernel, u64)]| PowerRow {
            speeds: speeds
                .iter()
                .map(|(kernel, speed)| (*kernel, SpeedRow::of(&[*speed; 5])))
                .collect(),
            ..PowerRow::default()
        };
        let of = |speeds: &[(Kernel, u64)]| {
            (class(&power(speeds)), supported_gpu_count(8, Some(&power(speeds))))
        };
        const T: u64 = 1_000_000_000_000;
        assert_eq!(of(&[]), (None, 0));
        assert_eq!(
            of(&[(Kernel::Fgemm, T / 5), (Kernel::Igemm, T)]),
            (Some("laptop"), 0),
            "one CPU core"
        );
        // These machines run integer matrix products on their GPUs and floating-point products on
        // one core.
        assert_eq!(
            of(&[(Kernel::Fgemm, T / 5), (Kernel::Igemm, 80 * T)]),
            (Some("workstation"), 4)
        );
        assert_eq!(
            of(&[(Kernel::Fgemm, T / 5), (Kernel::Igemm, 8_000 * T)]),
            (Some("accelerator"), 8)
        );
        assert_eq!(of(&[(Kernel::Memwalk, 99 * T)]), (None, 0));
    }
}
