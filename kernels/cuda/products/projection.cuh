// The argument of the tuned products, and the part of it that one block computes.
#pragma once

// A matrix of weights, with the bias of its outputs or null. An unused layer has no rows.
struct Layer {
    const uint8_t *bytes;
    const Real *bias;
    u32 rows;
};

struct Projection {
    // These matrices write consecutive columns of `out`.
    Layer layers[3];
    View out;
    // The tokens' activations, which are floats or quantised groups.
    const uint8_t *x;
    // The segments of a product with experts, or null.
    const Segment *segments;
    u32 x_row_bytes, terms, row_bytes;
    Format format;
    // Whether the chains of a quantised product continue from the values in `out`.
    u32 resumes;
};

// A block's tile, whose first output and first token both have the index 0. The numbers of rows and
// columns extend to the end of the matrices, and may exceed the tile.
template <u32 OUTPUTS, u32 TOKENS> struct Tile {
    static_assert(OUTPUTS % PANEL_ROWS == 0);
    Weights weights;
    const Real *bias;
    View out;
    const uint8_t *x;
    bool is_empty;

    INLINE Tile(const Projection &p) : out(p.out) {
        u32 first = blockIdx.y * OUTPUTS, column = 0;
        Layer layer = p.layers[0];
#pragma unroll
        for (u32 next = 1; next < 3; next++) {
            u32 padded = (layer.rows + OUTPUTS - 1) / OUTPUTS * OUTPUTS;
            if (first >= padded) first -= padded, column += layer.rows, layer = p.layers[next];
        }
        weights = {layer.bytes, layer.rows, p.terms, p.row_bytes, p.format};
        u32 top = blockIdx.x * TOKENS;
        x = p.x + (u64)(enter_segment(p.segments, weights, out) + top) * p.x_row_bytes;
        is_empty = top >= out.rows;
        weights.bytes += (u64)first * p.row_bytes, weights.rows -= first;
        bias = layer.bias ? layer.bias + first : nullptr;
        out = {out.row(top) + column + first, out.rows - top, weights.rows, out.stride};
    }

    INLINE bool has(u32 token, u32 output) const { return token < out.rows && output < out.columns; }

    INLINE Real start(const Projection &p, u32 token, u32 output) const { return p.resumes && has(token, output) ? out.row(token)[output] : Real(0); }

    INLINE void finish(u32 token, u32 output, Real result) const {
        if (has(token, output)) out.row(token)[output] = bias ? result + bias[output] : result;
    }
};
