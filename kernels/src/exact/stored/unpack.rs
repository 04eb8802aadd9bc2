//! Unpacks blocks of quantised weights into SIMD registers, straight from the file's bytes. Each
//! lane belongs to another row, and eight registers hold one group of 32 codes.
#![allow(unsafe_code, clippy::needless_range_loop)] // counted loops unroll into registers

use super::{
    format::{GROUP, IQ4_CODES, MXFP4_CODES, WeightFormat},
    words::{RowCursor, Words},
};

const NIBBLES: u32 = 0x0f0f_0f0f;
/// The amount that is added to the codes of MXFP4, because products of small unsigned codes take
/// half the instructions of signed ones without VNNI. The kernels subtract it from the integer sums.
pub(super) const MXFP4_BIAS: i8 = 12;
const BIASED_MXFP4_CODES: [i8; 16] = {
    let (mut codes, mut i) = (MXFP4_CODES, 0);
    while i < codes.len() {
        codes[i] += MXFP4_BIAS;
        i += 1;
    }
    codes
};

/// One group of several rows, with the values of [`super::format::WeightGroup`].
#[derive(Clone, Copy)]
pub(super) struct Unpacked<W> {
    pub(super) codes: [W; 8],
    pub(super) scales: [W; 2],
    /// The offsets, which are arbitrary in a format that has none.
    pub(super) offsets: [W; 2],
}

/// The receiver of a row's groups, in ascending order.
pub(super) trait GroupSink<W> {
    /// Prefetches later weights while `bytes` bytes of each row, at most 64, are read at `at`.
    fn prefetch(&mut self, at: RowCursor, bytes: usize);
    fn take(&mut self, format: WeightFormat, group: Unpacked<W>);
}

impl<W: Words> Unpacked<W> {
    #[inline(always)]
    pub(super) const fn uniform(codes: [W; 8], scale: W, offset: W) -> Self {
        Self { codes, scales: [scale; 2], offsets: [offset; 2] }
    }
}

/// Unpacks one block of weights. The layouts are those of [`WeightFormat::group`].
///
/// # Safety
/// `at` must point to a whole block in each of `W::ROWS` rows.
#[inline(always)]
pub(super) unsafe fn block<W: Words>(
    sink: &mut impl GroupSink<W>,
    format: WeightFormat,
    at: RowCursor,
) {
    use WeightFormat::{Q4_0, Q4_1, Q4K, Q5_0, Q5_1, Q5K, Q6K, Q8_0};
    // SAFETY: each function reads only one block of its format.
    unsafe {
        match format {
            Q8_0 => {
                sink.prefetch(at, 34);
                let scale = at.load::<W>(0)[0].halves_to_floats()[0];
                sink.take(format, Unpacked::uniform(at.load_group(2), scale, scale));
            }
            WeightFormat::Int8 => {
                sink.prefetch(at, 36);
                let scale = at.load::<W>(0)[0];
                sink.take(format, Unpacked::uniform(at.load_group(4), scale, scale));
            }
            Q4_0 | Q4_1 | Q5_0 | Q5_1 => small_block(sink, format, at),
            Q4K | Q5K => k_block(sink, format, at),
            Q6K => q6k_block(sink, at),
            WeightFormat::Iq4Nl => {
                sink.prefetch(at, 18);
                let scale = at.load::<W>(0)[0].halves_to_floats()[0];
                sink.take(format, table_group(&IQ4_CODES, at.load(2), scale));
            }
            WeightFormat::Iq4Xs => iq4_xs_block(sink, at),
            WeightFormat::Mxfp4 => {
                sink.prefetch(at, 17);
                let scale = mxfp4_scales(at.load::<W>(0)[0]);
                sink.take(format, table_group(&BIASED_MXFP4_CODES, at.load(1), scale));
            }
            _ => unreachable!("the weights are quantised"),
        }
    }
}

