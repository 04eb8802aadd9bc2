//! Our own definitions of the C functions that the compiler calls for exact operations.
//!
//! Baseline x86-64 has no instructions for `mul_add`, `round`, `floor` and the like, so code that
//! is compiled without further target features calls the C library. IEEE 754 defines every bit of
//! these results, but C libraries get them wrong. MinGW's `fmaf` and `fma` round more than once, and
//! the software `fmaf` of `libm` 0.2.16 rounds some subnormal results twice.
//!
//! The linker prefers these definitions to a library's, so they apply to the whole program,
//! including the WebAssembly interpreter. AArch64 has instructions for all but the remainder.
#![allow(unsafe_code)]

#[cfg(windows)]
mod windows;

/// Returns `x * y + z`, rounded once.
// SAFETY: the function has the signature and the meaning of the C function that it replaces.
#[unsafe(no_mangle)]
extern "C" fn fmaf(x: f32, y: f32, z: f32) -> f32 {
    if is_x86_feature_detected!("fma") {
        // SAFETY: the CPU has the instruction.
        unsafe { in_hardware(x, y, z) }
    } else {
        in_software(x, y, z)
    }
}

/// Names the instruction itself. In an unoptimised build, `mul_add` would call [`fmaf`] again.
#[target_feature(enable = "fma")]
fn in_hardware(x: f32, y: f32, z: f32) -> f32 {
    use std::arch::x86_64::{_mm_cvtss_f32, _mm_fmadd_ss, _mm_set_ss};
    _mm_cvtss_f32(_mm_fmadd_ss(_mm_set_ss(x), _mm_set_ss(y), _mm_set_ss(z)))
}

/// Computes the sum in f64 and rounds it to odd. The final rounding to f32 then gives the same
/// result as a single rounding would, for subnormal numbers too.
#[inline(never)]
fn in_software(x: f32, y: f32, z: f32) -> f32 {
    // The product is exact, because it has at most 48 significant bits.
    let (product, term) = (f64::from(x) * f64::from(y), f64::from(z));
    let sum = product + term;
    // The two-sum algorithm gives the exact rounding error of the addition.
    let rounded_term = sum - product;
    let error = (product - (sum - rounded_term)) + (term - rounded_term);
    if !sum.is_finite() || error == 0.0 || sum.to_bits() & 1 == 1 {
        return sum as f32;
    }
    (if error > 0.0 { sum.next_up() } else { sum.next_down() }) as f32
}

#[cfg(test)]
mod tests {
    use matrixai_protocol::philox::Draw;

    use super::*;

    #[test]
    fn a_subnormal_result_is_rounded_once() {
        let [x, y, z] = [0x9700_0800, 0x1cff_f001, 0x0001_0002].map(f32::from_bits);
        assert_eq!(in_software(x, y, z).to_bits(), 0x0001_0001);
    }

    #[test]
    fn software_agrees_with_the_instruction() {
        let mut draw = Draw::new(&[5; 32], 0);
        // Short significands give ties and exact cancellations, and the last mask tiny results.
        for mask in [u32::MAX, 0xffff_f001, 0xbff0_0001, 0x9f80_1801] {
            for _ in 0..250_000 {
                let [x, y, z] = [(); 3].map(|()| f32::from_bits(draw.next_u32() & mask));
                let (found, expected) = (in_software(x, y, z), fmaf(x, y, z));
                let is_same = found.to_bits() == expected.to_bits();
                assert!(is_same || found.is_nan() && expected.is_nan(), "{x:e} * {y:e} + {z:e}");
            }
        }
    }
}
