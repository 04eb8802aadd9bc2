//! The micro-kernel of the matrix product, which keeps the accumulators for up to six rows and
//! several 16-column panels in registers.
//!
//! The rows of the left operand stay in L1 and are read in place, one element at a time. The panels
//! of the right operand are streamed from L2.
#![allow(unsafe_code)]

use super::lanes::{LANES, Lanes, vectorised};
use super::matrix::{Matrix, MatrixMut};

/// The number of rows in a tile. With one panel they take 12 of AVX2's 16 registers and 24 of
/// NEON's 32, and with four panels 24 of AVX-512's 32.
pub(super) const TILE_ROWS: usize = 6;

/// The operands of one block of the inner sum, for one row of tiles.
pub(super) struct Strip<'a> {
    pub(super) left: Matrix<'a>,
    /// The packed panels, each with 16 elements for every column of `left`.
    pub(super) panels: &'a [f32],
    /// The number of elements between consecutive 16-column panels of the packed matrix.
    pub(super) panel_step: usize,
    pub(super) start: SumStart,
}

/// The way in which a strip's sums are combined with the existing output.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum SumStart {
    /// The sums start from +0 and replace the output.
    Zero,
    /// The sums start from +0 and are added to the output.
    NewBlock,
    /// The sums start from the output, so that a block can be computed in several parts.
    SameBlock,
    /// The sums start from +0, and this multiple of them is added to the output with one rounding.
    Scaled(f32),
}

vectorised! {
    pub(super) fn fused_strip<V>(strip: &Strip<'_>, out: &mut MatrixMut<'_>) {
        any_height::<V, true>(strip, out);
    }

    pub(super) fn unfused_strip<V>(strip: &Strip<'_>, out: &mut MatrixMut<'_>) {
        any_height::<V, false>(strip, out);
    }
}

/// Raw pointers into a bounds-checked strip of a matrix product, positioned at the next panel of
/// columns.
struct Cursor {
    left: [*const f32; TILE_ROWS],
    depth_step: usize,
    depth: usize,
    panel: *const f32,
    panel_step: usize,
    out: *mut f32,
    out_step: usize,
    columns: usize,
    start: SumStart,
}

#[inline(always)]
fn any_height<V: Lanes, const FUSED: bool>(strip: &Strip<'_>, out: &mut MatrixMut<'_>) {
    let Strip { left, panels, panel_step, start } = *strip;
    let (rows, depth, columns) = (out.rows(), left.columns(), out.columns());
    let (row_step, depth_step) =
        if left.is_transposed { (1, left.stride) } else { (left.stride, 1) };
    assert!((1..=TILE_ROWS).contains(&rows) && depth > 0 && columns > 0, "a strip is not empty");
    assert!(
        (rows - 1) * row_step + (depth - 1) * depth_step < left.data.len(),
        "the left factor is whole"
    );
    assert!(
        (columns - 1) / LANES * panel_step + depth * LANES <= panels.len(),
        "the panels are whole"
    );
    // `black_box` hides that the rows are evenly spaced. The compiler would otherwise derive each
    // address from the previous one, a dependency chain as long as a whole step.
    let left = std::hint::black_box(std::array::from_fn(|row| {
        offset_pointer(left.data.as_ptr(), row, row_step).cast_const()
    }));
    let (panel, (out, out_step)) = (panels.as_ptr(), out.raw());
    let cursor =
        Cursor { left, depth_step, depth, panel, panel_step, out, out_step, columns, start };
    // SAFETY: the assertions cover all reads of the operands, and `out` has these rows and columns.
    unsafe {
        if FUSED
            && (rows, columns, depth_step) == (TILE_ROWS, LANES, 1)
            && start != SumStart::SameBlock
        {
            let mut cursor = cursor;
            return add_whole::<V, TILE_ROWS, 1>(
                narrow_sums(&cursor, TILE_ROWS * row_step),
                &mut cursor,
            );
        }
        match rows {
            1 => tiles::<V, FUSED, 1>(cursor),
            2 => tiles::<V, FUSED, 2>(cursor),
            3 => tiles::<V, FUSED, 3>(cursor),
            4 => tiles::<V, FUSED, 4>(cursor),
            5 => tiles::<V, FUSED, 5>(cursor),
            _ => tiles::<V, FUSED, 6>(cursor),
        }
    }
}