/// Unpacks a block of Q4_0, Q4_1, Q5_0 or Q5_1.
///
/// # Safety
/// `at` must point to such a block in each of `W::ROWS` rows.
#[inline(always)]
unsafe fn small_block<W: Words>(sink: &mut impl GroupSink<W>, format: WeightFormat, at: RowCursor) {
    let bytes = format.block().1;
    sink.prefetch(at, bytes);
    // SAFETY: both loads lie within the block, which is longer than 16 bytes.
    let (header, packed) = unsafe { (at.load::<W>(0), at.load::<W>(bytes - 16)) };
    let [scale, minimum] = header[0].halves_to_floats();
    let mut codes = [W::splat(0); 8];
    for j in 0..4 {
        (codes[j], codes[4 + j]) = (packed[j].and(NIBBLES), packed[j].shift_right(4).and(NIBBLES));
    }
    let (high, offset) = match format {
        WeightFormat::Q4_0 => (None, scale.mul(W::splat_float(-8.0))),
        WeightFormat::Q4_1 => (None, minimum),
        WeightFormat::Q5_0 => (
            Some(header[0].shift_right(16).or(header[1].shift_left(16))),
            scale.mul(W::splat_float(-16.0)),
        ),
        _ => (Some(header[1]), minimum),
    };
    if let Some(high) = high {
        for j in 0..8 {
            codes[j] = codes[j].or(high.spread_nibble(j));
        }
    }
    sink.take(format, Unpacked::uniform(codes, scale, offset));
}

/// Unpacks a block of IQ4_XS.
///
/// # Safety
/// `at` must point to such a block in each of `W::ROWS` rows.
#[inline(always)]
unsafe fn iq4_xs_block<W: Words>(sink: &mut impl GroupSink<W>, at: RowCursor) {
    // SAFETY: the header lies within the block.
    let [first, mut low, ..] = unsafe { at.load::<W>(0) };
    let (scale, mut high) = (first.halves_to_floats()[0], first.shift_right(12));
    for group in 0..8 {
        if group % 2 == 0 {
            sink.prefetch(at.advanced(17 * group), 34);
        }
        let factor = low.and(15).or(high.and(0x30)).to_floats().add(W::splat_float(-32.0));
        // SAFETY: the last 128 bytes of the block hold the nibbles of all eight groups.
        let nibbles = unsafe { at.load(8 + 16 * group) };
        sink.take(WeightFormat::Iq4Xs, table_group(&IQ4_CODES, nibbles, scale.mul(factor)));
        (low, high) = (low.shift_right(4), high.shift_right(2));
    }
}

/// Converts the E8M0 scale in the lowest byte of each word as [`WeightFormat::group`] does.
#[inline(always)]
fn mxfp4_scales<W: Words>(words: W) -> W {
    let (byte, one) = (words.and(255), W::splat(1));
    let normal = byte.max_integers(one).add_integers(W::splat(u32::MAX)).shift_left(23);
    // The two subnormal scales are below all normal ones.
    normal.max_integers(byte.and(1).add_integers(one).shift_left(21))
}

/// Unpacks a group whose nibbles are indices into a table of codes.
#[inline(always)]
fn table_group<W: Words>(table: &[i8; 16], nibbles: [W; 4], scale: W) -> Unpacked<W> {
    let mut codes = [scale; 8];
    for j in 0..4 {
        codes[j] = nibbles[j].and(NIBBLES).look_up(table);
        codes[4 + j] = nibbles[j].shift_right(4).and(NIBBLES).look_up(table);
    }
    Unpacked::uniform(codes, scale, scale)
}

