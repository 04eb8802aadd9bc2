//! The matrix products of the import module `matrixai`, which `sdk/c/matrixai.h` declares. They run
//! the bit-reproducible kernels directly on the guest's memory.
#![expect(clippy::too_many_arguments, reason = "the functions mirror their imports")]

use std::ops::Range;

use matrixai_kernels::Stopped;
use matrixai_kernels::exact::{InstructionSet, Matrix, MatrixMut, Product, ProductScratch};

use crate::call::Call;
use crate::ending::Interrupted;
use crate::failure::{CallResult, Errno, ensure};
use crate::fuel::{MULTIPLY_ADDS_PER_UNIT, Meter};
use crate::limits::DIMENSION_MAX;
use crate::memory::GuestMemory;

const TRANSPOSE_A: u32 = 1;
const TRANSPOSE_B: u32 = 2;
const ACCUMULATE: u32 = 4;

const CANONICAL_NAN: f32 = f32::from_bits(0x7fc0_0000);
/// The kernels compute whole vectors of this many columns, so fuel is charged for the padding too.
const VECTOR_COLUMNS: u64 = 16;
/// The side of a tile of the int8 product. A sum of up to 1,024 products of two int8 values is at
/// most 2²⁴ in magnitude, so the f32 kernel computes a tile without rounding.
const TILE: usize = 384;

/// The validated shape and flags of a product of an m × k and a k × n matrix.
#[derive(Clone, Copy)]
struct Shape {
    m: usize,
    n: usize,
    k: usize,
    flags: u32,
}

pub(crate) fn matmul_f32(
    call: &mut Call<'_, '_>,
    c: u32,
    a: u32,
    b: u32,
    m: u32,
    n: u32,
    k: u32,
    flags: u32,
) -> CallResult {
    let shape = Shape::new(m, n, k, flags)?;
    let (c, a, b) = operands::<f32, f32>(&mut call.memory, [c, a, b], shape)?;
    call.meter.prepay(shape.fuel())?;
    multiply(c, a, b, shape, &mut call.process.scratch, call.meter)?;
    // CPUs agree on which results are NaN, but not on their sign and payload.
    for value in c {
        *value = if value.is_nan() { CANONICAL_NAN } else { *value };
    }
    Ok(())
}

pub(crate) fn matmul_i8(
    call: &mut Call<'_, '_>,
    c: u32,
    a: u32,
    b: u32,
    m: u32,
    n: u32,
    k: u32,
    flags: u32,
) -> CallResult {
    let shape = Shape::new(m, n, k, flags)?;
    let (c, a, b) = operands::<i32, i8>(&mut call.memory, [c, a, b], shape)?;
    call.meter.prepay(shape.fuel())?;
    if !shape.has(ACCUMULATE) {
        c.fill(0);
    }
    let Shape { m, n, k, .. } = shape;
    let flags = flags & !ACCUMULATE;
    let (mut left, mut right, mut sums) = (Vec::new(), Vec::new(), Vec::new());
    for rows in tiles(m) {
        for terms in tiles(k) {
            widen(&mut left, a, (m, k), (&rows, &terms), shape.has(TRANSPOSE_A));
            for columns in tiles(n) {
                widen(&mut right, b, (k, n), (&terms, &columns), shape.has(TRANSPOSE_B));
                let tile = Shape { m: rows.len(), n: columns.len(), k: terms.len(), flags };
                sums.resize(tile.m * tile.n, 0.0);
                multiply(&mut sums, &left, &right, tile, &mut call.process.scratch, call.meter)?;
                for (row, sums) in rows.clone().zip(sums.chunks_exact(tile.n)) {
                    for (total, sum) in c[row * n + columns.start..].iter_mut().zip(sums) {
                        *total = total.wrapping_add(*sum as i32);
                    }
                }
            }
        }
    }
    Ok(())
}

impl Shape {
    fn new(m: u32, n: u32, k: u32, flags: u32) -> Result<Self, Errno> {
        let [m, n, k] = [m, n, k].map(|dimension| dimension as usize);
        ensure([m, n, k].iter().all(|size| (1..=DIMENSION_MAX).contains(size)), Errno::Inval)?;
        ensure(flags & !(TRANSPOSE_A | TRANSPOSE_B | ACCUMULATE) == 0, Errno::Inval)?;
        Ok(Self { m, n, k, flags })
    }

