// Decodes a whole group of quantised weights. Fetching is separate from unpacking, so that a kernel
// can compute while its loads are in flight. If the format and the group's place in its block are
// constants, the compiler merges the loads that the groups of a block share.
#pragma once

// The formats differ in the steps by which a group extends a chain.
enum Steps {
    // The group has signed codes and a scale.
    SIGNED,
    // The group also has an offset.
    OFFSET,
    // Each half of the group has a scale and an offset.
    HALVES,
};

constexpr __device__ Steps steps_of(Format format) { return format == Q6_K ? HALVES : format == Q8_0 || format >= IQ4_NL ? SIGNED : OFFSET; }

// The number of groups in the blocks of the K formats and of IQ4_XS.
constexpr u32 BLOCK_GROUPS = 8;
constexpr __device__ bool has_large_blocks(Format format) { return format == IQ4_XS || (format >= Q4_K && format <= Q6_K); }

// The fields that a group needs. Each format uses only some of them.
struct StoredGroup {
    uint4 low[2], high[2], header;
    u32 scale;
};

struct Scaling {
    Real scale, offset;
};

// Weight i is its half's scale times signed byte i, plus that half's offset. Only Q6_K has a second
// scaling of its own.
struct alignas(16) WeightGroup {
    u32 codes[GROUP / 4];
    Scaling halves[2];
};

INLINE u32 word_of(const uint4 &all, u32 i) { return i == 0 ? all.x : i == 1 ? all.y : i == 2 ? all.z : all.w; }

// Calls `work` with a format that takes these steps as a constant.
template <Steps STEPS, class Work> INLINE void with_format(Format format, Work work) {
    if (STEPS == HALVES) work(Q6_K);
    else if (STEPS == SIGNED) format == INT8 ? work(INT8) : format == Q8_0 ? work(Q8_0) : format == MXFP4 ? work(MXFP4) : format == IQ4_NL ? work(IQ4_NL) : work(IQ4_XS);
    else format == Q4_K ? work(Q4_K) : format == Q4_0 ? work(Q4_0) : format == Q5_K ? work(Q5_K) : format == Q5_0 ? work(Q5_0) : format == Q4_1 ? work(Q4_1) : work(Q5_1);
}

// Fetches the group `BLOCK_GROUPS * span + i` of a row.
INLINE void fetch_group(Format format, const Weights &weights, u32 row, u32 span, u32 i, StoredGroup &to) {
    if (has_large_blocks(format)) {
        u32 size = format == Q4_K ? 144 : format == Q5_K ? 176 : format == Q6_K ? 210 : 136;
        Block block = weights.block(row, span * size);
        if (format == IQ4_XS) {
            uint2 header = block.field<uint2>(0);
            to.header.x = header.x, to.header.y = header.y, to.low[0] = block.field<uint4>(8 + 16 * i);
            return;
        }
        u32 low = format == Q6_K ? i / 4 * 64 + i % 2 * GROUP : size - 128 + i / 2 * GROUP, high = format == Q6_K ? 128 + i / 4 * GROUP : 16;
        to.header = block.field<uint4>(format == Q6_K ? 192 : 0);
        if (format == Q6_K) to.scale = block.field<uint16_t>(208);
#pragma unroll
        for (u32 half = 0; half < 2; half++) {
            to.low[half] = block.field<uint4>(low + 16 * half);
            if (format != Q4_K) to.high[half] = block.field<uint4>(high + 16 * half);
        }
        return;
    }
    bool has_bytes = format == Q8_0 || format == INT8, has_fifth_bits = format == Q5_0 || format == Q5_1;
    u32 scale_bytes = format == MXFP4 ? 1 : format == Q4_1 || format == Q5_1 || format == INT8 ? 4 : 2;
    u32 codes = scale_bytes + 4 * has_fifth_bits, size = codes + (has_bytes ? 32 : 16);
    Block block = weights.block(row, span * BLOCK_GROUPS * size);
    block.start += i * size * PANEL_ROWS;
    to.scale = scale_bytes == 1 ? block.field<uint8_t>(0) : scale_bytes == 2 ? block.field<uint16_t>(0) : block.field<u32>(0);
    if (has_fifth_bits) to.high[0].x = block.field<u32>(scale_bytes);
    to.low[0] = block.field<uint4>(codes);
    if (has_bytes) to.low[1] = block.field<uint4>(codes + 16);
}

