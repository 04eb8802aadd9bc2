//! Converts operation counts to ut, the unit of computing power (§4.1). One ut is 4.32e11 Whetstone
//! operations of a reference core, and the factor kappa converts a kernel's operations to Whetstone
//! operations. These values are protocol constants, so changing one changes the network's rules.

/// The credit factor kappa for dense arithmetic (igemm, fgemm, qmlp and training), which is 1/16,
/// in Q32 fixed point.
pub const KAPPA_DENSE_Q32: u64 = 1 << 28;
/// The credit factor kappa for one random read of the `memwalk` memory benchmark, which is 64, in
/// Q32 fixed point.
pub const KAPPA_READ_Q32: u64 = 64 << 32;
/// The credit factor kappa for one step of a drilling program, which is 2, in Q32 fixed point. A
/// compiled program earns as much as the built-in kernels, and an interpreted one a quarter of
/// that.
pub const KAPPA_STEP_Q32: u64 = 2 << 32;
/// The number of reference (Whetstone) operations in one ut, the unit of computing power.
pub const OPS_PER_UT: u128 = 432_000_000_000;

/// Returns the credit in micro-ut, floor(ops * kappa * 10^6 / (4.32e11 * 2^32)). The result is
/// exact for every `ops`.
#[must_use]
pub const fn credit_micro_ut(ops: u64, kappa_q32: u64) -> u128 {
    // 10^6 / 4.32e11 = 1 / 432,000 exactly, which keeps the product within u128 (64 + 38 bits).
    (ops as u128 * kappa_q32 as u128) / ((OPS_PER_UT / 1_000_000) << 32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn examples_of_the_specification() {
        // An int8 matrix product (`igemm`) of size 4096^3 has 1.3744e11 operations, which earn
        // 0.01988 ut of computing power.
        assert_eq!(credit_micro_ut(2 * 4096u64.pow(3), KAPPA_DENSE_Q32), 19_884);
        // Training GPT-2 on 2.5e9 tokens takes 1.86e18 flop, which earn 2.69e5 ut of computing
        // power.
        assert_eq!(
            credit_micro_ut(1_860_000_000_000_000_000, KAPPA_DENSE_Q32) / 1_000_000,
            269_097
        );
        // One gigaflop/s for a day, at a credit factor (kappa) of 1, earns 200 ut of computing
        // power.
        assert_eq!(credit_micro_ut(86_400_000_000_000, 1 << 32), 200_000_000);
        assert_eq!(credit_micro_ut(u64::MAX, KAPPA_READ_Q32), u128::from(u64::MAX) * 64 / 432_000);
        assert_eq!(credit_micro_ut(0, KAPPA_READ_Q32), 0);
    }
}
