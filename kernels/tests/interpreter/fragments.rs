//! The layouts of matrix fragments.
//!
//! The mock follows the PTX manual. The expected layouts here come from an independent source: the
//! extents and strides that CUTLASS 3 states in `cute/atom/mma_traits_sm80.hpp` (commit 3d261a59)
//! and `cute/atom/copy_traits_sm75.hpp` (commit 474c1fd4).

use crate::support::{Probe, noise};

/// The digits of `32 * value + lane`, least significant first, each as its extent and its stride.
type Layout = &'static [(usize, usize)];

/// Returns the place in a matrix of a lane's value.
fn place(layout: Layout, lane: usize, value: usize) -> usize {
    let digit = |(rest, sum), &(extent, stride)| (rest / extent, sum + rest % extent * stride);
    layout.iter().fold((32 * value + lane, 0), digit).1
}

/// Returns the column-major matrix whose fragments are in consecutive registers of 32 lanes.
fn assemble(layout: Layout, registers: &[u32], bytes_per_value: usize) -> Vec<i32> {
    let size: usize = layout.iter().map(|(extent, _)| extent).product();
    let mut matrix = vec![0; size];
    for (value, lane) in (0..size).map(|n| (n / 32, n % 32)) {
        let word = registers[value * bytes_per_value / 4 * 32 + lane];
        matrix[place(layout, lane, value)] = if bytes_per_value == 4 {
            word as i32
        } else {
            i32::from(word.to_le_bytes()[value % 4] as i8)
        };
    }
    matrix
}

fn store(registers: usize) -> String {
    let stores =
        (0..registers).map(|n| format!("st.global.u32 [%own_out+{}], %r{};", 128 * n, 10 + n));
    stores.collect::<Vec<_>>().concat()
}

fn list(first: usize, count: usize) -> String {
    format!(
        "{{{}}}",
        (first..first + count).map(|n| format!("%r{n}")).collect::<Vec<_>>().join(", ")
    )
}

#[test]
fn products_have_the_layouts_of_cutlass() {
    const BYTES_8X16: Layout = &[(4, 32), (8, 1), (4, 8)];
    const BYTES_8X32: Layout = &[(4, 32), (8, 1), (4, 8), (2, 128)];
    const BYTES_16X16: Layout = &[(4, 64), (8, 1), (4, 16), (2, 8)];
    const BYTES_16X32: Layout = &[(4, 64), (8, 1), (4, 16), (2, 8), (2, 256)];
    const SUMS_8X8: Layout = &[(4, 16), (8, 1), (2, 8)];
    const SUMS_16X8: Layout = &[(4, 32), (8, 1), (2, 16), (2, 8)];
    let (Some(probe), words) = (Probe::any(), noise(320)) else { return };
    let loads: Vec<_> =
        (0..10).map(|n| format!("ld.global.u32 %r{n}, [%own_in+{}];", 128 * n)).collect();
    for (m, k, [left, right, sums]) in [
        (8, 16, [BYTES_8X16, BYTES_8X16, SUMS_8X8]),
        (16, 16, [BYTES_16X16, BYTES_8X16, SUMS_16X8]),
        (16, 32, [BYTES_16X32, BYTES_8X32, SUMS_16X8]),
    ] {
        for (types, masks) in [("s8.s8", [-1, -1]), ("u8.s8", [255, -1]), ("s8.u8", [-1, 255])] {
            let operands =
                [list(10, m / 4), list(0, m * k / 128), list(4, k / 16), list(6, m / 4)].join(", ");
            let instruction =
                format!("mma.sync.aligned.m{m}n8k{k}.row.col.s32.{types}.s32 {operands};");
            let body = [loads.concat(), instruction.clone(), store(m / 4)].concat();
            let found = assemble(sums, &probe.run([1, 32], &body, &words).unwrap(), 4);

            let (a, b) = (assemble(left, &words, 1), assemble(right, &words[128..], 1));
            let mut expected = assemble(sums, &words[192..], 4);
            for (at, sum) in expected.iter_mut().enumerate() {
                let terms =
                    (0..k).map(|n| (a[n * m + at % m] & masks[0]) * (b[n * 8 + at / m] & masks[1]));
                *sum = sum.wrapping_add(terms.sum());
            }
            assert_eq!(found, expected, "{instruction}");
        }
    }
}

#[test]
fn matrix_loads_have_the_layouts_of_cutlass() {
    // A place counts the 16-bit elements of the rows, in the order of the lanes that address them.
    const PLAIN: Layout = &[(32, 2), (2, 1), (4, 64)];
    const TRANSPOSED: Layout = &[(4, 16), (8, 1), (2, 8), (4, 64)];
    let (Some(probe), words) = (Probe::any(), noise(128)) else { return };
    for (modifier, layout) in [("", PLAIN), (".trans", TRANSPOSED)] {
        for count in [1, 2, 4] {
            // Each lane copies its row to a place of its own, so that the rows are not contiguous.
            let body = format!(
                "mad.wide.u32 %w0, %thread, 16, %in; xor.b32 %a, %thread, 21; mad.lo.u32 %a, %a, 48, %tile;
                 cp.async.cg.shared.global [%a], [%w0], 16; cp.async.wait_all; bar.warp.sync -1;
                 ldmatrix.sync.aligned.m8n8.x{count}{modifier}.shared.b16 {}, [%a]; {}",
                list(10, count),
                store(count)
            );
            let found = probe.run([1, 32], &body, &words).unwrap();
            for (value, lane) in (0..64 * count).map(|n| (n / 32, n % 32)) {
                let at = place(layout, lane, value);
                let element = (found[value / 2 * 32 + lane] >> (value % 2 * 16)) as u16;
                assert_eq!(
                    element,
                    (words[at / 2] >> (at % 2 * 16)) as u16,
                    "x{count}{modifier}, lane {lane}"
                );
            }
        }
    }
}