/// Unpacks a block of Q4_K or Q5_K.
///
/// # Safety
/// `at` must point to such a block in each of `W::ROWS` rows.
#[inline(always)]
unsafe fn k_block<W: Words>(sink: &mut impl GroupSink<W>, format: WeightFormat, at: RowCursor) {
    let (bytes, has_high_bits) = (format.block().1, format == WeightFormat::Q5K);
    // SAFETY: the header and the high bits lie within the block.
    let ([factors, a, b, c], mut high) = unsafe { (at.load::<W>(0), at.load_group::<W>(16)) };
    let [scale, minimum] = factors.halves_to_floats();
    let minimum = minimum.mul(W::splat_float(-1.0));
    // Each of these words has the 6-bit values of four groups.
    let (mut scales, mut minima) = (a.and(0x3f3f_3f3f), b.and(0x3f3f_3f3f));
    for pair in 0..4 {
        if pair == 2 {
            scales = c.and(NIBBLES).or(a.shift_right(2).and(0x3030_3030));
            minima = c.shift_right(4).and(NIBBLES).or(b.shift_right(2).and(0x3030_3030));
        }
        sink.prefetch(at.advanced(pair * bytes / 4), bytes / 4);
        // SAFETY: the last 128 bytes of the block hold the low bits of all four pairs.
        let packed = unsafe { at.load_group::<W>(bytes - 128 + pair * GROUP) };
        for nibble in 0..2 {
            let mut codes = packed;
            for j in 0..8 {
                codes[j] = codes[j].shift_right(4 * nibble).and(NIBBLES);
                if has_high_bits {
                    codes[j] = codes[j].or(high[j].shift_left(4 - nibble).and(0x1010_1010));
                }
            }
            sink.take(
                format,
                Unpacked::uniform(
                    codes,
                    scale.mul(scales.and(255).to_floats()),
                    minimum.mul(minima.and(255).to_floats()),
                ),
            );
            (scales, minima) = (scales.shift_right(8), minima.shift_right(8));
        }
        for j in 0..8 {
            high[j] = high[j].shift_right(2);
        }
    }
}

/// Unpacks a block of Q6_K.
///
/// # Safety
/// `at` must point to such a block in each of `W::ROWS` rows.
#[inline(always)]
unsafe fn q6k_block<W: Words>(sink: &mut impl GroupSink<W>, at: RowCursor) {
    // SAFETY: both loads lie within the block's 210 bytes.
    let (scales, last) = unsafe { (at.load::<W>(192), at.load::<W>(194)[3]) };
    let scale = last.halves_to_floats()[1];
    for half in 0..2 {
        // SAFETY: the low bits take the first 128 bytes, and the high bits the next 64.
        let (low, high) = unsafe {
            (
                [at.load_group::<W>(64 * half), at.load_group(64 * half + GROUP)],
                at.load_group::<W>(128 + half * GROUP),
            )
        };
        let (first, second) = (scales[2 * half], scales[2 * half + 1]);
        sink.prefetch(at.advanced(105 * half), 53);
        q6k_group(sink, 0, &low[0], &high, scale, first);
        q6k_group(sink, 1, &low[1], &high, scale, first.shift_right(16));
        sink.prefetch(at.advanced(105 * half + 53), 52);
        q6k_group(sink, 2, &low[0], &high, scale, second);
        q6k_group(sink, 3, &low[1], &high, scale, second.shift_right(16));
    }
}

/// Unpacks one quarter of half a Q6_K block. The lowest two bytes of `scales` belong to it.
#[inline(always)]
fn q6k_group<W: Words>(
    sink: &mut impl GroupSink<W>,
    quarter: usize,
    low: &[W; 8],
    high: &[W; 8],
    scale: W,
    scales: W,
) {
    let mut codes = *low;
    for j in 0..8 {
        let high =
            if quarter < 3 { high[j].shift_left(4 - 2 * quarter) } else { high[j].shift_right(2) };
        codes[j] = low[j].shift_right(quarter / 2 * 4).and(NIBBLES).or(high.and(0x3030_3030));
    }
    let (mut factors, mut offsets) = ([scale; 2], [scale; 2]);
    for i in 0..2 {
        factors[i] = scale.mul(scales.shift_left(24 - 8 * i).shift_right_signed(24).to_floats());
        offsets[i] = factors[i].mul(W::splat_float(-32.0));
    }
    sink.take(WeightFormat::Q6K, Unpacked { codes, scales: factors, offsets });
}
