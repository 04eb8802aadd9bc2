//! The number formats of weight files, and the plain decoding of their bytes that defines them.
//! The quantised formats are those of GGUF.

/// The number of consecutive weights or activations that are decoded or quantised together.
pub(crate) const GROUP: usize = 32;

/// The signed codes for which the nibbles of IQ4_NL and IQ4_XS stand.
pub(super) const IQ4_CODES: [i8; 16] =
    [-127, -104, -83, -65, -49, -35, -22, -10, 1, 13, 25, 38, 53, 69, 89, 113];

/// The signed codes for which the nibbles of MXFP4 stand, which are twice their values in E2M1.
pub(super) const MXFP4_CODES: [i8; 16] = [0, 1, 2, 3, 4, 6, 8, 12, 0, -1, -2, -3, -4, -6, -8, -12];

/// The encoding of a tensor's values. The names of the quantised formats are GGUF's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WeightFormat {
    F32,
    F16,
    Bf16,
    Q4_0,
    Q4_1,
    Q5_0,
    Q5_1,
    Q8_0,
    Q4K,
    Q5K,
    Q6K,
    Iq4Nl,
    Iq4Xs,
    /// Blocks of an E8M0 scale and 32 values in E2M1. The low nibbles of a block's 16 bytes are the
    /// values 0 to 15, and the high nibbles are the others.
    Mxfp4,
    /// Groups that are quantised like activations, each with a scale in f32. No file has this format,
    /// which only [`crate::exact::PoolScope::requantise`] writes.
    Int8,
}

/// A group of quantised weights. Weight i is `scale · codes[i] + offset`, with the scale and offset
/// of its half of the group.
pub(super) struct WeightGroup {
    pub(super) codes: [i8; GROUP],
    pub(super) scales: [f32; 2],
    pub(super) offsets: [f32; 2],
}

impl WeightFormat {
    /// The formats of files.
    pub const ALL: [Self; 14] = [
        Self::F32,
        Self::F16,
        Self::Bf16,
        Self::Q4_0,
        Self::Q4_1,
        Self::Q5_0,
        Self::Q5_1,
        Self::Q8_0,
        Self::Q4K,
        Self::Q5K,
        Self::Q6K,
        Self::Iq4Nl,
        Self::Iq4Xs,
        Self::Mxfp4,
    ];

    /// Returns the number of weights in a block, and the block's size in bytes.
    #[inline(always)]
    #[must_use]
    pub const fn block(self) -> (usize, usize) {
        match self {
            Self::F32 => (1, 4),
            Self::F16 | Self::Bf16 => (1, 2),
            Self::Q4_0 | Self::Iq4Nl => (32, 18),
            Self::Q4_1 => (32, 20),
            Self::Q5_0 => (32, 22),
            Self::Q5_1 => (32, 24),
            Self::Q8_0 => (32, 34),
            Self::Q4K => (256, 144),
            Self::Q5K => (256, 176),
            Self::Q6K => (256, 210),
            Self::Iq4Xs => (256, 136),
            Self::Mxfp4 => (32, 17),
            Self::Int8 => (32, 36),
        }
    }

    #[must_use]
    pub const fn is_quantised(self) -> bool {
        self.block().0 > 1
    }

    /// Whether the groups of a quantised format have an offset.
    #[inline(always)]
    pub(super) const fn has_offset(self) -> bool {
        !self.is_signed() && !matches!(self, Self::Mxfp4)
    }

    /// Whether the SIMD kernels multiply the codes as signed bytes.
    #[inline(always)]
    pub(super) const fn is_signed(self) -> bool {
        matches!(self, Self::Q8_0 | Self::Iq4Nl | Self::Iq4Xs | Self::Int8)
    }

    /// Returns the size in bytes of a row of weights, or `None` if the row does not consist of
    /// whole blocks or its size overflows.
    #[must_use]
    pub const fn row_bytes(self, columns: usize) -> Option<usize> {
        let (weights, bytes) = self.block();
        if columns.is_multiple_of(weights) { (columns / weights).checked_mul(bytes) } else { None }
    }

