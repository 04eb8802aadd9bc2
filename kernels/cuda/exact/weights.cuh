// Weights in their file's format, which kernels decode four at a time. The blocks are those of
// `kernels/src/exact/stored/format.rs`.
//
// Weights in f32 are stored row by row. All others are stored in panels of 32 rows, in which each
// field of a block is followed by the same field of the other rows (`kernels/src/gpu/exact/weights.rs`).
// A warp whose lanes take one row each therefore reads every field with one aligned, coalesced load.
#pragma once

// No file has the format INT8, which is that of requantised weights.
enum Format : u32 { F32, F16, BF16, Q4_0, Q4_1, Q5_0, Q5_1, Q8_0, Q4_K, Q5_K, Q6_K, IQ4_NL, IQ4_XS, MXFP4, INT8 };

// The number of consecutive weights or activations that are quantised together.
constexpr u32 GROUP = 32;
constexpr u32 PANEL_ROWS = 32;

// One row's block in a panel. Offsets are those of the block in a file.
struct Block {
    const uint8_t *start;
    u32 lane;

    template <class T> INLINE const T &field(u32 offset) const { return ((const T *)(start + offset * PANEL_ROWS))[lane]; }

    // Returns the value at byte `at` of the consecutive 16-byte fields that start at `offset`.
    template <class T> INLINE T part(u32 offset, u32 at) const { return *(const T *)((const uint8_t *)&field<uint4>(offset + at / 16 * 16) + at % 16); }
};

struct Weights {
    const uint8_t *bytes;
    u32 rows, columns, row_bytes;
    Format format;

    INLINE const u32 *f32_row(u32 row) const { return (const u32 *)(bytes + (u64)row * row_bytes); }

    // Returns the block that starts at this byte of a row.
    INLINE Block block(u32 row, u32 offset) const { return {bytes + ((u64)(row / PANEL_ROWS) * row_bytes + offset) * PANEL_ROWS, row % PANEL_ROWS}; }
};

// Consecutive rows of a product that use one expert's weights. The experts' matrices follow each
// other, and each starts a new panel.
struct Segment {
    u32 expert, first_row, rows;
};

// Restricts a product to the segment `blockIdx.z`, unless there are no segments, and returns its
// first row.
INLINE u32 enter_segment(const Segment *segments, Weights &weights, View &out) {
    if (!segments) return 0;
    Segment own = segments[blockIdx.z];
    u32 padded = weights.format == F32 ? weights.rows : (weights.rows + PANEL_ROWS - 1) / PANEL_ROWS * PANEL_ROWS;
    weights.bytes += (u64)own.expert * padded * weights.row_bytes;
    out.data = out.row(own.first_row), out.rows = own.rows;
    return own.first_row;
}

// Four consecutive quantised weights. Weight i is `scale` times signed byte i, plus `offset`.
struct Quad {
    u32 codes;
    Real scale, offset;
};

// Converts the IEEE half in the low 16 bits exactly.
INLINE Real from_half(u32 half) {
    u32 sign = (half & 0x8000) << 16, size = half & 0x7fff;
    u32 normal = (size << 13) + ((size >= 0x7c00 ? 255 - 31 : 127 - 15) << 23);
    return from_bits(sign | (size < 0x400 ? bits(from_count(size) * 0x1p-24f) : normal));
}

// Returns 2^(byte - 128), which is subnormal for the bytes 0 and 1.
INLINE Real mxfp4_scale(u32 byte) { return from_bits(byte < 2 ? 0x200000 << byte : (byte - 1) << 23); }

constexpr u32 NIBBLES = 0x0f0f0f0f;
// The signed codes for which the nibbles 0 to 7 and 8 to 15 stand, one in each byte.
constexpr u64 IQ4_LOW = 0xf6eaddcfbfad9881, IQ4_HIGH = 0x7159453526190d01, MXFP4_LOW = 0x0c08060403020100, MXFP4_HIGH = 0xf4f8fafcfdfeff00;

// Decodes weights `i..i + 4` of a block of Q4_0, Q4_1, Q5_0 or Q5_1.
INLINE Quad small_quad(Format format, const Block &block, u32 size, u32 i) {
    u32 codes = block.part<u32>(size - 16, i % 16) >> i / 16 * 4 & NIBBLES;
    // The multiplication moves each of four bits to the bottom of its own byte.
    if (format >= Q5_0) codes |= ((block.field<u32>(size - 20) >> i & 15) * 0x00204081 & 0x01010101) << 4;
    if (format == Q4_1 || format == Q5_1) return {codes, from_half(block.field<u32>(0)), from_half(block.field<u32>(0) >> 16)};
    Real scale = from_half(block.field<uint16_t>(0));
    return {codes, scale, (format == Q4_0 ? -8.0f : -16.0f) * scale};
}

