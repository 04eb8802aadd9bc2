//! Single products give the CPU's bits, on shapes around the edges of the kernels' tiles.

use crate::support::{assert_agreement, with_sound_gpu};
use matrixai_kernels::{
    Unthrottled,
    exact::{
        Factor, InstructionSet, Matrix, MatrixMut, ProjectionScratch, StoredMatrix, ThreadPool,
        WeightFormat,
    },
    gpu::exact::{DeviceArray, DeviceMatrix, ExpertSegments, GpuStream, Variant},
};
use matrixai_protocol::philox::Draw;

fn noise(count: usize) -> Vec<f32> {
    let mut draw = Draw::new(&[3; 32], count as u32);
    (0..count).map(|_| f32::from(draw.next_u32() as i16) / 7_001.0).collect()
}

/// Returns random weights in which every floating-point number is finite.
fn weights(format: WeightFormat, rows: usize, columns: usize) -> Vec<u8> {
    let mut draw = Draw::new(&[format as u8; 32], (rows * columns) as u32);
    let length = rows * format.row_bytes(columns).unwrap();
    let mut bytes: Vec<u8> = (0..length).map(|_| draw.next_u32() as u8).collect();
    for block in bytes.chunks_mut(format.block().1) {
        match format {
            WeightFormat::F32 | WeightFormat::Bf16 => {
                block.last_mut().into_iter().for_each(|high| *high = *high & 0xbf | 0x3c);
            }
            WeightFormat::Mxfp4 => block[0] %= 130,
            WeightFormat::Q6K => block[209] &= 0xbf,
            WeightFormat::Q4_1 | WeightFormat::Q5_1 | WeightFormat::Q4K | WeightFormat::Q5K => {
                (block[1], block[3]) = (block[1] & 0xbf, block[3] & 0xbf);
            }
            _ => block[1] &= 0xbf,
        }
    }
    bytes
}

/// Returns the bits of some values, with −0 as +0 and all NaNs alike, as hashes treat them.
fn bits(values: &[f32]) -> Vec<u32> {
    values
        .iter()
        .map(|value| if value.is_nan() { f32::NAN } else { value + 0.0 }.to_bits())
        .collect()
}

/// Runs a product into the middle columns of a matrix, and checks that it leaves the others alone.
fn on_gpu(
    on: &GpuStream,
    [rows, columns]: [usize; 2],
    queue: impl FnOnce(DeviceMatrix<'_>),
) -> Vec<f32> {
    let mut padded = vec![7.0; rows * (columns + 2)];
    let out = on.array(&padded);
    queue(out.matrix(columns + 2).column_range(1..columns + 1));
    assert!(on.download([out.whole(&mut padded)]).is_ok(), "{:?}", on.failure());
    let middle = |row: &[f32]| {
        assert_eq!([row[0], row[columns + 1]], [7.0; 2]);
        row[1..=columns].to_vec()
    };
    padded.chunks(columns + 2).flat_map(middle).collect()
}

fn on_cpu(x: Matrix<'_>, matrices: &[StoredMatrix<'_>]) -> Vec<f32> {
    let outputs = matrices.iter().map(StoredMatrix::rows).sum();
    let mut out = vec![0.0; x.rows() * outputs];
    ThreadPool::new(InstructionSet::fastest(), 1)
        .scope(&mut Unthrottled)
        .project(x, matrices, MatrixMut::new(&mut out, outputs), &mut ProjectionScratch::default())
        .unwrap();
    out
}

fn with_bias(out: &[f32], bias: &[f32]) -> Vec<f32> {
    out.iter().zip(bias.iter().cycle()).map(|(value, bias)| value + bias).collect()
}

