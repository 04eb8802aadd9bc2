// The barriers, and the instructions in which the lanes of a warp exchange values.
#include "lanewise.h"
#include "memory.h"
#include "races.h"
#include <algorithm>

namespace ptx {
namespace collective {
enum Shuffle { UP, DOWN, BUTTERFLY, INDEX };

// The operands are the result, whether the source lane is in range, the value, the lane, the bounds and the members.
template <Shuffle MODE> void shuffle(Warp &warp, const Instruction &step, u32 active) {
    const u32 *values = warp.lanes(step.operands[2]), *selectors = warp.lanes(step.operands[3]), *bounds = warp.lanes(step.operands[4]);
    const u32 *members = warp.lanes(step.operands[5]);
    u32 sources[LANES], results[LANES], is_in_range[LANES];
    FOR_LANES(lane) {
        s32 own = lane, b = selectors[lane] % LANES, segment = bounds[lane] >> 8 & 31;
        s32 first = own & segment, limit = first | (bounds[lane] & 31 & ~segment);
        s32 source = MODE == UP ? own - b : MODE == DOWN ? own + b : MODE == BUTTERFLY ? own ^ b : first | (b & ~segment);
        is_in_range[lane] = predicate_of(MODE == UP ? source >= limit : source <= limit);
        sources[lane] = is_in_range[lane] ? source : own;
    }
    // The value of a lane that does not take part is undefined.
    FOR_LANES(lane) results[lane] = (active & members[lane]) >> sources[lane] & 1 ? values[sources[lane]] : memory::GARBAGE * 0x01010101u;
    warp.write(step.operands[0], results, active), warp.write(step.operands[1], is_in_range, active);
}

enum Vote { ALL, ANY, UNIFORM, BALLOT };

template <Vote MODE> void vote(Warp &warp, const Instruction &step, u32 active) {
    u32 ballot = warp.ballot(step.operands[1]), results[LANES];
    const u32 *members = warp.lanes(step.operands[2]);
    FOR_LANES(lane) {
        u32 voters = members[lane] & active, yes = ballot & voters;
        results[lane] = MODE == BALLOT ? yes : predicate_of(MODE == ANY ? yes != 0 : yes == voters || (MODE == UNIFORM && yes == 0));
    }
    warp.write(step.operands[0], results, active);
}

// Gives each lane the fold of its members' values. `F` takes the result so far, a member's value and lane, and the lane's own value.
template <u32 START, u32 F(u32, u32, u32, u32)> void fold(Warp &warp, const Instruction &step, u32 active) {
    const u32 *values = warp.lanes(step.operands[1]), *members = warp.lanes(step.operands[2]);
    u32 results[LANES];
    FOR_LANES(lane) results[lane] = START;
    FOR_ACTIVE(other, active) FOR_LANES(lane) if (members[lane] >> other & 1) results[lane] = F(results[lane], values[other], other, values[lane]);
    warp.write(step.operands[0], results, active);
}
u32 match(u32 lanes, u32 value, u32 lane, u32 own) { return lanes | u32(value == own) << lane; }
u32 sum(u32 result, u32 value, u32, u32) { return result + value; }
u32 intersection(u32 result, u32 value, u32, u32) { return result & value; }
u32 combination(u32 result, u32 value, u32, u32) { return result | value; }
u32 parity(u32 result, u32 value, u32, u32) { return result ^ value; }
template <class T> u32 least(u32 result, u32 value, u32, u32) { return std::min<T>(result, value); }
template <class T> u32 greatest(u32 result, u32 value, u32, u32) { return std::max<T>(result, value); }

void active_mask(Warp &warp, const Instruction &step, u32 active) { std::fill_n(warp.lanes(step.operands[0]), LANES, active); }

void warp_barrier(Warp &warp, const Instruction &step, u32 active) {
    const u32 *members = warp.lanes(step.operands[0]);
    while (active) {
        u32 lanes = members[__builtin_ctz(active)];
        races::pass_warp_barrier(warp.index, lanes);
        active &= ~lanes;
    }
}

bool decode_barrier(Decoder &decoder) {
    if (decoder.take("warp")) {
        decoder.emit(Kind::COLLECTIVE, warp_barrier, {}, {decoder.operand(decoder.argument(0))});
        return decoder.take("sync");
    }
    decoder.take("aligned"), decoder.take("cta");
    // A barrier for only some of a block's threads has one more operand, and is not implemented.
    Operand everyone = decoder.constant(ALL_LANES);
    if (decoder.take("sync")) return decoder.emit(Kind::BARRIER, nullptr, {}, {everyone}), decoder.arguments.size() == 1;
    Text name = decoder.take_any({"and", "or", "popc"});
    if (!decoder.take("red") || name.empty() || decoder.arguments.size() != 3) return false;
    Operand result = decoder.operand(decoder.argument(0)), input = decoder.predicate(decoder.argument(2));
    decoder.emit(Kind::BARRIER, nullptr, {result}, {input, everyone}).reduction =
        name == "and" ? Reduction::AND : name == "or" ? Reduction::OR : Reduction::POPC;
    return true;
}

Handler take_handler(Decoder &decoder) {
    if (decoder.opcode == "shfl")
        return decoder.take("up") ? shuffle<UP> : decoder.take("down") ? shuffle<DOWN> : decoder.take("bfly") ? shuffle<BUTTERFLY>
               : decoder.take("idx") ? shuffle<INDEX> : Handler();
    if (decoder.opcode == "vote")
        return decoder.take("all") ? vote<ALL> : decoder.take("any") ? vote<ANY> : decoder.take("uni") ? vote<UNIFORM>
               : decoder.take("ballot") ? vote<BALLOT> : Handler();
    if (decoder.opcode == "match") return decoder.take("any") && decoder.type() == "b32" ? fold<0, match> : Handler();
    if (decoder.opcode != "redux" || decoder.type() == "f32") return nullptr;
    bool is_signed = decoder.type() == "s32";
    if (decoder.take("min")) return is_signed ? fold<~0u / 2, least<s32>> : fold<~0u, least<u32>>;
    if (decoder.take("max")) return is_signed ? fold<1u << 31, greatest<s32>> : fold<0, greatest<u32>>;
    return decoder.take("add") ? fold<0, sum> : decoder.take("and") ? fold<~0u, intersection> : decoder.take("or") ? fold<0, combination>
           : decoder.take("xor") ? fold<0, parity> : Handler();
}
} // namespace collective

bool decode_collective(Decoder &decoder) {
    if (decoder.opcode == "bar" || decoder.opcode == "barrier") return collective::decode_barrier(decoder);
    if (decoder.opcode == "activemask") return decoder.emit(Kind::LANEWISE, collective::active_mask, {decoder.operand(decoder.argument(0))}, {}), true;
    Handler run = collective::take_handler(decoder);
    bool is_shuffle = decoder.opcode == "shfl";
    if (!run || !decoder.take("sync") || decoder.arguments.size() != (is_shuffle ? 5 : 3)) return false;
    std::vector<Operand> outputs, inputs;
    for (Text name : Decoder::elements(decoder.argument(0))) outputs.push_back(decoder.operand(name));
    if (is_shuffle && outputs.size() == 1) outputs.push_back(decoder.temporary());
    for (size_t n = 1; n < decoder.arguments.size(); n++)
        inputs.push_back(decoder.opcode == "vote" && n == 1 ? decoder.predicate(decoder.argument(n)) : decoder.operand(decoder.argument(n)));
    decoder.emit(Kind::COLLECTIVE, run, outputs, inputs);
    return true;
}
} // namespace ptx
