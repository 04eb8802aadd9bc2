// Converts weights of any format to INT8 for a product in int8 (protocol.md §2.9), so that each
// weight is quantised once, however many tokens the product has.
#pragma once

constexpr u32 INT8_BLOCK_BYTES = 4 + GROUP;

// Converts a group of a row to f32. Values beyond the matrix are +0.
INLINE void widen_group(const Weights &weights, u32 row, u32 group, Real (&to)[GROUP]) {
    auto floats = [&](Format format) {
#pragma unroll
        for (u32 i = 0; i < GROUP; i += 4) {
            Real four[4];
            widen(format, weights, row, group * GROUP + i, weights.columns, four);
            to[i] = four[0], to[i + 1] = four[1], to[i + 2] = four[2], to[i + 3] = four[3];
        }
    };
    if (row >= weights.rows) {
#pragma unroll
        for (Real &value : to) value = 0;
    } else if (weights.format <= BF16) {
        weights.format == BF16 ? floats(BF16) : weights.format == F16 ? floats(F16) : floats(F32);
    } else {
        WeightGroup all;
        auto unpack = [&](Format format) {
            StoredGroup stored;
            fetch_group(format, weights, row, group / BLOCK_GROUPS, group % BLOCK_GROUPS, stored);
            all = unpack_group(format, stored, group % BLOCK_GROUPS);
        };
        Steps steps = steps_of(weights.format);
        steps == SIGNED ? with_format<SIGNED>(weights.format, unpack) : steps == OFFSET ? with_format<OFFSET>(weights.format, unpack) : unpack(Q6_K);
#pragma unroll
        for (u32 i = 0; i < GROUP; i++) to[i] = all.halves[i / 16].scale * from_integer((int8_t)(all.codes[i / 4] >> i % 4 * 8)) + all.halves[i / 16].offset;
    }
}

// A warp converts 32 x 32 weights, and the grid is panels x strips of 256 columns. `to` has a row for
// each output, so it is the transpose unless the rows of the weights run along the terms.
EXACT_KERNEL exact_requantise(Weights weights, u32 along_terms, Weights to) {
    __shared__ Real squares[WARPS][PANEL_ROWS][GROUP + 1];
    u32 lane = own_lane(), panel = blockIdx.x, group = blockIdx.y * WARPS + own_warp();
    if (group * GROUP >= weights.columns) return;
    Real values[GROUP];
    widen_group(weights, panel * PANEL_ROWS + lane, group, values);
    if (!along_terms) {
#pragma unroll
        for (u32 i = 0; i < GROUP; i++) squares[own_warp()][lane][i] = values[i];
        __syncwarp();
#pragma unroll
        for (u32 i = 0; i < GROUP; i++) values[i] = squares[own_warp()][i][lane];
    }
    u32 largest = 0, codes[GROUP / 4];
#pragma unroll
    for (Real value : values) largest = max(largest, bits(value) & 0x7fffffff);
    Quantiser quantiser(largest);
#pragma unroll
    for (u32 word = 0; word < GROUP / 4; word++) {
        // The lowest byte of a rounded value is its code.
        auto rounded = [&](u32 e) { return bits(values[4 * word + e] * quantiser.factor + ROUNDER); };
        u32 four = __byte_perm(__byte_perm(rounded(0), rounded(1), 0x40), __byte_perm(rounded(2), rounded(3), 0x40), 0x5410);
        codes[word] = quantiser.is_usable ? four : 0;
    }
    Block block = to.block((along_terms ? panel : group) * PANEL_ROWS + lane, (along_terms ? group : panel) * INT8_BLOCK_BYTES);
    const_cast<u32 &>(block.field<u32>(0)) = bits(quantiser.scale_or_nan());
    const_cast<uint4 &>(block.field<uint4>(4)) = make_uint4(codes[0], codes[1], codes[2], codes[3]);
    const_cast<uint4 &>(block.field<uint4>(20)) = make_uint4(codes[4], codes[5], codes[6], codes[7]);
}