    fn has(self, flag: u32) -> bool {
        self.flags & flag != 0
    }

    /// Returns the cost of the arithmetic, plus one unit for each element of the three matrices.
    fn fuel(self) -> u64 {
        let (m, k) = (self.m as u64, self.k as u64);
        let n = (self.n as u64).next_multiple_of(VECTOR_COLUMNS);
        (m * n).saturating_mul(k) / MULTIPLY_ADDS_PER_UNIT + m * k + k * n + m * n
    }
}

/// Borrows the output and both inputs, which must be aligned. The output may not overlap an input.
fn operands<'a, Output: bytemuck::Pod, Input: bytemuck::Pod>(
    memory: &'a mut GuestMemory<'_>,
    [c, a, b]: [u32; 3],
    Shape { m, n, k, .. }: Shape,
) -> CallResult<(&'a mut [Output], &'a [Input], &'a [Input])> {
    let range = |address: u32, elements: usize, element_bytes: usize| {
        ensure((address as usize).is_multiple_of(element_bytes), Errno::Inval)?;
        memory.range(address, elements * element_bytes)
    };
    let c = range(c, m * n, size_of::<Output>())?;
    let (a, b) = (range(a, m * k, size_of::<Input>())?, range(b, k * n, size_of::<Input>())?);
    let (before, rest) = memory.0.split_at_mut(c.start);
    let (output, after) = rest.split_at_mut(c.len());
    let (before, after) = (&*before, &*after);
    let input = |range: Range<usize>| match range.start.checked_sub(c.end) {
        Some(start) => Ok(&after[start..][..range.len()]),
        None => before.get(range).ok_or(Errno::Inval),
    };
    let (a, b) = (bytemuck::try_cast_slice(input(a)?), bytemuck::try_cast_slice(input(b)?));
    match (bytemuck::try_cast_slice_mut(output), a, b) {
        (Ok(c), Ok(a), Ok(b)) => Ok((c, a, b)),
        // The host's allocator did not align the linear memory, which the guest must not observe.
        _ => Err(Interrupted::HostOutOfMemory.into()),
    }
}

fn multiply(
    c: &mut [f32],
    a: &[f32],
    b: &[f32],
    shape: Shape,
    scratch: &mut ProductScratch,
    meter: &mut Meter<'_>,
) -> Result<(), Interrupted> {
    let view = |data, rows, columns, flag| {
        if shape.has(flag) {
            Matrix::new(data, rows).transposed()
        } else {
            Matrix::new(data, columns)
        }
    };
    let Shape { m, n, k, .. } = shape;
    let product = Product::of(view(a, m, k, TRANSPOSE_A), view(b, k, n, TRANSPOSE_B));
    let product = if shape.has(ACCUMULATE) { product.accumulating() } else { product };
    // The kernel counts two operations for each multiply-add, and none for padding.
    let operations_per_unit = 2 * MULTIPLY_ADDS_PER_UNIT.min(n.min(k) as u64);
    let mut record = |operations: usize| {
        meter.record_work((operations as u64).div_ceil(operations_per_unit)).map_err(|_| Stopped)
    };
    product
        .compute(InstructionSet::fastest(), MatrixMut::new(c, n), scratch, &mut record)
        .map_err(|Stopped| Interrupted::Cancelled)
}

fn tiles(length: usize) -> impl Iterator<Item = Range<usize>> {
    (0..length).step_by(TILE).map(move |start| start..length.min(start + TILE))
}

/// Converts these rows and columns of a matrix to floats, in the order in which they are stored.
fn widen(
    to: &mut Vec<f32>,
    from: &[i8],
    (height, width): (usize, usize),
    (rows, columns): (&Range<usize>, &Range<usize>),
    is_transposed: bool,
) {
    let (stride, outer, inner) =
        if is_transposed { (height, columns, rows) } else { (width, rows, columns) };
    to.clear();
    for line in outer.clone() {
        to.extend(from[line * stride..][inner.clone()].iter().map(|&value| f32::from(value)));
    }
}