/// Computes all tiles of a strip.
///
/// # Safety
/// The cursor must be valid for `ROWS` rows.
#[inline(always)]
unsafe fn tiles<V: Lanes, const FUSED: bool, const ROWS: usize>(mut at: Cursor) {
    // SAFETY: every tile's panels are within the remaining columns.
    unsafe {
        if const { FUSED && 4 * ROWS <= V::SUMS } {
            while at.columns >= 4 * LANES {
                add_whole::<V, ROWS, 4>(tile_sums::<V, FUSED, ROWS, 4>(&at), &mut at);
            }
        }
        if const { 2 * ROWS <= V::SUMS } {
            while at.columns >= 2 * LANES {
                add_whole::<V, ROWS, 2>(tile_sums::<V, FUSED, ROWS, 2>(&at), &mut at);
            }
        }
        while at.columns >= LANES {
            add_whole::<V, ROWS, 1>(tile_sums::<V, FUSED, ROWS, 1>(&at), &mut at);
        }
        if at.columns > 0 {
            for (row, [sum]) in tile_sums::<V, FUSED, ROWS, 1>(&at).into_iter().enumerate() {
                let out = std::slice::from_raw_parts_mut(
                    offset_pointer(at.out, row, at.out_step),
                    at.columns,
                );
                match at.start {
                    SumStart::Zero | SumStart::SameBlock => V::splat(0.0) + sum,
                    SumStart::NewBlock => V::load_partial(out) + sum,
                    SumStart::Scaled(by) => {
                        V::splat(by).mul_add(V::splat(0.0) + sum, V::load_partial(out))
                    }
                }
                .store_partial(out);
            }
        }
    }
}

/// Computes the sums of one tile.
///
/// # Safety
/// The cursor must be valid for `ROWS` rows and `PANELS` panels.
#[inline(always)]
#[allow(clippy::needless_range_loop)] // counted loops unroll into registers
unsafe fn tile_sums<V: Lanes, const FUSED: bool, const ROWS: usize, const PANELS: usize>(
    at: &Cursor,
) -> [[V; PANELS]; ROWS] {
    for row in 0..ROWS {
        for panel in 0..PANELS {
            V::prefetch(
                offset_pointer(at.out, row, at.out_step).wrapping_add(panel * LANES + LANES - 1),
            );
        }
    }
    let mut sums = [[V::splat(0.0); PANELS]; ROWS];
    if at.start == SumStart::SameBlock {
        for row in 0..ROWS {
            for panel in 0..PANELS {
                let out = offset_pointer(at.out, row, at.out_step).wrapping_add(panel * LANES);
                // SAFETY: the caller guarantees that the output has these columns. Only a tile of
                // one panel can have fewer than 16.
                sums[row][panel] = unsafe {
                    if PANELS == 1 && at.columns < LANES {
                        V::load_partial(std::slice::from_raw_parts(out, at.columns))
                    } else {
                        V::from_array(out.cast::<[f32; LANES]>().read())
                    }
                };
            }
        }
    }
    let (mut offset, mut right) = (0_usize, at.panel);
    for _ in 0..at.depth {
        let mut b = [V::splat(0.0); PANELS];
        for panel in 0..PANELS {
            // SAFETY: the caller guarantees that the cursor is valid for this panel.
            b[panel] = V::from_array(unsafe {
                offset_pointer(right, panel, at.panel_step).cast::<[f32; LANES]>().read()
            });
        }
        for row in 0..ROWS {
            // SAFETY: the caller guarantees that the cursor is valid for this row.
            let a = V::splat(unsafe { at.left[row].wrapping_add(offset).read() });
            for panel in 0..PANELS {
                let sum = sums[row][panel];
                sums[row][panel] =
                    if FUSED { a.mul_add(b[panel], sum) } else { sum + a * b[panel] };
            }
        }
        (offset, right) = (offset.wrapping_add(at.depth_step), right.wrapping_add(LANES));
    }
    sums
}

