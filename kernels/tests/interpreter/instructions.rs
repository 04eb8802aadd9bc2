//! The results of instructions, compared with definitions in Rust that follow the PTX manual.

use crate::support::{Probe, noise};

const THREADS: usize = 256;
const EDGES: [u32; 14] = [
    0,
    1,
    7,
    31,
    32,
    33,
    0x7c00,
    0x83ff,
    0x007f_ffff,
    0x7f80_0000,
    0x7fff_ffff,
    0x8000_0000,
    0xffc0_0001,
    !0,
];
const NAN: u32 = 0x7fff_ffff;

/// Returns `%a`, `%b` and `%c` of all threads. They include every pair of edge values.
fn operands() -> Vec<u32> {
    let mut words = noise(3 * THREADS);
    for thread in 0..EDGES.len().pow(2) {
        words[thread] = EDGES[thread % EDGES.len()];
        words[THREADS + thread] = EDGES[thread / EDGES.len()];
    }
    words
}

/// Returns `%d` of all threads after some code.
fn evaluate(probe: &Probe, code: &str) -> Vec<u32> {
    let body = format!(
        "ld.global.u32 %a, [%own_in]; ld.global.u32 %b, [%own_in+1024]; ld.global.u32 %c, [%own_in+2048];
         {code}
         st.global.u32 [%own_out], %d;"
    );
    let result = probe.run([1, THREADS as u32], &body, &operands());
    result.unwrap_or_else(|error| panic!("{code}: {error}"))
}

type Scalar = fn(u32, u32, u32) -> u32;

fn check_scalar(cases: &[(&str, Scalar)]) {
    let (Some(probe), words) = (Probe::any(), operands()) else { return };
    let wrong = cases.iter().filter_map(|(code, expected)| {
        let results = evaluate(&probe, code);
        (0..THREADS).find_map(|thread| {
            let [a, b, c] = [0, 1, 2].map(|n| words[n * THREADS + thread]);
            let (found, expected) = (results[thread], expected(a, b, c));
            (found != expected)
                .then(|| format!("{code} of {a:x} {b:x} {c:x} is {found:x}, not {expected:x}"))
        })
    });
    assert_eq!(wrong.collect::<Vec<_>>(), [""; 0]);
}

/// Builds a word from the value of each of its bits.
fn from_bits(bit: impl Fn(u32) -> bool) -> u32 {
    (0..32).map(|n| u32::from(bit(n)) << n).sum()
}

fn bit(word: u32, n: u32) -> bool {
    word >> n & 1 == 1
}

fn wide(low: u32, high: u32) -> u64 {
    u64::from(high) << 32 | u64::from(low)
}

fn dot(a: [i32; 4], b: [i32; 4], sum: u32) -> u32 {
    sum.wrapping_add_signed((0..4).map(|n| a[n] * b[n]).sum())
}

fn signed_bytes(word: u32) -> [i32; 4] {
    word.to_le_bytes().map(|byte| i32::from(byte as i8))
}

