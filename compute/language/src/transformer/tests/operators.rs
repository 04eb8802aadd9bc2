//! Tests individual kernels against the reference, on shapes and values that small models do not
//! reach.

use super::support::{digest, noise};
use crate::transformer::reference::{functions, layers::Activation, sums};
use matrixai_kernels::{
    Unthrottled,
    exact::{InstructionSet, Matrix, MatrixMut, Product, ThreadPool},
};

#[test]
fn products_match_the_reference_for_all_operand_layouts() {
    let shapes = (1..=17).map(|rows| (rows, 9, 112 + rows)).chain([
        (1, 1, 1),
        (101, 259, 35),
        (8, 515, 277),
        (1031, 3, 5),
    ]);
    for (rows, depth, columns) in shapes {
        let (a, b, start) =
            (noise(1, rows * depth), noise(2, depth * columns), noise(3, rows * columns));
        for layout in 0..4 {
            let both = |data, transposed, rows, columns| match transposed {
                0 => (sums::Matrix::new(data, columns), Matrix::new(data, columns)),
                _ => (
                    sums::Matrix::new(data, rows).transposed(),
                    Matrix::new(data, rows).transposed(),
                ),
            };
            let (a, b, mut expected) = (
                both(&a, layout & 1, rows, depth),
                both(&b, layout & 2, depth, columns),
                start.clone(),
            );
            sums::add_product(a.0, b.0, &mut expected);
            for instructions in InstructionSet::available() {
                let (mut thread_pool, mut throttle) =
                    (ThreadPool::new(instructions, 1 + layout), Unthrottled);
                let mut fast = start.clone();
                let (product, out) =
                    (Product::of(a.1, b.1).accumulating(), MatrixMut::new(&mut fast, columns));
                thread_pool.scope(&mut throttle).multiply(product, out).unwrap();
                assert_eq!(
                    digest(&fast),
                    digest(&expected),
                    "{rows} × {depth} × {columns}, {layout}, {instructions:?}"
                );
            }
        }
    }
}

#[test]
fn functions_match_the_reference_over_their_whole_range() {
    let mut x: Vec<f32> = (-2600..=2600).map(|i| i as f32 / 64.0).collect();
    x.extend((0..1e18_f32.to_bits()).step_by(100_003).map(f32::from_bits).flat_map(|x| [x, -x]));
    let (count, g) = (x.len(), noise(1, x.len()));
    for simd in InstructionSet::available() {
        let (mut y, mut slopes, mut pair) = (vec![0.0; count], x.clone(), [&x[..], &g].concat());
        simd.gelu(&x, &mut y);
        assert_eq!(digest(&y), digest(&Activation::Gelu.forward(&x, count)));
        simd.gelu_backward(&mut slopes, &g);
        assert_eq!(digest(&slopes), digest(&Activation::Gelu.backward(&x, &g, count)));
        simd.geglu(&pair, &mut y);
        assert_eq!(digest(&y), digest(&Activation::GeGlu.forward(&pair, count)));
        let mut both = pair.clone();
        simd.geglu_backward(&mut both, &g);
        assert_eq!(digest(&both), digest(&Activation::GeGlu.backward(&pair, &g, count)));
        simd.swiglu(&pair, &mut y);
        assert_eq!(digest(&y), digest(&Activation::SwiGlu.forward(&pair, count)));
        let expected = Activation::SwiGlu.backward(&pair, &g, count);
        simd.swiglu_backward(&mut pair, &g);
        assert_eq!(digest(&pair), digest(&expected));
        for &x in &x[2500..2600] {
            // The elements beyond the unmasked ones must not affect the result.
            let mut row = [f32::NAN; 32];
            (row[0], row[1]) = (x, 0.0);
            assert_eq!(simd.softmax(&mut row, 2, 1.0), (0.0, 1.0 + functions::exp(x)));
            assert_eq!(row[2..], [0.0; 30]);
        }
    }
}
