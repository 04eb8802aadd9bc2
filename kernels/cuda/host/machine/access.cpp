// The instructions that load, store, update and copy memory.
#include "addresses.h"
#include "lanewise.h"
#include "memory.h"
#include <algorithm>

namespace ptx {
namespace access {
using races::Access;

// The address is the first input of every instruction here.
Addresses addresses_of(const Warp &warp, const Instruction &step, u32 active) {
    return {warp, step.space, step.operands[step.outputs], step.immediate, u32(step.element_bytes * step.elements), active};
}

// A register may be wider than the value in memory, which is then extended or truncated.
template <class T> void put(const Warp &warp, Operand to, u32 lane, T value) {
    to.is_wide ? void(warp.lanes<u64>(to)[lane] = value) : void(warp.lanes(to)[lane] = value);
}
u64 get(const Warp &warp, Operand from, u32 lane) { return from.is_wide ? warp.lanes<u64>(from)[lane] : warp.lanes(from)[lane]; }

template <class T> void load(Warp &warp, const Instruction &step, u32 active) {
    const Addresses from = addresses_of(warp, step, active);
    if (step.space != Space::CONSTANT) from.count(warp, false);
    if (step.is_noncoherent) from.check_races<Access::NONCOHERENT_READ>(warp);
    else if (!step.is_volatile && step.space != Space::CONSTANT) from.check_races<Access::READ>(warp);
    for (u32 n = 0; n < step.elements; n++) {
        const Operand to = step.operands[n];
        if (active == ALL_LANES && !from.local && !to.is_wide) {
            const char *base = memory::arena + n * sizeof(T);
            u32 *lanes = warp.lanes(to);
            FOR_LANES(lane) lanes[lane] = *(const T *)(base + from.offsets[lane]);
        } else {
            FOR_ACTIVE(lane, active) put(warp, to, lane, ((const T *)from.pointer(warp, lane))[n]);
        }
    }
}

// Loads a parameter by its name, which is the same address in every lane.
template <class T> void load_parameter(Warp &warp, const Instruction &step, u32 active) {
    u64 offset = *warp.lanes<u64>(step.operands[step.outputs]) + step.immediate;
    if (offset - memory::PARAMETERS >= memory::PARAMETER_BYTES_MAX || offset % (sizeof(T) * step.elements) ||
        offset % memory::GRANULE_BYTES + sizeof(T) * step.elements > memory::accessible[offset / memory::GRANULE_BYTES])
        return load<T>(warp, step, active);
    for (u32 n = 0; n < step.elements; n++) {
        auto broadcast = [&](auto value) {
            decltype(value) values[LANES];
            FOR_LANES(lane) values[lane] = value;
            warp.write(step.operands[n], values, active);
        };
        T value = ((const T *)(memory::arena + offset))[n];
        step.operands[n].is_wide ? broadcast(u64(value)) : broadcast(u32(value));
    }
}

u32 *last_word(const Addresses &of) { return (u32 *)memory::arena + (of.offsets[31 - __builtin_clz(of.global)] + of.bytes - 1) / 4; }

template <class T> void store(Warp &warp, const Instruction &step, u32 active) {
    const Addresses to = addresses_of(warp, step, active);
    if (to.parameter) throw Failure{OUT_OF_BOUNDS, "a thread writes to the kernel's parameters"};
    to.count(warp, true);
    if (!step.is_volatile) to.check_races<Access::WRITE>(warp);
    for (u32 n = 0; n < step.elements; n++) FOR_ACTIVE(lane, active) ((T *)to.pointer(warp, lane))[n] = get(warp, step.operands[1 + n], lane);
    if (to.global) warp.outcome->last_written = last_word(to);
}

enum Update { ADD, AND, OR, XOR, MIN, MAX, EXCHANGE, COMPARE_AND_SWAP, INCREMENT, DECREMENT, UPDATES };

template <class T> T updated(Update update, T old, T value, T replacement) {
    switch (update) {
    case ADD: return old + value;
    case AND: return old & value;
    case OR: return old | value;
    case XOR: return old ^ value;
    case MIN: return std::min(old, value);
    case MAX: return std::max(old, value);
    case COMPARE_AND_SWAP: return old == value ? replacement : old;
    case INCREMENT: return old >= value ? 0 : old + 1;
    case DECREMENT: return old == 0 || old > value ? value : old - 1;
    default: return value;
    }
}

// The operands are the old value, the address, the `Update` and its two arguments.
template <class T> void atomic(Warp &warp, const Instruction &step, u32 active) {
    const Addresses at = addresses_of(warp, step, active);
    if (at.parameter | at.local) throw Failure{OUT_OF_BOUNDS, "an atomic update is in neither global nor shared memory"};
    at.count(warp, true);
    // The hardware promises no order of the lanes, so the order here is deliberately not the ascending one.
    FOR_LANES(turn) {
        u32 lane = (turn * 13 + 7) % LANES;
        if (!(active >> lane & 1)) continue;
        T &word = *(T *)at.pointer(warp, lane), old = word;
        word = updated<T>(Update(*warp.lanes(step.operands[2])), old, get(warp, step.operands[3], lane), get(warp, step.operands[4], lane));
        put(warp, step.operands[0], lane, old);
    }
    if (at.global && !warp.outcome->last_written) warp.outcome->last_written = (u32 *)at.pointer(warp, __builtin_ctz(at.global));
}

// The operands are the destination, the source, the source's displacement and the number of bytes to read.
void start_copy(Warp &warp, const Instruction &step, u32 active) {
    const Addresses to = addresses_of(warp, step, active);
    to.count(warp, true), to.check_races<Access::COPY_START>(warp);
    AsyncCopy &copy = warp.copies.emplace_back();
    copy.lanes = active, copy.bytes = to.bytes;
    memcpy(copy.to, to.offsets, sizeof copy.to), memcpy(copy.group, warp.committed_groups, sizeof copy.group);
    memcpy(copy.source_bytes, warp.lanes(step.operands[3]), sizeof copy.source_bytes);
    u32 whole = 0, partial = 0;
    FOR_ACTIVE(lane, active) {
        if (copy.source_bytes[lane] > copy.bytes) throw Failure{ILLEGAL_INSTRUCTION, "the source of a copy is larger than the copy"};
        (copy.source_bytes[lane] == copy.bytes ? whole : partial) |= u32(copy.source_bytes[lane] > 0) << lane;
    }
    s64 displacement = *warp.lanes<u64>(step.operands[2]);
    const Addresses from(warp, Space::GLOBAL, step.operands[1], displacement, copy.bytes, whole);
    from.check_races<Access::READ>(warp);
    // Only the bytes that are read need to be accessible.
    FOR_ACTIVE(lane, partial) {
        if (from.offsets[lane] % copy.bytes) throw Failure{MISALIGNED, "the source of a copy is misaligned"};
        for (u32 n = 0; n < copy.source_bytes[lane]; n++)
            Addresses(warp, Space::GLOBAL, step.operands[1], displacement + n, 1, 1u << lane).check_races<Access::READ>(warp);
    }
    memcpy(copy.from, from.offsets, sizeof copy.from);
    warp.outcome->counts.sectors_read += count_sectors(whole | partial, copy.from);
}

void commit_copies(Warp &warp, const Instruction &, u32 active) { FOR_LANES(lane) warp.committed_groups[lane] += active >> lane & 1; }
void wait_for_copies(Warp &warp, const Instruction &step, u32 active) { complete_copies(warp, active, step.immediate); }
void do_nothing(Warp &, const Instruction &, u32) {}

void take_cache_hints(Decoder &decoder) {
    while (!decoder.take_any({"ca", "cg", "cs", "lu", "cv", "wb", "wt", "L1::evict_normal", "L1::evict_first", "L1::evict_last",
                              "L1::evict_unchanged", "L1::no_allocate", "L2::64B", "L2::128B", "L2::256B"}).empty()) {}
}

// Returns whether the access is a strong one in the memory model, which cannot be part of a data race.
bool take_ordering(Decoder &decoder) {
    decoder.take_any({"cta", "gpu", "sys", "gl"});
    return !decoder.take("weak") && !decoder.take_any({"volatile", "relaxed", "acquire", "release", "acq_rel", "sc"}).empty();
}

Space take_space(Decoder &decoder) {
    Text name = decoder.take_any({"global", "shared", "local", "param", "const"});
    return name == "global" ? Space::GLOBAL : name == "shared" ? Space::SHARED : name == "local" ? Space::LOCAL
           : name == "param" ? Space::PARAMETER : name == "const" ? Space::CONSTANT : Space::GENERIC;
}

template <class T> Handler transfer_handler(bool stores, bool is_uniform) {
    return stores ? store<std::make_unsigned_t<T>> : is_uniform ? load_parameter<T> : load<T>;
}

bool decode_transfer(Decoder &decoder, bool stores) {
    u32 bytes = type_bytes(decoder.type()), elements = decoder.take("v4") ? 4 : decoder.take("v2") ? 2 : 1;
    Space space = take_space(decoder);
    auto [base, displacement] = decoder.address(decoder.argument(!stores));
    std::vector<Operand> values, inputs = {base};
    for (Text name : Decoder::elements(decoder.argument(stores))) values.push_back(decoder.operand(name, bytes == 8));
    if (values.size() != elements || bytes * elements > 16) reject("the vector has the wrong number of elements");
    if (stores) inputs.insert(inputs.end(), values.begin(), values.end()), values.clear();
    bool is_uniform = space == Space::PARAMETER && base.is_constant;
    auto pick = [&](auto signed_zero, auto unsigned_zero) {
        return decoder.type()[0] == 's' ? transfer_handler<decltype(signed_zero)>(stores, is_uniform)
                                        : transfer_handler<decltype(unsigned_zero)>(stores, is_uniform);
    };
    Handler run = bytes == 1 ? pick(s8(), u8()) : bytes == 2 ? pick(s16(), u16()) : bytes == 4 ? pick(s32(), u32()) : pick(u64(), u64());
    Instruction &step = decoder.emit(Kind::MASKED, run, values, inputs);
    step.space = space, step.immediate = displacement, step.element_bytes = bytes, step.elements = elements;
    step.is_volatile = take_ordering(decoder), step.is_noncoherent = decoder.take("nc") || decoder.opcode == "ldu";
    take_cache_hints(decoder);
    return true;
}

bool decode_atomic(Decoder &decoder, bool returns) {
    static constexpr Text names[UPDATES] = {"add", "and", "or", "xor", "min", "max", "exch", "cas", "inc", "dec"};
    u32 update = 0, bytes = type_bytes(decoder.type());
    while (update < UPDATES && !decoder.take(names[update])) update++;
    // The sum of floats would depend on the order of the updates.
    if (update == UPDATES || decoder.type()[0] == 'f' || bytes < 4) return false;
    auto [base, displacement] = decoder.address(decoder.argument(returns));
    Operand old = decoder.operand(returns ? decoder.argument(0) : "_", bytes == 8);
    Operand value = decoder.operand(decoder.argument(returns + 1), bytes == 8), last = decoder.operand(decoder.arguments.back(), bytes == 8);
    Handler run = decoder.type()[0] == 's' ? (bytes == 8 ? atomic<s64> : atomic<s32>) : bytes == 8 ? atomic<u64> : atomic<u32>;
    Instruction &step = decoder.emit(Kind::MASKED, run, {old}, {base, decoder.constant(update), value, last});
    step.space = take_space(decoder), step.immediate = displacement, step.element_bytes = bytes, step.elements = 1;
    take_ordering(decoder);
    return true;
}

bool decode_copy(Decoder &decoder) {
    if (decoder.take("commit_group")) return decoder.emit(Kind::MASKED, commit_copies, {}, {}), true;
    if (Text wait = decoder.take_any({"wait_group", "wait_all"}); !wait.empty()) {
        decoder.emit(Kind::MASKED, wait_for_copies, {}, {}).immediate = wait == "wait_all" ? -1 : parse_literal(decoder.argument(0));
        return true;
    }
    u64 bytes = parse_literal(decoder.argument(2));
    bool is_size_valid = bytes == 16 || (decoder.take("ca") && (bytes == 4 || bytes == 8));
    if (!decoder.take("shared") || !decoder.take("global") || !is_size_valid) return false;
    auto [to, to_displacement] = decoder.address(decoder.argument(0));
    auto [from, from_displacement] = decoder.address(decoder.argument(1));
    Operand source_bytes = decoder.operand(decoder.arguments.back());
    Instruction &step = decoder.emit(Kind::MASKED, start_copy, {}, {to, from, decoder.constant(from_displacement, true), source_bytes});
    step.space = Space::SHARED, step.immediate = to_displacement, step.element_bytes = bytes, step.elements = 1;
    take_cache_hints(decoder);
    return true;
}
} // namespace access

bool decode_access(Decoder &decoder) {
    using namespace access;
    Text opcode = decoder.opcode;
    if (opcode == "ld" || opcode == "ldu" || opcode == "st") return decode_transfer(decoder, opcode == "st");
    if (opcode == "atom" || opcode == "red") return decode_atomic(decoder, opcode == "atom");
    if (opcode == "cp") return decoder.take("async") && decode_copy(decoder);
    if (opcode != "membar" && opcode != "fence" && opcode != "prefetch") return false;
    take_ordering(decoder), take_space(decoder), decoder.take_any({"L1", "L2"});
    decoder.emit(Kind::MASKED, do_nothing, {}, {});
    return true;
}
} // namespace ptx

void complete_copies(Warp &warp, u32 active, int pending) {
    for (AsyncCopy &copy : warp.copies) {
        u32 due = 0;
        FOR_LANES(lane) due |= u32(s32(warp.committed_groups[lane] - copy.group[lane]) > pending) << lane;
        if (!(due &= active & copy.lanes)) continue;
        FOR_ACTIVE(lane, due) {
            char *to = memory::arena + copy.to[lane];
            if (copy.source_bytes[lane] == 16) memcpy(to, memory::arena + copy.from[lane], 16);
            else memcpy(memset(to, 0, copy.bytes), memory::arena + copy.from[lane], copy.source_bytes[lane]);
        }
        races::record<races::Access::COPY_END>(warp.index, due, copy.to, copy.bytes);
        copy.lanes &= ~due;
    }
    auto is_complete = [](const AsyncCopy &copy) { return copy.lanes == 0; };
    warp.copies.erase(std::remove_if(warp.copies.begin(), warp.copies.end(), is_complete), warp.copies.end());
}