#[test]
fn integer_instructions() {
    check_scalar(&[
        ("mad.lo.s32 %d, %a, %b, %c;", |a, b, c| a.wrapping_mul(b).wrapping_add(c)),
        ("mul.hi.s32 %d, %a, %b;", |a, b, _| {
            ((i64::from(a as i32) * i64::from(b as i32)) >> 32) as u32
        }),
        ("mul.wide.u32 %w0, %a, %b; mov.b64 {%r0, %d}, %w0;", |a, b, _| {
            ((u64::from(a) * u64::from(b)) >> 32) as u32
        }),
        ("mov.b32 {%h0, %h1}, %c; mul.wide.s16 %d, %h0, %h1;", |_, _, c| {
            (i32::from(c as i16) * (c as i32 >> 16)) as u32
        }),
        (
            "mov.b32 {%h0, %h1}, %c; add.s16 %h0, %h0, %h1; shr.u16 %h0, %h0, 3; mov.b32 %d, {%h0, %h1};",
            |_, _, c| c & 0xffff_0000 | u32::from((c as u16).wrapping_add((c >> 16) as u16) >> 3),
        ),
        ("mov.b64 %w0, {%a, %c}; mul.hi.u64 %w0, %w0, %w0; cvt.u32.u64 %d, %w0;", |a, _, c| {
            (u128::from(wide(a, c)).pow(2) >> 64) as u32
        }),
        ("or.b32 %b, %b, 1; rem.u32 %d, %a, %b;", |a, b, _| a % (b | 1)),
        ("div.s32 %d, %a, -7;", |a, _, _| (a as i32 / -7) as u32),
        ("min.s32 %d, %a, %b; max.u32 %d, %d, %c;", |a, b, c| {
            c.max((a as i32).min(b as i32) as u32)
        }),
        ("abs.s32 %d, %c;", |_, _, c| (c as i32).unsigned_abs()),
        ("shl.b32 %d, %a, %b;", |a, b, _| a.unbounded_shl(b)),
        ("shr.u32 %d, %a, %b;", |a, b, _| a.unbounded_shr(b)),
        ("shr.s32 %d, %a, %b;", |a, b, _| (a as i32).unbounded_shr(b) as u32),
        ("shf.r.wrap.b32 %d, %a, %c, %b;", |a, b, c| (wide(a, c) >> (b % 32)) as u32),
        ("shf.l.clamp.b32 %d, %a, %c, %b;", |a, b, c| (wide(a, c) << b.min(32) >> 32) as u32),
        ("popc.b32 %d, %a;", |a, _, _| a.count_ones()),
        ("clz.b32 %d, %a;", |a, _, _| a.leading_zeros()),
        ("brev.b32 %d, %a;", |a, _, _| a.reverse_bits()),
        ("bfind.u32 %d, %a;", |a, _, _| a.checked_ilog2().unwrap_or(!0)),
        ("and.b32 %a, %a, 63; and.b32 %b, %b, 63; bfe.u32 %d, %c, %a, %b;", |a, b, c| {
            from_bits(|n| n < b % 64 && a % 64 + n < 32 && bit(c, a % 64 + n))
        }),
        ("and.b32 %a, %a, 63; and.b32 %b, %b, 63; bfe.s32 %d, %c, %a, %b;", |a, b, c| {
            from_bits(|n| b % 64 > 0 && bit(c, (a % 64 + n.min(b % 64 - 1)).min(31)))
        }),
        ("bfi.b32 %d, %c, %a, 5, 9;", |a, _, c| {
            from_bits(|n| if (5..14).contains(&n) { bit(c, n - 5) } else { bit(a, n) })
        }),
        ("prmt.b32 %d, %a, %b, %c;", |a, b, c| {
            u32::from_le_bytes([0, 4, 8, 12].map(|shift| {
                let byte = wide(a, b).to_le_bytes()[(c >> shift & 7) as usize];
                if bit(c, shift + 3) { (byte as i8 >> 7) as u8 } else { byte }
            }))
        }),
        ("lop3.b32 %d, %a, %b, %c, 0x6a;", |a, b, c| a & b ^ c),
        ("lop3.b32 %d, %a, %b, %c, 0xca;", |a, b, c| a & b | !a & c),
        ("dp4a.s32.s32 %d, %a, %c, %b;", |a, b, c| dot(signed_bytes(a), signed_bytes(c), b)),
        ("dp4a.u32.s32 %d, %a, %c, %b;", |a, b, c| {
            dot(a.to_le_bytes().map(i32::from), signed_bytes(c), b)
        }),
        ("dp2a.hi.s32.s32 %d, %a, %c, %b;", |a, b, c| {
            dot([0, 0, i32::from(a as i16), a as i32 >> 16], signed_bytes(c), b)
        }),
        ("cvt.s32.s8 %d, %c;", |_, _, c| c as i8 as u32),
        ("cvt.sat.s8.s32 %d, %a;", |a, _, _| (a as i32).clamp(-128, 127) as u32),
        ("mov.b64 %w0, {%a, %c}; cvt.s64.s32 %w0, %w0; mov.b64 {%r0, %d}, %w0;", |a, _, _| {
            (a as i32 >> 31) as u32
        }),
        ("{ .reg .b32 %a; not.b32 %a, %b; mov.b32 %d, %a; } xor.b32 %d, %d, %a;", |a, b, _| !b ^ a),
    ]);
}

fn real(bits: u32) -> f32 {
    f32::from_bits(bits)
}

fn canonical(value: f32) -> u32 {
    if value.is_nan() { NAN } else { value.to_bits() }
}

fn half(bits: u32) -> f32 {
    let (exponent, fraction) = ((bits >> 10 & 31) as i32, (bits & 1023) as f32);
    let magnitude = match exponent {
        0 => libm::ldexpf(fraction, -24),
        31 if fraction == 0.0 => f32::INFINITY,
        31 => f32::NAN,
        _ => libm::ldexpf(1024.0 + fraction, exponent - 25),
    };
    if bit(bits, 15) { -magnitude } else { magnitude }
}

