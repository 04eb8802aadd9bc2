//! Compares the SIMD kernels for stored weights with their definitions, and paged attention with
//! the attention of training.
#![allow(clippy::unwrap_used)]
#![allow(clippy::disallowed_methods, reason = "no other machine reproduces the values of a test")]

mod int8;

use super::{activations::ActivationGroup, format::from_half, reference::quantised_dot};
use crate::{
    Unthrottled,
    exact::{
        AttentionHead, Factor, InstructionSet, Matrix, MatrixMut, PAGE_TOKENS, PageLayout,
        PagedAttention, Product, ProjectionScratch, StoredMatrix, ThreadPool, WeightFormat,
    },
};
use matrixai_protocol::{philox::Draw, sha256};

fn floats(rng: &mut Draw, count: usize) -> Vec<f32> {
    (0..count).map(|_| rng.next_u32().cast_signed() as f32 / 1e9).collect()
}

/// Returns random bytes in which every floating-point number is finite and small.
fn weights(rng: &mut Draw, format: WeightFormat, count: usize) -> Vec<u8> {
    let mut bytes: Vec<u8> =
        (0..format.row_bytes(count).unwrap()).map(|_| rng.next_u32() as u8).collect();
    let exponents: &[usize] = match format {
        WeightFormat::F32 => &[3],
        WeightFormat::Q6K => &[209],
        WeightFormat::Q4_1 | WeightFormat::Q5_1 | WeightFormat::Q4K | WeightFormat::Q5K => &[1, 3],
        _ => &[1],
    };
    for block in bytes.chunks_mut(format.block().1) {
        if format == WeightFormat::Mxfp4 {
            block[0] = 120 + block[0] % 8;
            continue;
        }
        for &at in exponents {
            let is_wide = matches!(format, WeightFormat::F32 | WeightFormat::Bf16);
            block[at] = block[at] & 0xbf | if is_wide { 0x3c } else { 0 };
        }
    }
    bytes
}

fn widened(instructions: InstructionSet, matrix: &StoredMatrix<'_>) -> Vec<f32> {
    let mut values = vec![0.0; matrix.rows() * matrix.columns()];
    for (row, to) in values.chunks_mut(matrix.columns()).enumerate() {
        // The cut lies inside a group.
        let (first, second) = to.split_at_mut(19);
        instructions.widen(matrix, row, 0, first);
        instructions.widen(matrix, row, 19, second);
    }
    values
}

fn product(pool: &mut ThreadPool, x: Matrix<'_>, right: Factor<'_>, outputs: usize) -> Vec<f32> {
    let mut out = vec![f32::NAN; x.rows() * outputs];
    pool.scope(&mut Unthrottled)
        .multiply(Product::new(x, right), MatrixMut::new(&mut out, outputs))
        .unwrap();
    out
}

fn project(pool: &mut ThreadPool, x: Matrix<'_>, weights: &[StoredMatrix<'_>]) -> Vec<f32> {
    let outputs = weights.iter().map(StoredMatrix::rows).sum();
    let mut out = vec![f32::NAN; x.rows() * outputs];
    pool.scope(&mut Unthrottled)
        .project(x, weights, MatrixMut::new(&mut out, outputs), &mut ProjectionScratch::default())
        .unwrap();
    out
}

fn defined(x: Matrix<'_>, matrix: &StoredMatrix<'_>) -> Vec<f32> {
    if !matrix.format.is_quantised() {
        let values = widened(InstructionSet::fastest(), matrix);
        let right = Factor::Plain(Matrix::new(&values, x.columns()).transposed());
        return product(
            &mut ThreadPool::new(InstructionSet::fastest(), 1),
            x,
            right,
            matrix.rows(),
        );
    }
    let mut out = Vec::new();
    for token in 0..x.rows() {
        let groups: Vec<_> = x.row(token).as_chunks().0.iter().map(ActivationGroup::new).collect();
        out.extend(
            (0..matrix.rows())
                .map(|row| quantised_dot(matrix.format, matrix.row(row), groups.iter())),
        );
    }
    out
}

fn bits(values: &[f32]) -> Vec<u32> {
    values.iter().map(|value| value.to_bits()).collect()
}

#[test]
fn every_instruction_set_projects_as_the_definition_does() {
    let mut rng = Draw::new(&[1; 32], 0);
    for format in WeightFormat::ALL {
        let odd_width = if format.is_quantised() { 3 * format.block().0 } else { 301 };
        for (tokens, rows, columns, head) in
            [(1, 168, 512, 12), (3, 37, odd_width, 0), (131, 66, 512, 0), (2, 64, 256, 32)]
        {
            let (bytes, x) =
                (weights(&mut rng, format, rows * columns), floats(&mut rng, tokens * columns));
            let matrix = StoredMatrix::new(format, &bytes, columns).interleaved(head);
            let x = Matrix::new(&x, columns);
            let expected = bits(&defined(x, &matrix));
            for (instructions, threads) in InstructionSet::available().zip([3, 2, 1, 2, 1]) {
                let out = project(&mut ThreadPool::new(instructions, threads), x, &[matrix]);
                assert!(bits(&out) == expected, "{matrix:?}, {tokens} tokens, {instructions:?}");
            }
        }
    }
}

