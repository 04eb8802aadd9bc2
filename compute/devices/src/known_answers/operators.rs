//! The tests of single operators: the products with every weight format in both precisions, and the
//! row-wise functions over a wider range than a small model reaches.

use super::floats::{add_floats, noise};
use matrixai_kernels::{
    Stopped, Unthrottled,
    exact::{
        Factor, InstructionSet, Matrix, MatrixMut, PoolScope, Product, ProjectionScratch,
        StoredMatrix, ThreadPool, WeightFormat,
    },
};
use matrixai_model::gguf::random_weights;
use matrixai_protocol::{Hash, Sha256};

const UNTHROTTLED: &str = "nothing stops a test";
/// The shape of the weights. It fills the widest registers, and has one block of every format in a row.
const SHAPE: (usize, usize) = (32, 256);
/// The numbers of tokens. The first selects the kernels for decoding. The second selects those that
/// pack weights, with a whole tile of AMX and a partial one.
const TOKENS: [usize; 2] = [1, 17];

pub(super) fn hashes(instructions: InstructionSet) -> Vec<(String, Hash)> {
    let (mut pool, mut throttle) = (ThreadPool::new(instructions, 1), Unthrottled);
    let scope = &mut pool.scope(&mut throttle);
    let mut hashes = vec![
        ("row-wise functions".to_owned(), row_functions(instructions)),
        ("products of floats".to_owned(), float_products(scope).expect(UNTHROTTLED)),
    ];
    for format in WeightFormat::ALL {
        let hash = stored_products(scope, format).expect(UNTHROTTLED);
        hashes.push((format!("products with {format:?} weights"), hash));
    }
    hashes
}

fn row_functions(simd: InstructionSet) -> Hash {
    const WIDTH: usize = 37;
    let mut hasher = Sha256::new();
    // The results include subnormal numbers, and functions that saturate.
    for bound in [1e-38, 1.0, 8.0, 100.0] {
        let input = noise(2 * WIDTH, bound);
        let (x, other) = input.split_at(WIDTH);
        type InPlace<'a> = &'a dyn Fn(&mut [f32]);
        let functions: [InPlace<'_>; 8] = [
            &|row| simd.gelu(x, row),
            &|row| simd.gelu_erf(row),
            &|row| simd.swiglu(&input, row),
            &|row| simd.geglu(&input, row),
            &|row| simd.clamped_swiglu(&input, row, 7.0, 1.702),
            &|row| simd.sigmoid_gate(row, other),
            &|row| simd.soft_cap(row, 30.0),
            &|row| simd.add_scaled(row, 0.3, other),
        ];
        for function in functions {
            let mut row = x.to_vec();
            function(&mut row);
            add_floats(&mut hasher, &row);
        }
        let mut row = input[..48].to_vec();
        simd.softmax(&mut row, WIDTH, 0.7);
        add_floats(&mut hasher, &row);
    }
    let distances = noise(WIDTH, 13.0).into_iter();
    let ranks: Vec<_> = distances.map(|of| u64::from(of.abs().to_bits()) << 32).collect();
    let (mut weights, mut bins) = ([0; WIDTH], [0; WIDTH]);
    simd.sampling_weights(&ranks, 0.7, &mut weights, &mut bins);
    hasher.update(weights.map(u64::to_le_bytes).as_flattened());
    hasher.update(bins.map(u16::to_le_bytes).as_flattened());
    hasher.finish()
}

/// Tests the products of language models and WASI programs, and the unfused ones of perceptrons.
/// Their sums span two blocks.
fn float_products(scope: &mut PoolScope<'_>) -> Result<Hash, Stopped> {
    let (rows, terms, columns) = (7, 261, 35);
    let (left, right) = (noise(rows * terms, 1.0), noise(terms * columns, 1.0));
    let plain = Product::of(Matrix::new(&left, terms), Matrix::new(&right, columns));
    let transposed =
        Product::of(Matrix::new(&left, rows).transposed(), Matrix::new(&right, terms).transposed());
    let (mut hasher, mut out) = (Sha256::new(), vec![0.0; rows * columns]);
    for product in [plain, plain.unfused(), transposed.accumulating()] {
        scope.multiply(product, MatrixMut::new(&mut out, columns))?;
        add_floats(&mut hasher, &out);
    }
    Ok(hasher.finish())
}

/// Tests the products of inference and of both passes of training, in f32 and in int8.
fn stored_products(scope: &mut PoolScope<'_>, format: WeightFormat) -> Result<Hash, Stopped> {
    let (rows, columns) = SHAPE;
    let bytes = random_weights(format, rows * columns, format as u32);
    let matrix = StoredMatrix::new(format, &bytes, columns);
    let (mut hasher, scratch) = (Sha256::new(), &mut ProjectionScratch::default());
    let requantised = if format.is_quantised() { None } else { scope.requantise(&matrix)? };
    let requantised =
        requantised.as_ref().map(|of| StoredMatrix::new(WeightFormat::Int8, of, columns));
    for tokens in TOKENS {
        let (x, mut out) = (noise(tokens * columns, 2.0), vec![0.0; tokens * rows]);
        let x = Matrix::new(&x, columns);
        for matrix in [Some(matrix), requantised].into_iter().flatten() {
            scope.project(x, &[matrix], MatrixMut::new(&mut out, rows), scratch)?;
            add_floats(&mut hasher, &out);
        }
        if !format.is_quantised() {
            let factors = [Factor::StoredTransposed(matrix)];
            scope.multiply_int8(x, &factors, MatrixMut::new(&mut out, rows), scratch)?;
            add_floats(&mut hasher, &out);
        }
    }
    // These products differ between formats only in how they widen weights, so few tokens suffice.
    let passes = [
        (Factor::StoredTransposed(matrix), columns, rows),
        (Factor::Stored(matrix), rows, columns),
    ];
    for (factor, terms, outputs) in passes {
        let (x, mut out) = (noise(2 * terms, 2.0), vec![0.0; 2 * outputs]);
        let x = Matrix::new(&x, terms);
        scope.multiply(Product::new(x, factor), MatrixMut::new(&mut out, outputs))?;
        add_floats(&mut hasher, &out);
        scope.multiply_int8(x, &[factor], MatrixMut::new(&mut out, outputs), scratch)?;
        add_floats(&mut hasher, &out);
    }
    Ok(hasher.finish())
}