#[test]
fn float_instructions_keep_subnormals_and_return_the_canonical_nan() {
    check_scalar(&[
        ("add.rn.f32 %d, %a, %b;", |a, b, _| canonical(real(a) + real(b))),
        ("sub.rn.f32 %d, %a, %b;", |a, b, _| canonical(real(a) - real(b))),
        ("mul.rn.f32 %d, %a, %c;", |a, _, c| canonical(real(a) * real(c))),
        ("div.rn.f32 %d, %a, %b;", |a, b, _| canonical(real(a) / real(b))),
        ("sqrt.rn.f32 %d, %a;", |a, _, _| canonical(libm::sqrtf(real(a)))),
        // The result is the rounding error of the product, which only a fused operation sees.
        ("mul.rn.f32 %b, %c, 0fC0490FDB; fma.rn.f32 %d, %c, 0f40490FDB, %b;", |_, _, c| {
            canonical(real(c).mul_add(std::f32::consts::PI, real(c) * -std::f32::consts::PI))
        }),
        ("max.f32 %d, %a, %b;", |a, b, _| {
            let numbers = [real(a), real(b)].into_iter().filter(|value| !value.is_nan());
            numbers.max_by(f32::total_cmp).map_or(NAN, f32::to_bits)
        }),
        ("cvt.rn.f32.s32 %d, %a;", |a, _, _| (a as i32 as f32).to_bits()),
        ("cvt.rn.f32.u32 %d, %a;", |a, _, _| (a as f32).to_bits()),
        ("cvt.rmi.s32.f32 %d, %a;", |a, _, _| real(a).floor() as i32 as u32),
        ("cvt.rzi.u32.f32 %d, %a;", |a, _, _| real(a) as u32),
        (
            "shr.s32 %a, %c, 24; cvt.rn.f32.s32 %a, %a; mul.rn.f32 %a, %a, 0f3F000000; cvt.rni.s32.f32 %d, %a;",
            |_, _, c| ((c as i32 >> 24) as f32 / 2.0).round_ties_even() as i32 as u32,
        ),
        ("mov.b32 {%h0, %h1}, %a; cvt.f32.f16 %d, %h0;", |a, _, _| canonical(half(a))),
        (
            "mov.b32 {%h0, %h1}, %a; cvt.f32.f16 %d, %h0; cvt.rn.f16.f32 %h0, %d; cvt.u32.u16 %d, %h0;",
            |a, _, _| {
                if half(a).is_nan() { 0x7fff } else { a & 0xffff }
            },
        ),
    ]);
}

