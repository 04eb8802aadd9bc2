//! The mock refuses faulty kernels, and accepts their corrected forms.

use crate::support::Probe;
use cust::error::CudaError::{
    self, IllegalAddress, IllegalInstruction, InvalidPtx, LaunchFailed, MisalignedAddress,
};

const RACE: CudaError = LaunchFailed;

/// Runs a body with `faulty` in place of `?`, which must fail, and with `sound`, which must pass.
#[track_caller]
fn check(grid: [u32; 2], body: &str, [faulty, sound]: [&str; 2], error: CudaError) {
    let Some(probe) = Probe::mock() else { return };
    assert_eq!(probe.run(grid, &body.replace('?', faulty), &[]).err(), Some(error), "{faulty}");
    assert_eq!(probe.run(grid, &body.replace('?', sound), &[]).err(), None, "{sound}");
}

#[test]
fn only_a_barrier_that_includes_both_threads_orders_their_accesses() {
    let (write, read) = ("st.shared.u32 [%own_tile], 1;", "ld.shared.u32 %a, [%b];");
    for [first, second] in [[write, read], [read, write], [write, "st.shared.u32 [%b], 2;"]] {
        let body = |apart: u32| format!("xor.b32 %b, %own_tile, {}; {first} ? {second}", 4 * apart);
        check([1, 64], &body(1), ["", "bar.warp.sync -1;"], RACE);
        check([1, 64], &body(1), ["shfl.sync.bfly.b32 %c, %b, 1, 31, -1;", "bar.sync 0;"], RACE);
        check([1, 64], &body(32), ["bar.warp.sync -1;", "bar.sync 0;"], RACE);
        let halves = "and.b32 %c, %thread, 16; shl.b32 %c, 0xffff, %c; bar.warp.sync %c;";
        check([1, 32], &body(16), [halves, "bar.warp.sync -1;"], RACE);
        check([1, 32], &body(8), ["", halves], RACE);
    }
}

#[test]
fn a_write_races_with_any_of_several_earlier_readers() {
    let body =
        "ld.shared.u32 %a, [%tile]; ? setp.eq.u32 %p0, %thread, 31; @%p0 st.shared.u32 [%tile], 1;";
    check([1, 32], body, ["", "bar.warp.sync -1;"], RACE);
    check([1, 64], body, ["bar.warp.sync -1;", "bar.sync 0;"], RACE);
}

#[test]
fn blocks_race_in_global_memory_unless_they_use_atomics() {
    check([2, 32], "bar.sync 0; ? [%own_out], 1;", ["st.global.u32", "red.global.add.u32"], RACE);
    let body = "mov.u32 %a, %ctaid.x; setp.eq.u32 %p0, %a, 0; @%p0 st.global.u32 [%own_out], 1; ld.global.u32 %a, [?];";
    check([2, 32], body, ["%own_out", "%own_in"], RACE);
    check(
        [1, 32],
        "st.global.u32 [%own_out], 1; ld.global?.u32 %a, [%own_out];",
        [".nc", ""],
        RACE,
    );
}

#[test]
fn the_bytes_of_a_word_race_separately() {
    let body = "add.u32 %a, %tile, %thread; st.shared.u8 [%a], 1; xor.b32 %a, %a, ?; ld.shared.u8 %b, [%a];";
    check([1, 32], body, ["1", "0"], RACE);
}

#[test]
fn a_copy_arrives_only_when_its_group_has_been_waited_for() {
    let copies = "cp.async.ca.shared.global [%own_tile], [%own_in], 4; cp.async.commit_group;
                  cp.async.ca.shared.global [%own_tile+128], [%own_in], 4;";
    let case = |rest: &str, variants| check([1, 32], &format!("{copies} {rest}"), variants, RACE);
    case(
        "cp.async.commit_group; cp.async.wait_group 1; ld.shared.u32 %a, [%own_tile+?];",
        ["128", "0"],
    );
    case(
        "? cp.async.wait_group 0; ld.shared.u32 %a, [%own_tile+128];",
        ["", "cp.async.commit_group;"],
    );
    case(
        "? ld.shared.u32 %a, [%tile];",
        ["bar.sync 0; cp.async.wait_all;", "cp.async.wait_all; bar.sync 0;"],
    );
    case("? st.shared.u32 [%own_tile], 0;", ["bar.sync 0;", "cp.async.wait_all;"]);
}