#[test]
fn extreme_codes_do_not_saturate() {
    for format in WeightFormat::ALL.into_iter().filter(|format| format.is_quantised()) {
        for (byte, activation) in
            [(0xff, 1.0), (0xff, -1.0), (0x80, 1.0), (0x80, -1.0), (0x7f, 1.0), (0x77, -1.0)]
        {
            let mut bytes = vec![byte; 32 * format.row_bytes(256).unwrap()];
            for block in bytes.chunks_mut(format.block().1) {
                let scales = if format == WeightFormat::Q6K { 208..210 } else { 0..4 };
                block[scales].fill(0x3c);
            }
            let (matrix, x) = (StoredMatrix::new(format, &bytes, 256), [activation; 256]);
            let expected = bits(&defined(Matrix::new(&x, 256), &matrix));
            for instructions in InstructionSet::available() {
                let out =
                    project(&mut ThreadPool::new(instructions, 1), Matrix::new(&x, 256), &[matrix]);
                assert!(bits(&out) == expected, "{format:?}, {byte:x}, {instructions:?}");
            }
        }
    }
}

#[test]
fn quantised_products_have_known_answers_close_to_the_widened_ones() {
    let (mut rng, mut pool) =
        (Draw::new(&[2; 32], 0), ThreadPool::new(InstructionSet::fastest(), 2));
    let x = floats(&mut rng, 2 * 512);
    let files = WeightFormat::ALL.map(|format| weights(&mut rng, format, 32 * 512));
    let matrices: Vec<_> = (WeightFormat::ALL.iter().zip(&files))
        .map(|(format, bytes)| StoredMatrix::new(*format, bytes, 512))
        .collect();
    let (x, out) = (Matrix::new(&x, 512), project(&mut pool, Matrix::new(&x, 512), &matrices));
    for (matrix, out) in matrices.iter().zip(out.chunks(32)) {
        let exact = product(&mut pool, x, Factor::StoredTransposed(*matrix), 32);
        let error: f32 = out.iter().zip(&exact).map(|(a, b)| (a - b).powi(2)).sum();
        let size: f32 = exact[..32].iter().map(|value| value.powi(2)).sum();
        assert!(error.sqrt() < 0.02 * size.sqrt(), "{matrix:?}: {error} of {size}");
    }
    let digest = |formats: usize| {
        let values = out.chunks(32 * matrices.len()).flat_map(|row| &row[..32 * formats]);
        let bytes: Vec<u8> = values.flat_map(|value| value.to_le_bytes()).collect();
        u64::from_be_bytes(*sha256(&[&bytes]).first_chunk().unwrap())
    };
    // Released workers have the first 11 formats.
    assert_eq!([11, 13].map(digest), [2_746_177_098_842_848_611, 17_535_034_947_713_026_557]);
}

#[test]
fn every_mxfp4_scale_gives_a_power_of_two_times_the_e2m1_values() {
    let e2m1 = [0.0, 0.5, 1.0, 1.5, 2.0, 3.0, 4.0, 6.0];
    let nibble = |i: usize| if i < 16 { i } else { 31 - i };
    let block =
        |scale| (0..16).fold(vec![scale], |block, i| [block, vec![i | (15 - i) << 4]].concat());
    let bytes: Vec<u8> = (0..=255).flat_map(block).collect();
    let matrix = StoredMatrix::new(WeightFormat::Mxfp4, &bytes, 32);
    let weight = |at: usize| {
        let size = e2m1[nibble(at % 32) % 8] * 2_f64.powi(at as i32 / 32 - 127);
        (if nibble(at % 32) < 8 { size } else { 0.0 - size }) as f32
    };
    let expected: Vec<f32> = (0..256 * 32).map(weight).collect();
    let x = floats(&mut Draw::new(&[6; 32], 0), 13 * 32);
    for instructions in InstructionSet::available() {
        assert!(bits(&widened(instructions, &matrix)) == bits(&expected), "{instructions:?}");
        for x in [&x[..32], &x].map(|x| Matrix::new(x, 32)) {
            let out = project(&mut ThreadPool::new(instructions, 1), x, &[matrix]);
            assert!(bits(&out) == bits(&defined(x, &matrix)), "{instructions:?}");
        }
    }
}

#[test]
fn activations_that_are_not_finite_give_nan_and_tiny_ones_give_zero() {
    let bytes = weights(&mut Draw::new(&[3; 32], 0), WeightFormat::Q4_0, 32 * 32);
    let matrix = StoredMatrix::new(WeightFormat::Q4_0, &bytes, 32);
    let mut x = [[1.0; 32], [1.0; 32], [1e-38; 32]];
    (x[0][5], x[1][31]) = (f32::NAN, f32::NEG_INFINITY);
    for instructions in InstructionSet::available() {
        let out = project(
            &mut ThreadPool::new(instructions, 1),
            Matrix::new(x.as_flattened(), 32),
            &[matrix],
        );
        assert!(out[..64].iter().all(|value| value.is_nan()) && out[64..] == [0.0; 32]);
    }
}