    /// Decodes the group with this index from a row of quantised weights. All products of scales
    /// are exact in f32.
    #[inline(always)]
    #[allow(clippy::needless_range_loop)] // counted loops are vectorised
    pub(super) fn group(self, row: &[u8], index: usize) -> WeightGroup {
        let (weights, bytes) = self.block();
        let (block, index) =
            (&row[index * GROUP / weights * bytes..][..bytes], index % (weights / GROUP));
        let mut codes = [0; GROUP];
        let (scale, offset) = match self {
            Self::Q8_0 | Self::Int8 => {
                for i in 0..GROUP {
                    codes[i] = block[bytes - GROUP + i].cast_signed();
                }
                let is_half = self == Self::Q8_0;
                (
                    if is_half {
                        half_at(block, 0)
                    } else {
                        f32::from_le_bytes(block.as_chunks().0[0])
                    },
                    0.0,
                )
            }
            Self::Q4_0 | Self::Q4_1 | Self::Q5_0 | Self::Q5_1 => {
                for i in 0..GROUP / 2 {
                    let byte = block[bytes - 16 + i];
                    (codes[i], codes[16 + i]) =
                        ((byte & 15).cast_signed(), (byte >> 4).cast_signed());
                }
                if matches!(self, Self::Q5_0 | Self::Q5_1) {
                    let at = bytes - 20;
                    let high = u32::from_le_bytes([
                        block[at],
                        block[at + 1],
                        block[at + 2],
                        block[at + 3],
                    ]);
                    for i in 0..GROUP {
                        codes[i] |= if high & (1 << i) == 0 { 0 } else { 16 };
                    }
                }
                let scale = half_at(block, 0);
                match self {
                    Self::Q4_0 => (scale, -8.0 * scale),
                    Self::Q5_0 => (scale, -16.0 * scale),
                    _ => (scale, half_at(block, 2)),
                }
            }
            Self::Iq4Nl | Self::Iq4Xs => {
                let nibbles = &block[bytes - weights / 2 + index * GROUP / 2..][..GROUP / 2];
                for i in 0..GROUP / 2 {
                    (codes[i], codes[16 + i]) = (
                        IQ4_CODES[usize::from(nibbles[i] & 15)],
                        IQ4_CODES[usize::from(nibbles[i] >> 4)],
                    );
                }
                let mut scale = half_at(block, 0);
                if self == Self::Iq4Xs {
                    let low = (block[4 + index / 2] >> (index % 2 * 4)) & 15;
                    let high = (block[2 + index / 4] >> (index % 4 * 2)) & 3;
                    scale *= f32::from(low | (high << 4)) - 32.0;
                }
                (scale, 0.0)
            }
            Self::Mxfp4 => {
                for i in 0..GROUP / 2 {
                    (codes[i], codes[16 + i]) = (
                        MXFP4_CODES[usize::from(block[1 + i] & 15)],
                        MXFP4_CODES[usize::from(block[1 + i] >> 4)],
                    );
                }
                (mxfp4_scale(block[0]), 0.0)
            }
            Self::Q4K | Self::Q5K => {
                let low = &block[bytes - 128 + index / 2 * GROUP..][..GROUP];
                for i in 0..GROUP {
                    let high = if self == Self::Q5K { (block[16 + i] >> index) & 1 } else { 0 };
                    codes[i] = (((low[i] >> (index % 2 * 4)) & 15) | (high << 4)).cast_signed();
                }
                let [scale, minimum] = six_bit_scales(&block[4..16], index);
                (half_at(block, 0) * f32::from(scale), -half_at(block, 2) * f32::from(minimum))
            }
            Self::Q6K => {
                let (half, quarter) = (index / 4, index % 4);
                let low = &block[64 * half + quarter % 2 * GROUP..][..GROUP];
                let high = &block[128 + half * GROUP..][..GROUP];
                for i in 0..GROUP {
                    let (low, high) =
                        ((low[i] >> (quarter / 2 * 4)) & 15, (high[i] >> (2 * quarter)) & 3);
                    codes[i] = (low | (high << 4)).cast_signed();
                }
                let scale = half_at(block, 208);
                let first = scale * f32::from(block[192 + 2 * index].cast_signed());
                let second = scale * f32::from(block[193 + 2 * index].cast_signed());
                return WeightGroup {
                    codes,
                    scales: [first, second],
                    offsets: [-32.0 * first, -32.0 * second],
                };
            }
            Self::F32 | Self::F16 | Self::Bf16 => {
                unreachable!("only quantised weights have groups")
            }
        };
        WeightGroup { codes, scales: [scale; 2], offsets: [offset; 2] }
    }
}

/// Unpacks a group's scale and minimum from the 12 bytes in which a K-quant block stores eight of
/// each.
#[inline(always)]
fn six_bit_scales(packed: &[u8], index: usize) -> [u8; 2] {
    if index < 4 {
        return [packed[index] & 63, packed[index + 4] & 63];
    }
    let low = packed[index + 4];
    [(low & 15) | (packed[index - 4] >> 6 << 4), (low >> 4) | (packed[index] >> 6 << 4)]
}

/// Returns 2^(`byte` − 128), which is half the E8M0 scale because the codes are doubled. The bytes 0
/// and 1 give subnormal numbers. The byte 255 gives 2¹²⁷, as in llama.cpp, rather than NaN.
#[inline(always)]
fn mxfp4_scale(byte: u8) -> f32 {
    f32::from_bits(if byte < 2 { 1 << (21 + byte) } else { u32::from(byte - 1) << 23 })
}

#[inline(always)]
fn half_at(bytes: &[u8], at: usize) -> f32 {
    from_half(u16::from_le_bytes([bytes[at], bytes[at + 1]]))
}

/// Converts an IEEE half to f32 exactly. A subnormal half is converted through an integer, because
/// multiplying a subnormal f32 is very slow on some CPUs.
#[inline(always)]
pub(super) fn from_half(bits: u16) -> f32 {
    let (sign, magnitude) = (u32::from(bits & 0x8000) << 16, u32::from(bits & 0x7fff));
    let subnormal = (magnitude.cast_signed() as f32 / 16_777_216.0).to_bits();
    let bias: u32 = if magnitude >= 0x7c00 { 255 - 31 } else { 127 - 15 };
    let normal = (magnitude << 13).wrapping_add(bias << 23);
    f32::from_bits(sign | if magnitude < 0x400 { subnormal } else { normal })
}
