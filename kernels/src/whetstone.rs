//! K5 `whetx`: the Whetstone benchmark of 1972 in Longbottom's 1996 version (§4.4), which
//! calibrates one core.
//!
//! The benchmark has no seed, so its answers can be known in advance, and it earns no credit and
//! proves nothing to others. It gives a machine its own estimate of the unit of computing power: a
//! core of 1,000 MWIPS does 200 ut in a day. The mathematical functions come from a pinned version
//! of the `libm` crate, so that every machine does the same work and gets the same answers; system
//! libraries differ in the last bits.

use std::hint::black_box;

/// The number of Whetstone instructions in one loop.
const INSTRUCTIONS_PER_LOOP: f64 = 100_000.0;

const T: f64 = 0.499_999_75;
const T1: f64 = 0.500_000_25;
const T2: f64 = 2.0;

/// The results of the eight sections: the four array elements of section 1, then one number per
/// section. Section 4 contributes its first element.
pub type Answers = [f64; 11];

/// Runs one pass of the benchmark with its loop counts multiplied by `loops`. The answers depend on
/// that number.
#[must_use]
pub fn pass(loops: u32) -> Answers {
    // `black_box` keeps the compiler from folding the constants.
    let (t, t1, t2) = (black_box(T), black_box(T1), black_box(T2));
    let mut e = [1.0, -1.0, -1.0, -1.0];
    elements(&mut e, t, t, 120 * loops);
    let [a, b, c, d] = e;
    for _ in 0..14 * loops {
        elements(black_box(&mut e), t, 1.0 / t2, 6);
    }
    let (array, jumps) = (e[0], conditions(345 * loops));
    integers(&mut e, 210 * loops);
    let [integer, ..] = e;
    [
        a,
        b,
        c,
        d,
        array,
        jumps,
        integer,
        trigonometry(t, t2, 32 * loops),
        calls(t, t1, t2, 899 * loops),
        references(616 * loops),
        standard(t1, 93 * loops),
    ]
}

/// Returns the speed in millions of Whetstone instructions per second, given `passes` passes of
/// `loops` loops in `seconds` of CPU time.
#[must_use]
pub fn mwips(loops: u32, passes: u32, seconds: f64) -> f64 {
    INSTRUCTIONS_PER_LOOP * f64::from(loops) * f64::from(passes) / seconds / 1e6
}

/// Runs sections 1 and 2 (array elements). Halving is exact, so multiplying by the inverse equals
/// dividing.
fn elements(e: &mut [f64; 4], t: f64, last: f64, times: u32) {
    for _ in 0..times {
        e[0] = (e[0] + e[1] + e[2] - e[3]) * t;
        e[1] = (e[0] + e[1] - e[2] + e[3]) * t;
        e[2] = (e[0] - e[1] + e[2] + e[3]) * t;
        e[3] = (-e[0] + e[1] + e[2] + e[3]) * last;
    }
}

/// Runs section 3: three conditional jumps that the compiler cannot predict and that always end
/// at 1.
fn conditions(times: u32) -> f64 {
    let one = black_box(1_i64);
    let (mut j, mut k) = (one, one);
    for _ in 0..times {
        let l = if black_box(j) == 1 { one } else { k };
        j = if black_box(k) > 2 { one } else { 1 };
        k = if black_box(l) < 1 { 1 } else { one };
    }
    j as f64
}

/// Runs section 4 (integer arithmetic). Its values are 0 from the second step on, but the work is
/// the same.
fn integers(e: &mut [f64; 4], times: u32) {
    let (mut j, mut k, mut l) = (e[0] as i64, 2_i64, 3_i64);
    for _ in 0..times {
        j = black_box(j) * (k - j) * (l - k);
        k = l * black_box(k) - (l - j) * k;
        l = (black_box(l) - k) * (k + j);
        e[(l & 3) as usize] = (j + k + l) as f64;
        e[(k & 3) as usize] = (j * k * l) as f64;
    }
}

/// Runs section 5 of Whetstone (trigonometric functions), which loops once less than `times`.
fn trigonometry(t: f64, t2: f64, times: u32) -> f64 {
    use libm::{atan, cos, sin};
    let (mut x, mut y) = (0.5, 0.5);
    for _ in 1..times {
        x = t * atan(t2 * sin(x) * cos(x) / (cos(x + y) + cos(x - y) - 1.0));
        y = t * atan(t2 * sin(y) * cos(y) / (cos(x + y) + cos(x - y) - 1.0));
    }
    x
}

/// Runs section 6 of Whetstone (procedure calls).
fn calls(t: f64, t1: f64, t2: f64, times: u32) -> f64 {
    #[inline(never)]
    fn call(v: &mut [f64; 3], t: f64, t1: f64, t2: f64) {
        let [_, y, z] = *v;
        let x = t * (y + z);
        let y = t1 * (x + z);
        *v = [x, y, (x + y) / t2];
    }
    let mut v = [1.0; 3];
    for _ in 0..times {
        call(&mut v, t, t1, t2);
    }
    v[0]
}

/// Runs section 7 of Whetstone (array references).
fn references(times: u32) -> f64 {
    #[inline(never)]
    fn refer(e: &mut [f64; 3]) {
        e[0] = e[1];
        e[1] = e[2];
        e[2] = e[0];
    }
    let mut e = [1.0, 2.0, 3.0];
    for _ in 0..times {
        refer(black_box(&mut e));
    }
    e[0]
}

/// Runs section 8 of Whetstone (standard functions).
fn standard(t1: f64, times: u32) -> f64 {
    (0..times).fold(0.75, |x, _| libm::sqrt(libm::exp(libm::log(x) / t1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bit patterns of the specified Whetstone results for `loops` = 10.
    const KNOWN: [u64; 11] = [
        0xbfb1_1c3b_1d9c_3db5,
        0xbfdd_d73a_cd87_386a,
        0xbfe7_747f_25e8_f199,
        0xbff2_1e4a_3653_94d7,
        0xbfb1_1372_4b81_e12a,
        0x3ff0_0000_0000_0000,
        0x0000_0000_0000_0000,
        0x3fdf_fe69_fe4c_08ec,
        0x3fef_ffff_10da_db93,
        0x4008_0000_0000_0000,
        0x3fe8_00d2_5eda_a111,
    ];

    #[test]
    fn every_section_has_its_known_answer() {
        assert_eq!(pass(10).map(f64::to_bits), KNOWN);
    }

    #[test]
    fn a_thousand_mwips_are_a_gigaflop() {
        assert_eq!(mwips(1_000, 10, 1.0), 1_000.0);
    }
}
