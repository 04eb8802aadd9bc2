// The gates and caps of extended layers, and the arrangement of their attention's inputs
// (`kernels/src/exact/gates.rs` and `compute/model/src/plan/extended.rs`).
//
// Roofline: each kernel reads and writes a value once, so memory bandwidth is its limit. Every grid is
// rows x 256-column strips.
#pragma once

INLINE u32 strip_column() { return blockIdx.y * THREADS + threadIdx.x; }

// Replaces each value x with cap * tanh(x / cap). `rate` is -2 / cap.
EXACT_KERNEL exact_soft_cap(View x, float cap, float rate) {
    u32 column = strip_column();
    if (column >= x.columns) return;
    Real &value = x.row(blockIdx.x)[column], e = exponential(magnitude(value) * rate), size = (1 - e) / (1 + e) * cap;
    value = value < 0 ? 0 - size : size;
}

// Multiplies each row by the logistic function of its gate.
EXACT_KERNEL exact_gate_rows(View x, const Real *gates) {
    u32 column = strip_column();
    if (column < x.columns) x.row(blockIdx.x)[column] = x.row(blockIdx.x)[column] * logistic(gates[blockIdx.x]);
}

// Multiplies each row by the factor of the period in which its position lies.
EXACT_KERNEL exact_scale_queries(View x, const u32 *positions, const Real *factors, u32 period) {
    u32 column = strip_column();
    if (column < x.columns) x.row(blockIdx.x)[column] = x.row(blockIdx.x)[column] * factors[positions[blockIdx.x] / period];
}

// Multiplies the outputs of heads by the sigmoids of their gates. In `projected`, a gate follows each head's query.
EXACT_KERNEL exact_gate_heads(View x, View projected, u32 width) {
    u32 column = strip_column();
    if (column >= x.columns) return;
    Real &value = x.row(blockIdx.x)[column];
    value = value * sigmoid(projected.row(blockIdx.x)[column + (column / width + 1) * width]);
}

// Writes each row's queries, keys and values side by side. The query of head h starts at column
// `h * pitch` of `queries`.
EXACT_KERNEL exact_arrange(View queries, u32 width, u32 pitch, View keys, View values, View to) {
    u32 column = strip_column(), row = blockIdx.x, first_value = to.columns - values.columns, first_key = first_value - keys.columns;
    if (column >= to.columns) return;
    const Real *from = column >= first_value ? values.row(row) + (column - first_value)
                       : column >= first_key ? keys.row(row) + (column - first_key)
                                             : queries.row(row) + (column / width * pitch + column % width);
    to.row(row)[column] = *from;
}