// Replaces the four nibbles in the low 16 bits with bytes of a table.
INLINE u32 look_up(u32 nibbles, u64 low, u64 high) {
    u32 indices = nibbles & 0x7777, sides = 0x3210 | (nibbles >> 1 & 0x4444);
    return __byte_perm(__byte_perm(low, low >> 32, indices), __byte_perm(high, high >> 32, indices), sides);
}

INLINE void unpack_codes(Format format, const StoredGroup &from, u32 i, u32 (&to)[GROUP / 4]) {
#pragma unroll
    for (u32 word = 0; word < GROUP / 4; word++) {
        u32 half = word / 4, low = word_of(from.low[half], word % 4), high = word_of(from.high[half], word % 4);
        // In the other formats, the high nibbles of the first 16 bytes are the second half.
        u32 both = word_of(from.low[0], word % 4);
        if (format == Q8_0 || format == INT8) {
            to[word] = low;
        } else if (format == Q6_K) {
            to[word] = (low >> i / 2 % 2 * 4 & NIBBLES) | (__funnelshift_r(high, high, i % 4 * 2 - 4) & 0x30303030);
        } else if (format == Q4_K || format == Q5_K) {
            to[word] = low >> i % 2 * 4 & NIBBLES;
            if (format == Q5_K) to[word] |= __funnelshift_r(high, high, i - 4) & 0x10101010;
        } else if (format >= IQ4_NL) {
            u64 first = format == MXFP4 ? MXFP4_LOW : IQ4_LOW, second = format == MXFP4 ? MXFP4_HIGH : IQ4_HIGH;
            to[word] = __byte_perm(look_up(both, first, second), look_up(both >> 16, first, second), half ? 0x7531 : 0x6420);
        } else {
            to[word] = both >> 4 * half & NIBBLES;
            // The multiplication moves each of four bits to the fifth place of its own byte.
            if (format >= Q5_0) to[word] |= (from.high[0].x >> 4 * word & 15) * 0x02040810 & 0x10101010;
        }
    }
}

INLINE Scaling unpack_scaling(Format format, const StoredGroup &from, u32 i, u32 half) {
    const uint4 &header = from.header;
    if (format == INT8) return {from_bits(from.scale), 0.0f};
    if (format == MXFP4) return {mxfp4_scale(from.scale), 0.0f};
    if (format == IQ4_XS) {
        u32 factor = (header.y >> 4 * i & 15) | (header.x >> (16 + 2 * i) & 3) << 4;
        return {convert_half(header.x) * from_integer((int)factor - 32), 0.0f};
    }
    if (format == Q4_K || format == Q5_K) {
        // Each of these words holds the 6-bit numbers of four groups.
        u32 scales = i < 4 ? header.y & 0x3f3f3f3f : (header.w & NIBBLES) | (header.y >> 2 & 0x30303030);
        u32 minima = i < 4 ? header.z & 0x3f3f3f3f : (header.w >> 4 & NIBBLES) | (header.z >> 2 & 0x30303030);
        return {convert_half(header.x) * from_count(scales >> i % 4 * 8 & 0xff), -convert_half(header.x >> 16) * from_count(minima >> i % 4 * 8 & 0xff)};
    }
    Real scale = convert_half(from.scale);
    if (format == Q6_K) scale = scale * from_integer((int8_t)(word_of(header, i / 2) >> (i % 2 * 2 + half) * 8));
    if (format == Q4_1 || format == Q5_1) return {scale, convert_half(from.scale >> 16)};
    return {scale, steps_of(format) == SIGNED ? Real(0) : (format == Q4_0 ? -8.0f : format == Q5_0 ? -16.0f : -32.0f) * scale};
}

// Unpacks what `fetch_group` has fetched for the same `i`.
INLINE WeightGroup unpack_group(Format format, const StoredGroup &from, u32 i) {
    WeightGroup group;
    unpack_codes(format, from, i, group.codes);
    group.halves[0] = unpack_scaling(format, from, i, 0), group.halves[1] = unpack_scaling(format, from, i, 1);
    return group;
}

// The floats of an `ActivationGroup`.
struct alignas(16) TokenScaling {
    Real scale, total, half_totals[2];

    static INLINE const TokenScaling &of(const ActivationGroup &group) { return *(const TokenScaling *)&group.scale; }
};

// Extends a chain by the integer sum of a group, or of one of its halves.
template <Steps STEPS> INLINE Real extend_chain(Real chain, Real sum, const Scaling &weights, const TokenScaling &token, u32 half) {
    chain = fused(weights.scale * token.scale, sum, chain);
    return STEPS == SIGNED ? chain : fused(weights.offset, STEPS == HALVES ? token.half_totals[half] : token.total, chain);
}