#[test]
fn training_multiplies_stored_weights_like_their_widened_copy() {
    let mut rng = Draw::new(&[4; 32], 0);
    for format in WeightFormat::ALL {
        let (rows, columns) = (276, 512);
        let (bytes, x) = (weights(&mut rng, format, rows * columns), floats(&mut rng, 7 * columns));
        let matrix = StoredMatrix::new(format, &bytes, columns).interleaved(12);
        let values = widened(InstructionSet::available().last().unwrap(), &matrix);
        let (plain, mut pool) =
            (Matrix::new(&values, columns), ThreadPool::new(InstructionSet::fastest(), 2));
        for (stored, plain) in [
            (Factor::Stored(matrix), plain),
            (Factor::StoredTransposed(matrix), plain.transposed()),
        ] {
            let x = Matrix::new(&x[..7 * plain.rows()], plain.rows());
            let [ours, expected] = [stored, Factor::Plain(plain)]
                .map(|right| product(&mut pool, x, right, plain.columns()));
            assert!(bits(&ours) == bits(&expected), "{format:?}");
        }
    }
}

#[test]
fn halves_are_converted_exactly() {
    for half in (0..=u16::MAX).filter(|half| half & 0x7c00 != 0x7c00) {
        let (exponent, mantissa) = (i32::from(half >> 10 & 31), f64::from(half & 1023));
        let magnitude = if exponent == 0 { mantissa * 2.0 } else { 1024.0 + mantissa };
        let expected =
            magnitude * 2_f64.powi(exponent - 25) * if half >> 15 == 0 { 1.0 } else { -1.0 };
        assert_eq!(from_half(half).to_bits(), (expected as f32).to_bits(), "{half:x}");
    }
    assert!(from_half(0xfc00) == f32::NEG_INFINITY && from_half(0x7c01).is_nan());
}

#[test]
fn paged_attention_equals_the_attention_of_training_in_any_chunks() {
    let mut rng = Draw::new(&[5; 32], 0);
    // The last case has its window beyond the first piece of a row's sum.
    for (tokens, first, width, window) in
        [(300, 0, 24, 0), (300, 0, 8, 37), (20, 0, 272, 0), (4400, 4170, 4, 90)]
    {
        let (heads, layout, scale) = (3, PageLayout { head_width: width }, 0.3);
        let [keys, values] = [0, 1].map(|_| floats(&mut rng, tokens * width));
        let queries = floats(&mut rng, (tokens - first) * heads * width);
        let queries = Matrix::new(&queries, heads * width);
        let mut pages = vec![vec![f32::NAN; layout.floats()]; tokens.div_ceil(PAGE_TOKENS)];
        for (token, (key, value)) in keys.chunks(width).zip(values.chunks(width)).enumerate() {
            layout.store(&mut pages[token / PAGE_TOKENS], token % PAGE_TOKENS, key, value);
        }
        let pages: Vec<&[f32]> = pages.iter().map(Vec::as_slice).collect();

        let mut expected = vec![f32::NAN; queries.rows() * queries.columns()];
        let mut rest = MatrixMut::new(&mut expected, heads * width);
        let tasks = (0..heads).map(|head| (head, rest.take_columns(width)));
        let mut pool = ThreadPool::new(InstructionSet::fastest(), 1);
        let done = pool.scope(&mut Unthrottled).each(tasks, |thread, (head, out)| {
            let queries = queries.part(0..queries.rows(), head * width..(head + 1) * width);
            let [keys, values] = [&keys, &values].map(|all| Matrix::new(all, width));
            AttentionHead { queries, keys, values, window, scale }.forward(thread, out)
        });
        done.unwrap();

        for (instructions, chunk) in
            InstructionSet::available().flat_map(|set| [(set, 1), (set, 45)])
        {
            let mut out = vec![f32::NAN; expected.len()];
            let chunks = out.chunks_mut(chunk * heads * width).enumerate();
            let mut pool = ThreadPool::new(instructions, 1);
            let done = pool.scope(&mut Unthrottled).each(chunks, |thread, (index, out)| {
                let out = MatrixMut::new(out, heads * width);
                let queries =
                    queries.part(index * chunk..index * chunk + out.rows(), 0..heads * width);
                let position = first + index * chunk;
                PagedAttention {
                    layout,
                    queries,
                    position,
                    pages: &pages,
                    window,
                    scale,
                    sinks: &[],
                }
                .forward(thread, out)
            });
            done.unwrap();
            assert!(
                bits(&out) == bits(&expected),
                "width {width}, window {window}, {instructions:?}"
            );
        }
    }
}
