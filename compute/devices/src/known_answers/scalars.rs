//! The tests of scalar functions: those for which the compiler calls the C library, and the
//! transcendental functions of `libm`.

use super::floats::{add_floats, noise};
use matrixai_kernels::exact::{int8_dot, logistic};
use matrixai_protocol::{Hash, Sha256};
use matrixai_training::math::{detexp, detlog};
use std::hint::black_box;

/// Operands at which rounding is often wrong: ties, their neighbours, zeros and subnormal numbers.
const EDGES: [f64; 14] = [
    0.0,
    0.5,
    1.5,
    2.5,
    0.5_f32.next_down() as f64,
    0.5_f64.next_down(),
    8_388_607.5,
    8_388_609.0,
    4_503_599_627_370_495.5,
    4_503_599_627_370_497.0,
    1e-40,
    3e-310,
    1e30,
    f64::INFINITY,
];
/// The bits of a fused multiply-add whose subnormal result is wrong if it is rounded to f64 first.
const DOUBLE_ROUNDING: [u32; 3] = [0x9700_0800, 0x1cff_f001, 0x0001_0002];

/// Returns the edge cases with both signs, and ordinary values that are not exact in f32.
pub(super) fn operands() -> Vec<f64> {
    let ordinary = noise(100, 90.0).into_iter().map(|value| f64::from(value) / 7.0);
    // The compiler must not compute any result itself.
    black_box(EDGES.into_iter().flat_map(|edge| [edge, -edge]).chain(ordinary).collect())
}

pub(super) fn hashes() -> Vec<(String, Hash)> {
    macro_rules! exact {
        ($x:expr, $y:expr, $z:expr) => {{
            let (x, y, z) = ($x, $y, $z);
            let fused = [x.mul_add(y, z), x.mul_add(y, -(x * y))];
            let integers = [x.round(), x.round_ties_even(), x.floor(), x.ceil(), x.trunc()];
            fused.into_iter().chain(integers).chain([x % y, x / y, x.sqrt()]).map(f64::from)
        }};
    }
    let operands = operands();
    let triples = || operands.array_windows().copied();
    let [x, y, z] = black_box(DOUBLE_ROUNDING).map(f32::from_bits);
    let single = triples().flat_map(|[x, y, z]| exact!(x as f32, y as f32, z as f32));
    let double = triples().flat_map(|[x, y, z]| exact!(x, y, z));
    let tests = [
        ("exact functions in f32", hash(single.chain([x.mul_add(y, z).into()]))),
        ("exact functions in f64", hash(double)),
        ("transcendental functions", hash(triples().flat_map(|[x, y, _]| transcendental(x, y)))),
        ("the reference product in int8", reference_product()),
    ];
    tests.map(|(test, hash)| (test.to_owned(), hash)).into()
}

fn transcendental(x: f64, y: f64) -> impl Iterator<Item = f64> {
    let (size, narrow) = (x.abs(), (x as f32).clamp(-80.0, 80.0));
    let double = [libm::exp(x), libm::log(size), libm::log1p(size), libm::pow(size, y)];
    let bounded = [libm::sin(x), libm::cos(x), libm::erfc(x), libm::sqrt(size)];
    let single =
        [libm::expf, libm::expm1f, libm::logf, libm::log1pf, libm::tanhf].map(|of| of(narrow));
    let own = [detexp(narrow), detlog(1.0 + narrow.abs()), logistic(narrow)];
    double.into_iter().chain(bounded).chain(single.into_iter().chain(own).map(f64::from))
}

fn reference_product() -> Hash {
    let mut hasher = Sha256::new();
    for row in noise(8 * 150, 3.0).chunks(150) {
        add_floats(&mut hasher, &[int8_dot(row[0], &row[..75], &row[75..])]);
    }
    hasher.finish()
}

/// Hashes values. CPUs agree on which results are NaN, but not on their sign and payload.
fn hash(values: impl Iterator<Item = f64>) -> Hash {
    let mut hasher = Sha256::new();
    for value in values {
        hasher.update(&if value.is_nan() { [0xff; 8] } else { value.to_le_bytes() });
    }
    hasher.finish()
}