#[test]
fn accesses_stay_in_bounds_and_aligned() {
    check([1, 32], "ld.global.u8 %a, [%in+?];", ["4096", "4095"], IllegalAddress);
    check([1, 32], "ld.global.u8 %a, [%in+?];", ["-1", "0"], IllegalAddress);
    check(
        [1, 32],
        ".shared .b32 next[8]; ld.shared.u32 %a, [next]; ld.shared.u32 %a, [%tile+?];",
        ["4096", "4092"],
        IllegalAddress,
    );
    check([1, 32], ".local .b32 frame[3]; st.local.u32 [frame+?], 0;", ["12", "8"], IllegalAddress);
    check([1, 32], "mov.u64 %w0, input; ld.param.u64 %w1, [%w0+?];", ["16", "8"], IllegalAddress);
    check(
        [1, 32],
        "cvta.shared.u64 %w0, tile; ld?.u32 %a, [%w0];",
        [".global", ""],
        IllegalAddress,
    );
    check([1, 32], "ld.global.v2.u32 {%a, %b}, [%in+?];", ["4", "8"], MisalignedAddress);
    check(
        [1, 32],
        "add.u32 %a, %tile, ?; ldmatrix.sync.aligned.m8n8.x1.shared.b16 {%b}, [%a];",
        ["8", "16"],
        MisalignedAddress,
    );
}

#[test]
fn collective_instructions_need_all_their_lanes() {
    let product =
        "mma.sync.aligned.m8n8k16.row.col.s32.s8.s8.s32 {%a, %b}, {%tile}, {%tile}, {0, 0};";
    check(
        [1, 32],
        &format!("setp.lt.u32 %p0, %thread, ?; @%p0 {product}"),
        ["16", "32"],
        IllegalInstruction,
    );
    let body =
        "setp.lt.u32 %p0, %thread, ?; @%p0 bra OTHER; bar.sync 0; ret; OTHER: bar.warp.sync -1;";
    check([1, 64], body, ["16", "32"], IllegalInstruction);
}

#[test]
fn unknown_and_inexact_instructions_are_refused() {
    for faulty in [
        "sin.approx.f32 %a, %b",
        "add.f32 %a, %b, %b",
        "add.rn.ftz.f32 %a, %b, %b",
        "add.u32 %a, %w0, 1",
        "mov.u32 %a, %clock",
    ] {
        check([1, 32], "?;", [faulty, "add.rn.f32 %a, %b, %b"], InvalidPtx);
    }
}

#[test]
fn shared_memory_starts_as_garbage_in_every_block() {
    let Some(probe) = Probe::mock() else { return };
    let body = "ld.shared.u32 %a, [%own_tile]; st.shared.u32 [%own_tile], 0; red.global.add.u32 [%own_out], %a;";
    assert_eq!(probe.run([3, 32], body, &[]).unwrap()[0], 0xa5a5_a5a5_u32.wrapping_mul(3));
}

#[test]
fn blocks_and_warps_run_in_a_shuffled_order() {
    let Some(probe) = Probe::mock() else { return };
    let body = "mov.u32 %a, %laneid; setp.ne.u32 %p0, %a, 0; @%p0 ret;
                mov.u32 %a, %ctaid.x; add.u32 %a, %a, %thread;
                atom.global.add.u32 %b, [%in], 1; mad.wide.u32 %w0, %b, 4, %out; st.global.u32 [%w0], %a;";
    for grid in [[32, 32], [1, 1024]] {
        assert!(!probe.run(grid, body, &[]).unwrap()[..32].is_sorted());
    }
}
