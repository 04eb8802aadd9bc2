// The Gated DeltaNet of `kernels/src/exact/delta.rs`, in three steps. Only the second is sequential in the tokens.
//
// The columns of a head's matrix S are independent, so the recurrence gives each a thread, which keeps it while all
// tokens of a chunk pass. A token's correction needs the whole chain u = S^T k over the column. No division of the
// work can therefore take less than one dependent FMA per row, which is 512 cycles for 128 rows.
//
// Roofline: a thread issues four operations per row, so one warp keeps a scheduler busy for exactly that time, and
// also loads three broadcast values from shared memory. A long chunk is thus fastest with one warp on each
// multiprocessor, and 32 heads of 128 columns occupy 128 of them. Decoding reads and writes each state once, and
// is limited by memory bandwidth.
#pragma once

constexpr u32 DELTA_WIDTH_MAX = 256;
// The key width of the published models, whose columns fit in registers.
constexpr u32 USUAL_KEY_WIDTH = 128;

// The first columns of a head's inputs, and the constants of its decay.
struct DeltaHead {
    u32 channels[3], gate, beta, decay;
    float rate, bias;
};

struct DeltaNet {
    const DeltaHead *heads;
    // Each head has a row with the weights of its norm, followed by those of its convolution, tap by tap.
    View weights;
    u32 key_width, value_width, taps;
    float epsilon;

    INLINE u32 count() const { return weights.rows; }
    INLINE u32 channels() const { return 2 * key_width + value_width; }
    // A state has the CPU's layout: S in panels of 16 columns, and then the convolution's last inputs.
    INLINE u32 matrix_floats() const { return key_width * ((value_width + LANES - 1) / LANES * LANES); }
};

// The rows of one sequence, and its range in the list of states. The first of those is read unless the sequence
// is new, and the others are written.
struct RecurrentSequence {
    u32 first_row, rows, is_new, first_state, end_state;
};

struct States {
    const RecurrentSequence *sequences;
    // The sequence of each row.
    const u32 *owners;
    // Each state has the number of its sequence's rows that precede it, followed by its pages.
    const u32 *list;
    View cache;
    u32 pages, first_slot, slot_floats, slots_per_page;

    INLINE u32 rows_before(u32 state) const { return list[state * (1 + pages)]; }
    INLINE Real *of_head(u32 state, u32 head) const {
        u32 slot = first_slot + head;
        return cache.row(list[state * (1 + pages) + 1 + slot / slots_per_page]) + slot % slots_per_page * slot_floats;
    }
};

// Half a warp convolves the query, the key or the value of one token and head, and saves the convolution's inputs
// in the states that follow this token. `features` has a row for each token and head, which gets these three,
// the strength and the decay.
EXACT_KERNEL exact_delta_features(DeltaNet net, States states, View x, View features) {
    HalfWarp half(3 * features.rows);
    if (half.is_warp_idle) return;
    u32 part = half.item % 3, head = half.item / 3 % net.count(), row = half.item / 3 / net.count();
    u32 first = part * net.key_width, width = part < 2 ? net.key_width : net.value_width, channels = net.channels();
    RecurrentSequence sequence = states.sequences[states.owners[row]];
    const DeltaHead &of = net.heads[head];
    u32 token = row - sequence.first_row, kept = net.taps - 1;
    const Real *inputs = x.row(sequence.first_row) + of.channels[part], *taps = net.weights.row(head) + net.value_width + first;
    const Real *history = states.of_head(sequence.first_state, head) + net.matrix_floats() + first;
    auto input = [&](u32 tap, u32 i) {
        u32 at = token + tap;
        return at >= kept ? inputs[(u64)(at - kept) * x.stride + i] : sequence.is_new ? Real(0) : history[at * channels + i];
    };
    Real *own = features.row(half.item / 3), *vector = own + first;
    Real squares = half.piece_sum(0, width, [&](u32 i, Real sum) {
        Real convolved = 0;
        for (u32 tap = 0; tap < net.taps; tap++) convolved = fused(taps[tap * channels + i], input(tap, i), convolved);
        Real feature = vector[i] = convolved * sigmoid(convolved);
        return fused(feature, feature, sum);
    });
    if (!half.exists) return;
    if (part < 2) {
        Real factor = 1 / root(squares + 1e-6f) * (part == 0 ? 1 / root(from_count(width)) : Real(1));
        half.each(0, width, [&](u32 i) { vector[i] = vector[i] * factor; });
    } else if (half.lane == 0) {
        own[channels] = logistic(x.row(row)[of.beta]), own[channels + 1] = state_decay(of.rate, x.row(row)[of.decay] + of.bias);
    }
    for (u32 state = sequence.first_state + 1; state < sequence.end_state; state++) {
        if (states.rows_before(state) != token + 1) continue;
        Real *to = states.of_head(state, head) + net.matrix_floats() + first;
        for (u32 tap = 0; tap < kept; tap++) half.each(0, width, [&](u32 i) { to[tap * channels + i] = input(tap + 1, i); });
    }
}

// A thread's column of S in its registers.
struct RegisterColumn {
    Real values[USUAL_KEY_WIDTH];

    INLINE u32 rows() const { return USUAL_KEY_WIDTH; }
    template <class Work> INLINE void each(Work work) {
#pragma unroll
        for (u32 row = 0; row < USUAL_KEY_WIDTH; row++) work(row, values[row]);
    }
};