#[test]
fn comparisons_and_branches() {
    check_scalar(&[
        ("setp.lt.s32 %p0, %a, %b; selp.u32 %d, 1, 0, %p0;", |a, b, _| u32::from((a as i32) < b as i32)),
        ("setp.hs.u32 %p0, %a, %b; selp.u32 %d, 1, 0, %p0;", |a, b, _| u32::from(a >= b)),
        ("setp.ne.f32 %p0, %a, %b; selp.u32 %d, 1, 0, %p0;", |a, b, _| u32::from(real(a).partial_cmp(&real(b)).is_some_and(|order| order.is_ne()))),
        ("setp.geu.f32 %p0, %a, %b; selp.u32 %d, 1, 0, %p0;", |a, b, _| u32::from(real(a).partial_cmp(&real(b)).is_none_or(|order| order.is_ge()))),
        ("set.nan.u32.f32 %d, %a, %b;", |a, b, _| from_bits(|_| real(a).is_nan() || real(b).is_nan())),
        ("setp.lt.s32 %p0, %c, 0; setp.gt.or.u32 %p0|%p1, %a, %b, !%p0; selp.u32 %d, 1, 0, %p0; @%p1 add.u32 %d, %d, 2;", |a, b, c| {
            u32::from(a > b || !bit(c, 31)) + 2 * u32::from(a <= b || !bit(c, 31))
        }),
        ("mov.u32 %d, 0; AGAIN: setp.eq.u32 %p0, %a, 0; @%p0 bra DONE; shr.u32 %a, %a, 1; add.u32 %d, %d, 1; bra AGAIN; DONE:", |a, _, _| {
            32 - a.leading_zeros()
        }),
        ("rem.u32 %r0, %c, 3; mov.u32 %d, 0; CASES: .branchtargets ZERO, ONE, TWO; brx.idx %r0, CASES;
          ZERO: add.u32 %d, %d, 1; ONE: add.u32 %d, %d, 10; TWO: add.u32 %d, %d, 100;", |_, _, c| [111, 110, 100][c as usize % 3]),
    ]);
}

#[test]
fn state_spaces() {
    check_scalar(&[
        ("and.b32 %r0, %c, 3; mov.u64 %w0, primes; mad.wide.u32 %w0, %r0, 4, %w0; ld.const.u32 %d, [%w0];", |_, _, c| [2, 3, 5, 7][c as usize % 4]),
        (".local .align 16 .b8 frame[16]; st.local.v4.u32 [frame], {%a, %b, %c, 9}; cvta.local.u64 %w0, frame;
          and.b32 %r0, %c, 15; mad.wide.u32 %w0, %r0, 1, %w0; ld.s8 %d, [%w0];", |a, b, c| {
            [a, b, c, 9].map(u32::to_le_bytes).as_flattened()[c as usize % 16] as i8 as u32
        }),
        // Some lanes of one generic load read shared memory, and the others global memory.
        ("st.shared.u32 [%own_tile], %b; cvt.u64.u32 %w0, %own_tile; cvta.shared.u64 %w0, %w0; setp.lt.s32 %p0, %c, 0;
          selp.b64 %w0, %w0, %own_in, %p0; ld.u32 %d, [%w0];", |a, b, c| if bit(c, 31) { b } else { a }),
        (".shared .align 4 .b8 second[1024]; mov.u32 %r0, second; mad.lo.u32 %r0, %thread, 4, %r0; st.shared.u32 [%r0], %a;
          st.shared.u32 [%own_tile], %b; atom.shared.max.s32 %r1, [%r0], %c; ld.shared.u32 %d, [%r0]; sub.u32 %d, %d, %r1;", |a, _, c| {
            (a as i32).max(c as i32).wrapping_sub(a as i32) as u32
        }),
        ("ld.global.nc.v2.u16 {%h0, %h1}, [%own_in+2048]; mov.b32 %d, {%h1, %h0};", |_, _, c| c.rotate_left(16)),
        ("and.b32 %r0, %c, 4; cp.async.ca.shared.global [%own_tile], [%own_in], 4, %r0; cp.async.wait_all; ld.shared.u32 %d, [%own_tile];", |a, _, c| {
            if bit(c, 2) { a } else { 0 }
        }),
        ("cp.async.ca.shared.global [%own_tile], [%own_in+2048], 4, 3; cp.async.wait_all; ld.shared.u32 %d, [%own_tile];", |_, _, c| c & 0xff_ffff),
    ]);
}

#[test]
fn exchanges_between_threads() {
    /// Takes `%c` of a warp's lanes and the number of one lane.
    type Collective = fn(&[u32], usize) -> u32;
    let cases: [(&str, Collective); 9] = [
        ("shfl.sync.bfly.b32 %d, %c, 5, 31, -1;", |c, lane| c[lane ^ 5]),
        ("shfl.sync.idx.b32 %d, %c, %c, 0x181f, -1;", |c, lane| {
            c[lane / 8 * 8 + c[lane] as usize % 8]
        }),
        ("shfl.sync.up.b32 %d, %c, 3, 0x1000, -1;", |c, lane| {
            c[if lane % 16 < 3 { lane } else { lane - 3 }]
        }),
        ("shfl.sync.down.b32 %d|%p0, %c, 3, 31, -1; @!%p0 mov.u32 %d, 0;", |c, lane| {
            c.get(lane + 3).copied().unwrap_or(0)
        }),
        ("setp.lt.s32 %p0, %c, 0; vote.sync.ballot.b32 %d, !%p0, -1;", |c, _| {
            from_bits(|n| !bit(c[n as usize], 31))
        }),
        (
            "setp.lt.u32 %p0, %c, 0xf8000000; vote.sync.all.pred %p1, %p0, -1; selp.u32 %d, 1, 0, %p1;",
            |c, _| u32::from(c.iter().all(|&value| value < 0xf800_0000)),
        ),
        ("and.b32 %c, %c, 3; match.any.sync.b32 %d, %c, -1;", |c, lane| {
            from_bits(|n| c[n as usize] % 4 == c[lane] % 4)
        }),
        ("redux.sync.max.u32 %d, %c, -1;", |c, _| *c.iter().max().unwrap()),
        ("setp.lt.u32 %p0, %thread, 77; bar.red.popc.u32 %d, 0, %p0;", |_, _| 77),
    ];
    let (Some(probe), words) = (Probe::any(), operands()) else { return };
    for (code, expected) in cases {
        let warps = words[2 * THREADS..].chunks(32);
        let expected: Vec<_> =
            warps.flat_map(|c| (0..32).map(move |lane| expected(c, lane))).collect();
        assert_eq!(evaluate(&probe, code)[..THREADS], expected, "{code}");
    }
}