// Decodes weights `i..i + 4` of a block of Q4_K or Q5_K.
INLINE Quad k_quad(Format format, const Block &block, u32 size, u32 i) {
    u32 group = i / GROUP, codes = block.part<u32>(size - 128, group / 2 * GROUP + i % GROUP) >> group % 2 * 4 & NIBBLES;
    if (format == Q5_K) codes |= (block.part<u32>(16, i % GROUP) >> group & 0x01010101) << 4;
    const uint8_t *header = (const uint8_t *)&block.field<uint4>(0), *packed = header + 4 + group;
    u32 scale = group < 4 ? packed[0] & 63 : (packed[4] & 15) | packed[-4] >> 6 << 4;
    u32 minimum = group < 4 ? packed[4] & 63 : packed[4] >> 4 | packed[0] >> 6 << 4;
    u32 halves = *(const u32 *)header;
    return {codes, from_half(halves) * from_count(scale), -from_half(halves >> 16) * from_count(minimum)};
}

// Decodes weights `i..i + 4` of a block of Q6_K.
INLINE Quad q6_quad(const Block &block, u32 i) {
    u32 half = i / 128, quarter = i / GROUP % 4;
    u32 low = block.part<u32>(0, 64 * half + quarter % 2 * GROUP + i % GROUP) >> quarter / 2 * 4 & NIBBLES;
    u32 high = block.part<u32>(128, half * GROUP + i % GROUP) >> 2 * quarter & 0x03030303;
    Real scale = from_half(block.field<uint16_t>(208)) * from_integer(block.part<int8_t>(192, i / 16));
    return {low | high << 4, scale, -32.0f * scale};
}

// Decodes weights `i..i + 4` of a block of IQ4_NL, IQ4_XS or MXFP4.
INLINE Quad table_quad(Format format, const Block &block, u32 i) {
    u32 group = i / GROUP, header_bytes = format == MXFP4 ? 1 : format == IQ4_NL ? 2 : 8;
    u32 nibbles = block.part<u32>(header_bytes, 16 * group + i % 16) >> i / 16 % 2 * 4, codes = 0;
    u64 low = format == MXFP4 ? MXFP4_LOW : IQ4_LOW, high = format == MXFP4 ? MXFP4_HIGH : IQ4_HIGH;
#pragma unroll
    for (u32 e = 0; e < 4; e++) codes |= (u32)((nibbles >> 8 * e & 8 ? high : low) >> 8 * (nibbles >> 8 * e & 7) & 0xff) << 8 * e;
    if (format == MXFP4) return {codes, mxfp4_scale(block.field<uint8_t>(0)), 0.0f};
    if (format == IQ4_NL) return {codes, from_half(block.field<uint16_t>(0)), 0.0f};
    uint2 header = block.field<uint2>(0);
    u32 factor = (header.y >> 4 * group & 15) | (header.x >> (16 + 2 * group) & 3) << 4;
    return {codes, from_half(header.x) * from_integer((int)factor - 32), 0.0f};
}

// Decodes the four quantised weights from a column on, which must be a multiple of 4.
INLINE Quad quad(Format format, const Weights &weights, u32 row, u32 column) {
    if (format >= IQ4_NL) {
        bool is_small = format != IQ4_XS;
        u32 offset = is_small ? column / GROUP * (format == MXFP4 ? 17 : 18) : column / 256 * 136;
        return table_quad(format, weights.block(row, offset), column % (is_small ? GROUP : 256));
    }
    if (format == Q6_K) return q6_quad(weights.block(row, column / 256 * 210), column % 256);
    if (format >= Q4_K) {
        u32 size = format == Q4_K ? 144 : 176;
        return k_quad(format, weights.block(row, column / 256 * size), size, column % 256);
    }
    if (format == Q8_0) {
        Block block = weights.block(row, column / GROUP * 34);
        return {block.part<u32>(2, column % GROUP), from_half(block.field<uint16_t>(0)), 0.0f};
    }
    u32 size = 18 + 2 * (format - Q4_0);
    return small_quad(format, weights.block(row, column / GROUP * size), size, column % GROUP);
}

// Reads the four values of a row in f32 from a column on, with +0 from column `end` on.
INLINE void load_four(const u32 *row, u32 column, u32 end, Real (&to)[4]) {
    const u32 *at = row + column;
    if (column + 4 <= end && (u64)at % 16 == 0) {
        uint4 all = *(const uint4 *)at;
        to[0] = from_bits(all.x), to[1] = from_bits(all.y), to[2] = from_bits(all.z), to[3] = from_bits(all.w);
    } else {
#pragma unroll
        for (u32 e = 0; e < 4; e++) to[e] = from_bits(column + e < end ? at[e] : 0);
    }
}

// Converts the four weights of a row from a column on to f32, with +0 from column `end` on. Unless
// the weights are in f32, `column` must be a multiple of 4, and so must `end` unless it is the end
// of the row, which is padded with zeros.
INLINE void widen(Format format, const Weights &weights, u32 row, u32 column, u32 end, Real (&to)[4]) {
    if (format == F32) {
        load_four(weights.f32_row(row), column, end, to);
    } else if (format <= BF16) {
        u64 all = column < end ? weights.block(row, 0).part<u64>(0, 2 * column) : 0;
#pragma unroll
        for (u32 e = 0; e < 4; e++) to[e] = format == F16 ? from_half(all >> 16 * e) : from_bits((u32)(all >> 16 * e) << 16);
    } else {
        Quad all = column < end ? quad(format, weights, row, column) : Quad{0, 0.0f, 0.0f};
#pragma unroll
        for (u32 e = 0; e < 4; e++) to[e] = all.scale * from_integer((int8_t)(all.codes >> 8 * e)) + all.offset;
    }
}