/// Projects some tokens with matrices of these formats and numbers of rows.
fn project(
    on: Option<&GpuStream>,
    [tokens, terms]: [usize; 2],
    layers: &[(WeightFormat, usize)],
) -> Vec<u32> {
    let bytes: Vec<_> = layers.iter().map(|&(format, rows)| weights(format, rows, terms)).collect();
    let matrices: Vec<_> = layers
        .iter()
        .zip(&bytes)
        .map(|((format, _), bytes)| StoredMatrix::new(*format, bytes, terms))
        .collect();
    let outputs = layers.iter().map(|(_, rows)| rows).sum();
    let (x, bias) = (noise(tokens * terms), noise(outputs));
    let Some(on) = on else {
        return bits(&with_bias(&on_cpu(Matrix::new(&x, terms), &matrices), &bias));
    };
    let (x, bias, mut groups, mut first) =
        (on.array(&x), on.array(&bias), DeviceArray::default(), 0);
    let loaded: Vec<_> = matrices.iter().map(|matrix| on.weights(matrix)).collect();
    let layers = loaded.iter().map(|weights| {
        let rows = weights.view().rows();
        first += rows;
        (weights.view(), Some(bias.slice(first - rows..first, rows)))
    });
    bits(&on_gpu(on, [tokens, outputs], |out| {
        on.project(x.matrix(terms), layers, &mut groups, out)
    }))
}

fn multiply_int8(
    on: Option<&GpuStream>,
    (format, [rows, columns]): (WeightFormat, [usize; 2]),
    tokens: usize,
    is_transposed: bool,
) -> Vec<u32> {
    let bytes = weights(format, rows, columns);
    let matrix = StoredMatrix::new(format, &bytes, columns);
    let [terms, outputs] = if is_transposed { [columns, rows] } else { [rows, columns] };
    let (mut x, bias) = (noise(tokens * terms), noise(outputs));
    if tokens > 2 {
        // Groups that are infinite or tiny have rules of their own.
        x[terms] = f32::INFINITY;
        x[2 * terms..3 * terms].iter_mut().for_each(|value| *value *= 1e-35);
    }
    let Some(on) = on else {
        let factor =
            if is_transposed { Factor::StoredTransposed(matrix) } else { Factor::Stored(matrix) };
        let (mut out, scratch) = (vec![0.0; tokens * outputs], &mut ProjectionScratch::default());
        ThreadPool::new(InstructionSet::fastest(), 1)
            .scope(&mut Unthrottled)
            .multiply_int8(
                Matrix::new(&x, terms),
                &[factor],
                MatrixMut::new(&mut out, outputs),
                scratch,
            )
            .unwrap();
        return bits(&with_bias(&out, &bias));
    };
    let (x, bias, loaded, mut groups) =
        (on.array(&x), on.array(&bias), on.weights(&matrix), DeviceArray::default());
    bits(&on_gpu(on, [tokens, outputs], |out| {
        let (weights, bias) = ((loaded.view(), is_transposed), Some(bias.matrix(outputs)));
        on.multiply_int8(x.matrix(terms), weights, bias, &mut groups, out);
    }))
}

/// Runs each case on both devices. A failure names the first case that differs.
fn assert_cases<C: std::fmt::Debug>(cases: &[C], run: impl Fn(Option<&GpuStream>, &C) -> Vec<u32>) {
    let expected: Vec<_> = cases.iter().map(|case| run(None, case)).collect();
    assert_agreement("the first case that differs", |device| {
        let on = device.gpu()?.stream();
        let mut cases = cases.iter().zip(&expected);
        cases
            .find(|(case, expected)| run(Some(&on), case) != **expected)
            .map(|(case, _)| format!("{case:?}"))
    });
}

#[test]
fn every_format_with_every_kernel() {
    let mut cases = Vec::new();
    for format in WeightFormat::ALL {
        // The long rows take a second round of the vector kernels, and end within a span or a stage.
        let [short, long] = match format.block().0 {
            1 => [64, 2048 + 320],
            32 => [96, 2048 + 288],
            _ => [256, 2048 + 256],
        };
        let shapes = [
            ([1, long], 35),
            ([2, short], 3),
            ([5, long], 17),
            ([35, short], 35),
            ([131, short], 133),
        ];
        cases.extend(shapes.map(|(shape, rows)| (shape, [(format, rows)])));
    }
    assert_cases(&cases, |on, (shape, layers)| project(on, *shape, layers));
}

