// Weights in their file's format, which kernels decode four at a time. The layouts are those of
// `kernels/src/exact/stored/format.rs`. Blocks of quantised weights are aligned only to 2 bytes.
#pragma once

enum Format : u32 { F32, F16, BF16, Q4_0, Q4_1, Q5_0, Q5_1, Q8_0, Q4_K, Q5_K, Q6_K, IQ4_NL, IQ4_XS };

// The number of consecutive weights or activations that are quantised together.
constexpr u32 GROUP = 32;

struct Weights {
    const uint8_t *bytes;
    u32 rows, columns, row_bytes;
    Format format;

    INLINE const uint8_t *row(u32 index) const { return bytes + (u64)index * row_bytes; }
};

// Four consecutive quantised weights. Weight i is `scale` times signed byte i, plus `offset`.
struct Quad {
    u32 codes;
    Real scale, offset;
};

INLINE u32 load16(const uint8_t *at) { return *(const uint16_t *)at; }
INLINE u32 load32(const uint8_t *at) { return load16(at) | load16(at + 2) << 16; }

// Converts an IEEE half exactly.
INLINE Real from_half(u32 half) {
    u32 sign = (half & 0x8000) << 16, size = half & 0x7fff;
    u32 normal = (size << 13) + ((size >= 0x7c00 ? 255 - 31 : 127 - 15) << 23);
    return from_bits(sign | (size < 0x400 ? bits(from_count(size) * 0x1p-24f) : normal));
}
INLINE Real half_at(const uint8_t *at) { return from_half(load16(at)); }

constexpr u32 NIBBLES = 0x0f0f0f0f;

// Decodes weights `i..i + 4` of a block of Q4_0, Q4_1, Q5_0 or Q5_1.
INLINE Quad small_quad(Format format, const uint8_t *block, u32 size, u32 i) {
    u32 codes = load32(block + size - 16 + i % 16) >> i / 16 * 4 & NIBBLES;
    // The multiplication moves each of four bits to the bottom of its own byte.
    if (format >= Q5_0) codes |= ((load32(block + size - 20) >> i & 15) * 0x00204081 & 0x01010101) << 4;
    Real scale = half_at(block);
    return {codes, scale, format == Q4_0 ? -8.0f * scale : format == Q5_0 ? -16.0f * scale : half_at(block + 2)};
}

// Decodes weights `i..i + 4` of a block of Q4_K or Q5_K.
INLINE Quad k_quad(Format format, const uint8_t *block, u32 size, u32 i) {
    u32 group = i / GROUP, codes = load32(block + size - 128 + group / 2 * GROUP + i % GROUP) >> group % 2 * 4 & NIBBLES;
    if (format == Q5_K) codes |= (load32(block + 16 + i % GROUP) >> group & 0x01010101) << 4;
    const uint8_t *packed = block + 4 + group;
    u32 scale = group < 4 ? packed[0] & 63 : (packed[4] & 15) | packed[-4] >> 6 << 4;
    u32 minimum = group < 4 ? packed[4] & 63 : packed[4] >> 4 | packed[0] >> 6 << 4;
    return {codes, half_at(block) * from_count(scale), -half_at(block + 2) * from_count(minimum)};
}

// Decodes weights `i..i + 4` of a block of Q6_K.
INLINE Quad q6_quad(const uint8_t *block, u32 i) {
    u32 half = i / 128, quarter = i / GROUP % 4;
    u32 low = load32(block + 64 * half + quarter % 2 * GROUP + i % GROUP) >> quarter / 2 * 4 & NIBBLES;
    u32 high = load32(block + 128 + half * GROUP + i % GROUP) >> 2 * quarter & 0x03030303;
    Real scale = half_at(block + 208) * from_integer((int8_t)block[192 + i / 16]);
    return {low | high << 4, scale, -32.0f * scale};
}

// Decodes weights `i..i + 4` of a block of IQ4_NL or IQ4_XS.
INLINE Quad iq4_quad(Format format, const uint8_t *block, u32 i) {
    u32 group = i / GROUP, nibbles = load32(block + (format == IQ4_NL ? 2 : 8) + 16 * group + i % 16) >> i / 16 % 2 * 4, codes = 0;
#pragma unroll
    for (u32 e = 0; e < 4; e++) {
        // The two constants hold the 16 signed codes, one in each byte.
        u64 table = nibbles >> 8 * e & 8 ? 0x7159453526190d01ull : 0xf6eaddcfbfad9881ull;
        codes |= (u32)(table >> 8 * (nibbles >> 8 * e & 7) & 0xff) << 8 * e;
    }
    if (format == IQ4_NL) return {codes, half_at(block), 0.0f};
    u32 factor = (block[4 + group / 2] >> group % 2 * 4 & 15) | (load16(block + 2) >> 2 * group & 3) << 4;
    return {codes, half_at(block) * from_integer((int)factor - 32), 0.0f};
}

// Decodes the four quantised weights from a column on, which must be a multiple of 4.
INLINE Quad quad(Format format, const uint8_t *row, u32 column) {
    if (format >= IQ4_NL) {
        bool is_small = format == IQ4_NL;
        return iq4_quad(format, row + (is_small ? column / GROUP * 18 : column / 256 * 136), column % (is_small ? GROUP : 256));
    }
    if (format == Q6_K) return q6_quad(row + column / 256 * 210, column % 256);
    if (format >= Q4_K) {
        u32 size = format == Q4_K ? 144 : 176;
        return k_quad(format, row + column / 256 * size, size, column % 256);
    }
    if (format == Q8_0) {
        const uint8_t *block = row + column / GROUP * 34;
        return {load32(block + 2 + column % GROUP), half_at(block), 0.0f};
    }
    u32 size = 18 + 2 * (format - Q4_0);
    return small_quad(format, row + column / GROUP * size, size, column % GROUP);
}

INLINE Real from_sixteen_bits(Format format, u32 value) { return format == F16 ? from_half(value) : from_bits(value << 16); }

// Converts the four weights from a column on to f32, with +0 from column `end` on. For quantised
// weights, both numbers must be multiples of 4.
INLINE void widen(Format format, const uint8_t *row, u32 column, u32 end, Real (&to)[4]) {
    bool is_whole = column + 4 <= end;
    if (format == F32) {
        const u32 *at = (const u32 *)row + column;
        if (is_whole && (u64)at % 16 == 0) {
            uint4 all = *(const uint4 *)at;
            to[0] = from_bits(all.x), to[1] = from_bits(all.y), to[2] = from_bits(all.z), to[3] = from_bits(all.w);
        } else {
#pragma unroll
            for (u32 e = 0; e < 4; e++) to[e] = from_bits(column + e < end ? at[e] : 0);
        }
    } else if (format <= BF16) {
        const uint8_t *at = row + 2 * (u64)column;
        if (is_whole && (u64)at % 8 == 0) {
            u64 all = *(const u64 *)at;
#pragma unroll
            for (u32 e = 0; e < 4; e++) to[e] = from_sixteen_bits(format, all >> 16 * e & 0xffff);
        } else {
#pragma unroll
            for (u32 e = 0; e < 4; e++) to[e] = from_sixteen_bits(format, column + e < end ? load16(at + 2 * e) : 0);
        }
    } else {
        Quad all = is_whole ? quad(format, row, column) : Quad{0, 0.0f, 0.0f};
#pragma unroll
        for (u32 e = 0; e < 4; e++) to[e] = all.scale * from_integer((int8_t)(all.codes >> 8 * e)) + all.offset;
    }
}