/// Works like [`tile_sums`] for a result of one panel, such as the inner activations of a LoRA adapter.
/// Each element of the left operand is then read only once, so the next tile's rows, which are `ahead`
/// elements further, are prefetched.
///
/// # Safety
/// The cursor must be valid for a whole tile of one panel, and the left operand's rows must be contiguous.
#[inline(always)]
#[allow(clippy::needless_range_loop)] // counted loops unroll into registers
unsafe fn narrow_sums<V: Lanes>(at: &Cursor, ahead: usize) -> [[V; 1]; TILE_ROWS] {
    let (mut sums, mut left, mut right) = ([[V::splat(0.0)]; TILE_ROWS], at.left, at.panel);
    macro_rules! add_terms {
        ($count:expr) => {
            for k in 0..$count {
                // SAFETY: the caller guarantees that the cursor is valid for this term.
                unsafe {
                    let b = V::from_array(right.cast::<[f32; LANES]>().wrapping_add(k).read());
                    for row in 0..TILE_ROWS {
                        sums[row][0] =
                            V::splat(left[row].wrapping_add(k).read()).mul_add(b, sums[row][0]);
                    }
                }
            }
        };
    }
    for _ in 0..at.depth / LANES {
        add_terms!(LANES);
        for row in 0..TILE_ROWS {
            V::prefetch(left[row].wrapping_add(ahead));
            left[row] = left[row].wrapping_add(LANES);
        }
        right = right.wrapping_add(LANES * LANES);
    }
    add_terms!(at.depth % LANES);
    sums
}

/// Adds a tile to the output and advances the cursor.
///
/// # Safety
/// The cursor must be valid for `ROWS` rows and all columns of `PANELS` panels.
#[inline(always)]
#[allow(clippy::needless_range_loop)] // counted loops unroll into registers
unsafe fn add_whole<V: Lanes, const ROWS: usize, const PANELS: usize>(
    sums: [[V; PANELS]; ROWS],
    at: &mut Cursor,
) {
    // Each arm has loops of its own, so that they contain no branch.
    macro_rules! update {
        (|$old:pat_param, $sum:ident| $new:expr) => {
            for row in 0..ROWS {
                for panel in 0..PANELS {
                    let line = offset_pointer(at.out, row, at.out_step).cast::<[f32; LANES]>();
                    let (out, $sum) = (line.wrapping_add(panel), sums[row][panel]);
                    // SAFETY: the caller guarantees that the cursor is valid for this row and panel.
                    unsafe {
                        let $old = V::from_array(out.read());
                        out.write($new.to_array());
                    }
                }
            }
        };
    }
    let zero = V::splat(0.0);
    match at.start {
        SumStart::Zero | SumStart::SameBlock => update!(|_, sum| zero + sum),
        SumStart::NewBlock => update!(|old, sum| old + sum),
        SumStart::Scaled(by) => update!(|old, sum| V::splat(by).mul_add(zero + sum, old)),
    }
    at.panel = offset_pointer(at.panel, PANELS, at.panel_step);
    at.out = offset_pointer(at.out, PANELS, LANES);
    at.columns -= PANELS * LANES;
}

/// Offsets a pointer with wrapping arithmetic. All build profiles enable overflow checks, which
/// would otherwise remain in the inner loop.
#[inline(always)]
const fn offset_pointer(from: *const f32, count: usize, step: usize) -> *mut f32 {
    from.wrapping_add(count.wrapping_mul(step)).cast_mut()
}