#[test]
fn several_matrices_share_a_launch() {
    use WeightFormat::{Bf16, F32, Q4K, Q6K};
    let layers = [
        (Q4K, 33),
        (Q4K, 128),
        (Q4K, 5),
        (Q4K, 2),
        (Q6K, 7),
        (Bf16, 32),
        (Bf16, 9),
        (F32, 3),
        (Q4K, 1),
    ];
    assert_cases(&[1, 6, 66], |on, tokens| project(on, [*tokens, 256], &layers));
}

#[test]
fn rows_of_floats_may_have_any_length() {
    let cases = [WeightFormat::F32, WeightFormat::F16, WeightFormat::Bf16]
        .map(|format| [(format, 1), (format, 40)]);
    assert_cases(cases.as_flattened(), |on, (format, tokens)| {
        project(on, [*tokens, 67], &[(*format, 34)])
    });
}

#[test]
fn int8_in_both_directions() {
    let mut cases = Vec::new();
    for format in WeightFormat::ALL {
        let columns = if format.is_quantised() { 256 } else { 291 };
        cases
            .extend([true, false].map(|is_transposed| ((format, [37, columns]), 5, is_transposed)));
    }
    for tokens in [1, 67] {
        cases.extend(
            [true, false]
                .map(|is_transposed| ((WeightFormat::Bf16, [130, 70]), tokens, is_transposed)),
        );
    }
    assert_cases(&cases, |on, &(weights, tokens, is_transposed)| {
        multiply_int8(on, weights, tokens, is_transposed)
    });
}

#[test]
fn each_segment_uses_its_own_expert() {
    const TERMS: usize = 256;
    const OUTPUTS: usize = 37;
    let (single, many) = ([[2, 0, 1], [0, 1, 1], [0, 0, 0]], [[0, 0, 32], [0, 32, 3], [2, 35, 9]]);
    let formats = [WeightFormat::F32, WeightFormat::Bf16, WeightFormat::Q6K, WeightFormat::Mxfp4];
    let cases = formats.map(|format| [(format, single), (format, many)]);
    assert_cases(cases.as_flattened(), |on, &(format, segments)| {
        let bytes = weights(format, 3 * OUTPUTS, TERMS);
        let experts =
            bytes.chunks(bytes.len() / 3).map(|bytes| StoredMatrix::new(format, bytes, TERMS));
        let (experts, rows): (Vec<_>, _) = (experts.collect(), segments.map(|[.., rows]| rows));
        let (tokens, rows_max) = (rows.iter().sum::<usize>(), rows.into_iter().max().unwrap());
        let x = noise(tokens * TERMS);
        let Some(on) = on else {
            let used = segments.iter().filter(|[.., rows]| *rows > 0);
            let outputs = used.flat_map(|&[expert, first, rows]| {
                on_cpu(
                    Matrix::new(&x[first * TERMS..][..rows * TERMS], TERMS),
                    &[experts[expert]; 2],
                )
            });
            return bits(&outputs.collect::<Vec<_>>());
        };
        let list =
            on.array(&segments.as_flattened().iter().map(|word| *word as u32).collect::<Vec<_>>());
        let (x, stacked, mut groups) =
            (on.array(&x), on.stacked_weights(&experts), DeviceArray::default());
        let segments = ExpertSegments { list: list.matrix(3), rows_max };
        bits(&on_gpu(on, [tokens, 2 * OUTPUTS], |out| {
            on.project_experts(x.matrix(TERMS), segments, [stacked.view(); 2], &mut groups, out);
        }))
    });
}

/// The baseline has no parts, and would take the mock minutes at this size.
#[test]
fn a_matrix_that_exceeds_the_scratch_buffer_is_requantised_in_parts() {
    // Only the first 14,464 rows fit into 64 MiB.
    let shape = [14_501, 4_096];
    with_sound_gpu("requantising in parts", |gpu| {
        for (format, tokens, is_transposed) in [
            (WeightFormat::Bf16, 1, true),
            (WeightFormat::Q4_0, 1, false),
            (WeightFormat::Q4_0, 5, false),
        ] {
            let on = gpu.forcing(Variant::Tuned).stream();
            let [found, expected] = [Some(&on), None]
                .map(|on| multiply_int8(on, (format, shape), tokens, is_transposed));
            assert!(found == expected, "{format:?} with {tokens} tokens");
        }
    });
}
