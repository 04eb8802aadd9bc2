// The tensor core instructions on 8-bit integers, and the load of their operands from shared memory.
//
// The layouts follow the PTX manual, "Matrix Fragments for mma.m8n8k16", ".m16n8k16" and ".m16n8k32". Lane 4g + t holds the bytes
// 4t to 4t + 3 of row g of A and of column g of B, so each register, read lane by lane, is a row-major tile of 8 x 16 bytes.
// Register r of A is the tile at row 8 (r % 2) and depth 16 (r / 2), and register r of B is the tile at depth 16r. Register r of C
// and D holds row g + 8 (r / 2) and column 2t + r % 2.
#include "addresses.h"
#include "lanewise.h"
#include "memory.h"

namespace ptx {
namespace matrix {
constexpr u32 TILE_ROWS = 8, TILE_DEPTH = 16, TILE_BYTES = TILE_ROWS * TILE_DEPTH;

void require_whole_warp(u32 active) {
    if (active != ALL_LANES) throw Failure{ILLEGAL_INSTRUCTION, "only some lanes of a warp execute a matrix instruction"};
}

// The operands are the registers of D, A, B and C.
template <u32 ROWS, u32 DEPTH, class A, class B> void multiply(Warp &warp, const Instruction &step, u32 active) {
    constexpr u32 HALVES = ROWS / TILE_ROWS, STEPS = DEPTH / TILE_DEPTH, SUMS = 2 * HALVES;
    require_whole_warp(active);
    const Operand *d = step.operands, *a = d + SUMS, *b = a + HALVES * STEPS, *c = b + STEPS;
    // Floats hold these sums exactly, since 32 * 255 * 255 is less than 2^24, and most CPUs multiply them faster than integers.
    typedef float Row __attribute__((vector_size(TILE_ROWS * sizeof(float))));
    Row products[ROWS] = {};
    for (u32 tile = 0; tile < STEPS; tile++) {
        const u32 *words = warp.lanes(b[tile]);
        Row right[TILE_DEPTH];
        for (u32 t = 0; t < 4; t++) {
            typedef s32 Words __attribute__((vector_size(sizeof(Row))));
            Words gathered;
            for (u32 column = 0; column < TILE_ROWS; column++) gathered[column] = words[4 * column + t];
            for (u32 byte = 0; byte < 4; byte++) {
                Words values = gathered << (24 - 8 * byte) >> 24;
                right[4 * t + byte] = __builtin_convertvector(std::is_signed_v<B> ? values : values & 255, Row);
            }
        }
        for (u32 half = 0; half < HALVES; half++) {
            const A *bytes = (const A *)warp.lanes(a[tile * HALVES + half]);
            float left[TILE_BYTES];
            for (u32 n = 0; n < TILE_BYTES; n++) left[n] = bytes[n];
            for (u32 k = 0; k < TILE_DEPTH; k++)
                for (u32 row = 0; row < TILE_ROWS; row++) products[half * TILE_ROWS + row] += left[row * TILE_DEPTH + k] * right[k];
        }
    }
    u32 sums[SUMS][LANES];
    for (u32 r = 0; r < SUMS; r++) {
        const float *half = (const float *)&products[r / 2 * TILE_ROWS];
        const u32 *addends = warp.lanes(c[r]);
        FOR_LANES(lane) sums[r][lane] = addends[lane] + s32(half[2 * lane + r % 2]);
    }
    for (u32 r = 0; r < SUMS; r++) memcpy(warp.lanes(d[r]), sums[r], sizeof sums[r]);
}

// Lane 8m + g gives the address of row g of matrix m, and lane 4g + t receives word t of that row in register m. With `.trans`,
// lane 4g + t instead receives element g of the rows 2t and 2t + 1.
template <bool TRANSPOSES> void load(Warp &warp, const Instruction &step, u32 active) {
    require_whole_warp(active);
    u32 givers = ALL_LANES >> (LANES - TILE_ROWS * step.outputs);
    const Addresses rows(warp, step.space, step.operands[step.outputs], step.immediate, TILE_DEPTH, givers);
    if (rows.shared != givers) throw Failure{OUT_OF_BOUNDS, "a row of a matrix is not in shared memory"};
    rows.count(warp, false);
    for (u32 m = 0; m < step.outputs; m++) {
        const u32 *starts = rows.offsets + m * TILE_ROWS;
        u32 words[LANES], *to = warp.lanes(step.operands[m]);
        FOR_LANES(lane) words[lane] = starts[lane / 4] + lane % 4 * 4;
        races::record<races::Access::READ>(warp.index, ALL_LANES, words, 4);
        auto element = [&](u32 row, u32 column) -> u32 { return ((const u16 *)(memory::arena + starts[row]))[column]; };
        if (TRANSPOSES) FOR_LANES(lane) to[lane] = element(lane % 4 * 2, lane / 4) | element(lane % 4 * 2 + 1, lane / 4) << 16;
        else for (u32 row = 0; row < TILE_ROWS; row++) memcpy(to + 4 * row, memory::arena + starts[row], TILE_DEPTH);
    }
}

template <u32 ROWS, u32 DEPTH> Handler multiplier(Text a, Text b) {
    if (a == "s8") return b == "s8" ? multiply<ROWS, DEPTH, s8, s8> : multiply<ROWS, DEPTH, s8, u8>;
    return b == "s8" ? multiply<ROWS, DEPTH, u8, s8> : multiply<ROWS, DEPTH, u8, u8>;
}

void append_fragment(Decoder &decoder, size_t argument, size_t registers, std::vector<Operand> &operands) {
    std::vector<Text> names = Decoder::elements(decoder.argument(argument));
    if (names.size() != registers) reject("a fragment has the wrong number of registers");
    for (Text name : names) operands.push_back(decoder.operand(name));
}

bool decode_multiply(Decoder &decoder) {
    Text shape = decoder.take_any({"m8n8k16", "m16n8k16", "m16n8k32"}), a = decoder.type(1), b = decoder.type(2);
    if (shape.empty() || !decoder.take("row") || !decoder.take("col") || type_bytes(a) != 1 || type_bytes(b) != 1) return false;
    u32 halves = shape == "m8n8k16" ? 1 : 2, steps = shape == "m16n8k32" ? 2 : 1;
    std::vector<Operand> outputs, inputs;
    append_fragment(decoder, 0, 2 * halves, outputs), append_fragment(decoder, 1, halves * steps, inputs);
    append_fragment(decoder, 2, steps, inputs), append_fragment(decoder, 3, 2 * halves, inputs);
    inputs.push_back(decoder.constant(ALL_LANES));
    Handler run = halves == 1 ? multiplier<8, 16>(a, b) : steps == 1 ? multiplier<16, 16>(a, b) : multiplier<16, 32>(a, b);
    decoder.emit(Kind::COLLECTIVE, run, outputs, inputs);
    return true;
}

bool decode_load(Decoder &decoder) {
    Text count = decoder.take_any({"x1", "x2", "x4"});
    if (count.empty() || !decoder.take("m8n8") || decoder.type() != "b16") return false;
    std::vector<Operand> outputs;
    append_fragment(decoder, 0, count[1] - '0', outputs);
    auto [base, displacement] = decoder.address(decoder.argument(1));
    Handler run = decoder.take("trans") ? load<true> : load<false>;
    Instruction &step = decoder.emit(Kind::COLLECTIVE, run, outputs, {base, decoder.constant(ALL_LANES)});
    step.space = decoder.take("shared") ? Space::SHARED : Space::GENERIC, step.immediate = displacement;
    return true;
}
} // namespace matrix

bool decode_matrix(Decoder &decoder) {
    if (!decoder.take("sync") || !decoder.take("aligned")) return false;
    return decoder.opcode == "mma" ? matrix::decode_multiply(decoder) : decoder.opcode == "ldmatrix" && matrix::decode_load(decoder);
}
} // namespace ptx
