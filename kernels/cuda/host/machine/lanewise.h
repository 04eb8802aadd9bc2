// Turns a scalar function into an instruction that applies it to all lanes in a loop, which the compiler vectorises.
#pragma once
#include "../ptx/decoder.h"
#include "warp.h"
#include <utility>

namespace ptx {
template <auto F, class = decltype(F)> struct Lanewise;
template <auto F, class Result, class... Inputs> struct Lanewise<F, Result (*)(Inputs...)> {
    template <size_t... N> static void apply(Warp &warp, const Instruction &step, std::index_sequence<N...>) {
        const void *inputs[] = {warp.lanes(step.operands[N + 1])...};
        Lane<Result> results[LANES];
        FOR_LANES(lane) results[lane] = F(Inputs(((const Lane<Inputs> *)inputs[N])[lane])...);
        memcpy(warp.lanes(step.operands[0]), results, sizeof results);
    }

    static void run(Warp &warp, const Instruction &step, u32) { apply(warp, step, std::index_sequence_for<Inputs...>()); }

    template <class T> static constexpr char CLASS = std::is_same_v<T, Predicate> ? 'p' : sizeof(T) == 8 ? 'w' : 'n';
    // One letter for each operand, which says whether it is a predicate, wide or narrow.
    static constexpr char SIGNATURE[] = {CLASS<Result>, CLASS<Inputs>..., 0};
};

void emit_lanewise(Decoder &decoder, Handler run, Text signature, std::initializer_list<Operand> operands);

// Appends a step with the given operands, of which the first is the output. Without any, it takes those of the statement.
template <auto F> bool lanewise(Decoder &decoder, std::initializer_list<Operand> operands = {}) {
    emit_lanewise(decoder, Lanewise<F>::run, Lanewise<F>::SIGNATURE, operands);
    return true;
}

template <class T> T identity(T value) { return value; }
inline Predicate predicate_of(bool is_true) { return Predicate(-u32(is_true)); }

// Calls `decode` with a zero of the integer type of this name, or returns false if it is not one of 16 bits or more.
template <class Decode> bool with_integer(Text type, Decode decode) {
    if (type == "s16") return decode(s16());
    if (type == "s32") return decode(s32());
    if (type == "s64") return decode(s64());
    if (type == "u16" || type == "b16") return decode(u16());
    if (type == "u32" || type == "b32") return decode(u32());
    return (type == "u64" || type == "b64") && decode(u64());
}

// Calls `decode` with a zero of the lane type, for operations whose low bits depend on neither the sign nor the high bits.
template <class Decode> bool with_lane(Text type, Decode decode) { return type_bytes(type) == 8 ? decode(u64()) : decode(u32()); }

// NVIDIA's arithmetic returns one NaN, whatever the payloads of its operands are.
inline float canonical(float value) { return value != value ? bit_cast<float>(0x7fffffffu) : value; }
} // namespace ptx

// Decodes the statement as the instance of a function template that `SELECT` chooses for the statement's type.
#define TYPED(SELECT, FUNCTION) SELECT(decoder.type(), [&](auto zero) { return lanewise<FUNCTION<decltype(zero)>>(decoder); })
