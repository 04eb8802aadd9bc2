//! Compares the products in int8 with their definition.

use super::{bits, floats, project, weights, widened};
use crate::{
    Unthrottled,
    exact::{
        Factor, InstructionSet, Matrix, MatrixMut, ProjectionScratch, StoredMatrix, ThreadPool,
        WeightFormat, int8_dot,
    },
};
use matrixai_protocol::philox::Draw;

fn multiply(pool: &mut ThreadPool, x: Matrix<'_>, factors: &[Factor<'_>]) -> Vec<f32> {
    let outputs = factors.iter().map(|factor| factor.shape().1).sum();
    let (mut out, scratch) =
        (vec![f32::NAN; x.rows() * outputs], &mut ProjectionScratch::default());
    let result = MatrixMut::new(&mut out, outputs);
    pool.scope(&mut Unthrottled).multiply_int8(x, factors, result, scratch).unwrap();
    out
}

fn defined(x: Matrix<'_>, w: Matrix<'_>) -> Vec<f32> {
    let column = |j| (0..w.rows()).map(|k| w.at(k, j)).collect::<Vec<_>>();
    let columns: Vec<_> = (0..w.columns()).map(column).collect();
    let row = |i| columns.iter().map(move |column| int8_dot(0.0, x.row(i), column));
    (0..x.rows()).flat_map(row).collect()
}

#[test]
fn the_definition_has_known_answers() {
    // The codes are 127, −64 (a tie that goes to even) and 1, and 127, 127 and −32.
    let (x, w) = ([254.0, -127.0, 2.0], [0.5, 0.5, -0.125]);
    let dot = 127.0 * 127.0 - 64.0 * 127.0 - 32.0;
    assert_eq!(int8_dot(3.0, &x, &w), (0.5_f32 / 127.0 * 2.0).mul_add(dot, 3.0));
    // An outlier coarsens only its own group.
    let mut long = [127.0; 64];
    long[0] = 127.0 * 1024.0;
    assert_eq!(int8_dot(0.0, &long, &[127.0; 64]), 127.0 * 127.0 * (1024.0 + 32.0));
    assert_eq!(int8_dot(0.0, &[1e-31], &[1e30]), 0.0);
    assert!(int8_dot(0.0, &[0.0], &[f32::INFINITY]).is_nan());
}

#[test]
fn every_instruction_set_multiplies_as_the_definition_does() {
    let mut rng = Draw::new(&[3; 32], 0);
    for format in WeightFormat::ALL {
        let odd = if format.is_quantised() { format.block().0 } else { 75 };
        let many = if format == WeightFormat::Bf16 { 541 } else { 41 };
        for (tokens, rows, columns, head) in
            [(1, 300, 256, 12), (many, 37, odd, 0), (5, 8, 512, 0), (37, 288, 256, 0)]
        {
            let bytes = weights(&mut rng, format, rows * columns);
            let matrix = StoredMatrix::new(format, &bytes, columns).interleaved(head);
            let values = widened(InstructionSet::fastest(), &matrix);
            let w = Matrix::new(&values, columns);
            let (g, x) = (floats(&mut rng, tokens * rows), floats(&mut rng, tokens * columns));
            let (g, x) = (Matrix::new(&g, rows), Matrix::new(&x, columns));
            let forward = match format.is_quantised() {
                true => project(&mut ThreadPool::new(InstructionSet::fastest(), 1), x, &[matrix]),
                false => defined(x, w.transposed()),
            };
            let expected = [bits(&forward), bits(&defined(g, w))];
            for (instructions, threads) in InstructionSet::available().zip([3, 2, 1, 2, 1]) {
                let pool = &mut ThreadPool::new(instructions, threads);
                let found = [(x, Factor::StoredTransposed(matrix)), (g, Factor::Stored(matrix))]
                    .map(|(x, factor)| bits(&multiply(pool, x, &[factor])));
                assert!(found == expected, "{matrix:?}, {tokens} tokens, {instructions:?}");
                if !format.is_quantised() {
                    let copy = pool.scope(&mut crate::Unthrottled).requantise(&matrix).unwrap();
                    assert_eq!(copy.is_some(), columns != odd);
                    if let Some(copy) = copy {
                        let copy = StoredMatrix::new(WeightFormat::Int8, &copy, columns);
                        let found = bits(&multiply(pool, x, &[Factor::StoredTransposed(copy)]));
                        assert!(
                            found == expected[0],
                            "{copy:?}, {tokens} tokens, {instructions:?}"
                        );
                    }
                }
            }
        }
    }
}

#[test]
fn extreme_values_give_the_bits_of_the_definition() {
    let values = [1.0, -1.0, 0.0, 1e-31, -1e-30, 1e-20, 3e38, f32::INFINITY, f32::NAN];
    let rows: Vec<f32> = values.iter().flat_map(|value| [*value; 64]).collect();
    let canonical = |all: Vec<f32>| {
        bits(&all.iter().map(|x| if x.is_nan() { f32::NAN } else { *x }).collect::<Vec<_>>())
    };
    let x = Matrix::new(&rows, 64);
    for instructions in InstructionSet::available() {
        let found =
            multiply(&mut ThreadPool::new(instructions, 1), x, &[Factor::Plain(x.transposed())]);
        assert_eq!(canonical(found), canonical(defined(x, x.transposed())), "{instructions:?}");
    }
}

#[test]
fn a_product_may_be_divided_by_outputs_and_by_terms() {
    let (mut rng, pool) =
        (Draw::new(&[4; 32], 0), &mut ThreadPool::new(InstructionSet::fastest(), 2));
    let (x, w) = (floats(&mut rng, 30 * 300), floats(&mut rng, 300 * 250));
    let (x, w) = (Matrix::new(&x, 300), Matrix::new(&w, 250));
    let parts = [0..7, 7..240, 240..250].map(|columns| Factor::Plain(w.part(0..300, columns)));
    assert_eq!(multiply(pool, x, &parts), defined(x, w));
    let (mut sums, scratch) = (vec![0.0; 30 * 250], &mut ProjectionScratch::default());
    for terms in [0..96, 96..300] {
        let (x, w) = (x.part(0..30, terms.clone()), Factor::Plain(w.part(terms, 0..250)));
        let out = MatrixMut::new(&mut sums, 250);
        pool.scope(&mut Unthrottled).continue_int8(x, w, out, scratch).unwrap();
    }
    assert_eq!(sums, defined(x, w));
}