// A column of any height in shared memory, beside those of the other threads of one warp.
struct SharedColumn {
    Real (*values)[32];
    u32 height;

    INLINE u32 rows() const { return height; }
    template <class Work> INLINE void each(Work work) {
#pragma unroll 8
        for (u32 row = 0; row < height; row++) work(row, values[row][threadIdx.x]);
    }
};

// Advances a column by the tokens whose queries and keys are in `staged`. One pass updates it, and gives both the
// token's output and the next token's u. The first token's value is at `value`, and its strength and decay are at `gates`.
template <class Column> INLINE void advance(Column &column, const Real *staged, u32 tokens, const Real *value, const Real *gates, u32 step, Real *out, u32 out_step) {
    u32 rows = column.rows();
    Real recalled = 0, v = *value, beta = gates[0], decay = gates[1];
    column.each([&](u32 row, Real &s) { recalled = fused(staged[rows + row], s, recalled); });
#pragma unroll 1
    for (u32 token = 0; token < tokens; token++) {
        u32 later = min(token + 1, tokens - 1);
        const Real *query = staged + 2 * rows * token, *key = query + rows, *next = staged + 2 * rows * later + rows;
        Real delta = beta * (v - decay * recalled), factor = decay, output = 0;
        // The pass hides the latency of the next token's loads.
        v = value[(u64)later * step], beta = gates[(u64)later * step], decay = gates[(u64)later * step + 1], recalled = 0;
        column.each([&](u32 row, Real &s) {
            Real updated = s = fused(key[row], delta, factor * s);
            output = fused(query[row], updated, output), recalled = fused(next[row], updated, recalled);
        });
        out[(u64)token * out_step] = output;
    }
}

// The grid is (parts of a head with `columns` columns) x heads x sequences. All threads fetch the queries and keys of
// a segment of tokens, and the first `columns` threads compute.
template <class Column, u32 STAGED> INLINE void recur(Column &column, Real (&staged)[STAGED], const DeltaNet &net, const States &states, const View &features, u32 columns, const View &out) {
    RecurrentSequence sequence = states.sequences[blockIdx.z];
    u32 head = blockIdx.y, own = blockIdx.x * columns + threadIdx.x, pair = 2 * column.rows(), step = net.count() * features.stride;
    u32 offset = own / LANES * LANES * column.rows() + own % LANES;
    bool computes = threadIdx.x < columns && own < net.value_width;
    if (computes) {
        const Real *from = states.of_head(sequence.first_state, head) + offset;
        if (sequence.is_new) column.each([&](u32, Real &s) { s = 0; });
        else column.each([&](u32 row, Real &s) { s = from[row * LANES]; });
    }
#pragma unroll 1
    for (u32 state = sequence.first_state + 1, done = 0; state < sequence.end_state; state++) {
#pragma unroll 1
        for (u32 end = states.rows_before(state); done < end;) {
            u32 tokens = min(STAGED / pair, end - done), row = sequence.first_row + done;
            const Real *first = features.row(row * net.count() + head);
#pragma unroll 8
            for (u32 n = threadIdx.x; n < tokens * pair; n += THREADS) staged[n] = first[(u64)(n / pair) * step + n % pair];
            __syncthreads();
            if (computes) advance(column, staged, tokens, first + pair + own, first + net.channels(), step, out.row(row) + head * net.value_width + own, out.stride);
            __syncthreads();
            done += tokens;
        }
        if (!computes) continue;
        Real *to = states.of_head(state, head) + offset;
        column.each([&](u32 row, Real &s) { to[row * LANES] = s; });
    }
}

struct RecurrenceMemory {
    alignas(16) Real staged[32 * 2 * USUAL_KEY_WIDTH];
};

EXACT_KERNEL exact_delta_recurrence(DeltaNet net, States states, View features, u32 columns, View out) {
    BLOCK_SHARED(RecurrenceMemory, memory);
    RegisterColumn column;
    recur(column, memory.staged, net, states, features, columns, out);
}

struct GeneralRecurrenceMemory {
    Real staged[6 * 2 * DELTA_WIDTH_MAX], matrix[DELTA_WIDTH_MAX][32];
};

// The recurrence for any key width. `columns` must be 32.
EXACT_KERNEL exact_delta_recurrence_general(DeltaNet net, States states, View features, u32 columns, View out) {
    BLOCK_SHARED(GeneralRecurrenceMemory, memory);
    SharedColumn column = {memory.matrix, net.key_width};
    recur(column, memory.staged, net, states, features, columns, out);
}

// Half a warp applies the RMSNorm and the SiLU gate to the output of one token and head, in place.
EXACT_KERNEL exact_delta_output(DeltaNet net, View x, View out) {
    HalfWarp half(out.rows * net.count());
    if (half.is_warp_idle) return;
    u32 row = half.item / net.count(), head = half.item % net.count(), width = net.value_width;
    const Real *gates = x.row(row) + net.heads[head].gate, *weights = net.weights.row(head);
    Real *own = out.row(row) + head * width;
    Real squares = half.sum(width, [&](u32 i, Real sum) { return fused(own[i], own[i], sum); });
    Real factor = 1 / root(squares / from_count(width) + net.epsilon);
    half.each(0, width, [&](u32 i) { own[i] = gates[i] * sigmoid(gates[i]) * (own[i] * factor * weights[i]); });
}
