//! The counts of kernels that are small enough to be counted on paper.

use crate::support::{FRAME_INSTRUCTIONS, Probe};
use matrixai_kernels::gpu::MockCounts;

fn count(probe: &Probe, grid: [u32; 2], body: &str) -> MockCounts {
    probe.driver().count(|| drop(probe.run(grid, body, &[]).unwrap())).unwrap()["probe"]
}

#[test]
fn an_instruction_counts_for_a_whole_warp() {
    let Some(probe) = Probe::mock() else { return };
    for (body, instructions) in [
        ("", 0),
        ("setp.eq.u32 %p0, %thread, 99; @%p0 mov.u32 %a, 1;", 2),
        // The mock decodes each of these into several steps.
        ("setp.eq.and.u32 %p0|%p1, %thread, 0, !%p2; mov.b64 %w0, {%a, %b};", 2),
        // The slowest lane makes four iterations, and the others wait for it after the loop.
        (
            "and.b32 %a, %thread, 3; AGAIN: setp.gt.u32 %p0, %a, 0; sub.u32 %a, %a, 1; @%p0 bra AGAIN; not.b32 %a, %a;",
            1 + 4 * 3 + 1,
        ),
        // The lanes reconverge although one side of the branch lies behind the end.
        (
            "and.b32 %a, %thread, 1; setp.eq.u32 %p0, %a, 0; @%p0 bra RARE; JOIN: not.b32 %a, %a; ret; RARE: neg.s32 %a, %a; bra JOIN;",
            6,
        ),
    ] {
        let counts = count(&probe, [3, 64], body);
        assert_eq!(
            (counts.launches, counts.instructions),
            (1, 3 * 64 * (FRAME_INSTRUCTIONS + instructions)),
            "{body}"
        );
    }
}

#[test]
fn sectors_are_counted_for_each_instruction_of_a_warp() {
    let Some(probe) = Probe::mock() else { return };
    for (body, sectors) in [
        ("ld.global.u32 %a, [%in];", [1, 0]),
        ("ld.global.u32 %a, [%own_in]; ld.global.u32 %a, [%own_in];", [8, 0]),
        ("ld.global.u32 %a, [%own_in+4]; st.global.u32 [%own_out], %a;", [5, 4]),
        ("mad.wide.u32 %w0, %thread, 64, %out; st.global.u8 [%w0], 0;", [0, 32]),
        ("rem.u32 %a, %thread, 3; mad.wide.u32 %w0, %a, 32, %in; ld.u32 %a, [%w0];", [3, 0]),
        ("setp.lt.u32 %p0, %thread, 9; @%p0 ld.global.u32 %a, [%own_in];", [2, 0]),
        (
            "mad.wide.u32 %w0, %thread, 16, %in; mad.lo.u32 %a, %thread, 16, %tile; cp.async.cg.shared.global [%a], [%w0], 16;",
            [16, 0],
        ),
        (
            "cp.async.ca.shared.global [%own_tile], [%own_in], 4, 0; ld.const.u32 %a, [primes];",
            [0, 0],
        ),
    ] {
        let counts = count(&probe, [1, 32], body);
        assert_eq!([counts.sectors_read, counts.sectors_written], sectors, "{body}");
    }
}

#[test]
fn bank_conflicts_are_the_extra_wavefronts() {
    let Some(probe) = Probe::mock() else { return };
    let [byte, word, pair, quad, matrices] = [
        "ld.shared.u8 %b",
        "ld.shared.u32 %b",
        "ld.shared.u64 %w0",
        "ld.shared.v4.u32 {%r0, %r1, %r2, %r3}",
        "ldmatrix.sync.aligned.m8n8.x2.shared.b16 {%r0, %r1}",
    ];
    for (load, stride_bytes, conflicts) in [
        (byte, 1, 0),
        (word, 0, 0),
        (word, 4, 0),
        (word, 8, 1),
        (word, 12, 0),
        (word, 128, 31),
        (pair, 8, 0),
        (pair, 16, 2),
        (quad, 16, 0),
        (quad, 64, 4 * 3),
        (matrices, 80, 0),
        (matrices, 128, 2 * 7),
    ] {
        let body = format!("mad.lo.u32 %a, %thread, {stride_bytes}, %tile; {load}, [%a];");
        assert_eq!(count(&probe, [1, 32], &body).bank_conflicts, conflicts, "{body}");
    }
}
