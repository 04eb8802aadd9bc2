// The integer and bitwise instructions.
#include "lanewise.h"

namespace ptx {
namespace integer {
template <class T> constexpr u32 BITS = 8 * sizeof(T);
template <class T> using Unsigned = std::make_unsigned_t<T>;
// The type with twice the bits of T.
template <class T, bool IS_SIGNED = std::is_signed_v<T>>
using Double = std::conditional_t<sizeof(T) == 2, std::conditional_t<IS_SIGNED, s32, u32>,
               std::conditional_t<sizeof(T) == 4, std::conditional_t<IS_SIGNED, s64, u64>,
                                  std::conditional_t<IS_SIGNED, __int128, unsigned __int128>>>;

template <class T> T add(T a, T b) { return a + b; }
template <class T> T sub(T a, T b) { return a - b; }
template <class T> T neg(T a) { return -a; }
template <class T> T abs(T a) { return a < 0 ? -a : a; }
template <class T> T min(T a, T b) { return a < b ? a : b; }
template <class T> T max(T a, T b) { return a > b ? a : b; }
template <class T> T mul_lo(T a, T b) { return a * b; }
template <class T> T mad_lo(T a, T b, T c) { return a * b + c; }
template <class T> T mul_hi(T a, T b) { return Double<T>(a) * b >> BITS<T>; }
template <class T> T mad_hi(T a, T b, T c) { return mul_hi(a, b) + c; }
template <class T> Double<T> mul_wide(T a, T b) { return Double<T>(a) * b; }
template <class T> Double<T> mad_wide(T a, T b, Double<T> c) { return Double<T>(a) * b + c; }
// Inactive lanes are computed too, so no divisor may trap. PTX leaves the result of a division by zero unspecified.
template <class T> T div(T a, T b) { return b == 0 ? T(-1) : std::is_signed_v<T> && b == T(-1) ? T(-a) : T(a / b); }
template <class T> T rem(T a, T b) { return b == 0 ? T(-1) : T(a - Unsigned<T>(div(a, b)) * u64(b)); }

template <class T> T bit_and(T a, T b) { return T(a & b); }
template <class T> T bit_or(T a, T b) { return T(a | b); }
template <class T> T bit_xor(T a, T b) { return T(a ^ b); }
template <class T> T bit_not(T a) { return T(~a); }
template <class T> T shl(T a, u32 bits) { return a << (bits & (BITS<T> - 1)) & -T(bits < BITS<T>); }
template <class T> T shr(T a, u32 bits) {
    T shifted = a >> min(bits, BITS<T> - 1);
    return std::is_signed_v<T> || bits < BITS<T> ? shifted : 0;
}
template <class T> T low_bits(u32 count) { return ~shl<Lane<T>>(~Lane<T>(), count); }
template <class T> u32 popc(T a) { return __builtin_popcountll(a); }
template <class T> u32 clz(T a) { return a ? __builtin_clzll(a) - (64 - BITS<T>) : BITS<T>; }
template <class T> u32 bfind(T a) { return BITS<T> - 1 - clz<Unsigned<T>>(a < 0 ? ~a : a); }
template <class T> u32 bfind_shift(T a) { return bfind(a) == ~0u ? ~0u : BITS<T> - 1 - bfind(a); }
template <class T> T brev(T a) {
    T mask = ~T();
    for (u32 bits = BITS<T> / 2; bits; bits /= 2) mask ^= mask << bits, a = (a >> bits & mask) | (a << bits & ~mask);
    return a;
}
template <class T> T bfe(T a, u32 position, u32 length) {
    T mask = low_bits<T>(length & 255), field = shr(a, position & 255) & mask;
    // The sign of a field is its highest bit.
    return std::is_signed_v<T> && field & (mask ^ Unsigned<T>(mask) >> 1) ? field | ~mask : field;
}
template <class T> T bfi(T field, T into, u32 position, u32 length) {
    T mask = shl(low_bits<T>(length & 255), position & 255);
    return (into & ~mask) | (shl(field, position & 255) & mask);
}

template <bool IS_LEFT, bool CLAMPS> u32 shf(u32 low, u32 high, u32 bits) {
    bits = CLAMPS ? min(bits, 32u) : bits % 32;
    return IS_LEFT ? shl(high, bits) | shr(low, 32 - bits) : shr(low, bits) | shl(high, 32 - bits);
}

u32 prmt(u32 a, u32 b, u32 selectors) {
    auto byte = [&](u32 n) {
        u32 selector = selectors >> 4 * n, chosen = (selector & 4 ? b : a) >> (selector & 3) * 8 & 255;
        return (selector & 8 ? (chosen >> 7) * 255 : chosen) << 8 * n;
    };
    return byte(0) | byte(1) | byte(2) | byte(3);
}

u32 lop3(u32 a, u32 b, u32 c, u32 table) {
    auto term = [&](u32 n) { return -(table >> n & 1) & (n & 4 ? a : ~a) & (n & 2 ? b : ~b) & (n & 1 ? c : ~c); };
    return term(0) | term(1) | term(2) | term(3) | term(4) | term(5) | term(6) | term(7);
}

// Returns field `n` of a word, extended as T is.
template <class T, u32 WIDTH> u32 field(u32 word, u32 n) { return T(word << (32 - WIDTH - WIDTH * n)) >> (32 - WIDTH); }

template <class A, class B> u32 dp4a(u32 a, u32 b, u32 sum) {
    auto term = [&](u32 n) { return field<A, 8>(a, n) * field<B, 8>(b, n); };
    return sum + term(0) + term(1) + term(2) + term(3);
}

template <class A, class B, u32 FIRST> u32 dp2a(u32 a, u32 b, u32 sum) {
    return sum + field<A, 16>(a, 0) * field<B, 8>(b, FIRST) + field<A, 16>(a, 1) * field<B, 8>(b, FIRST + 1);
}

bool decode_dot_product(Decoder &decoder) {
    auto with_sign = [](Text type, auto decode) { return type == "s32" ? decode(s32()) : decode(u32()); };
    return with_sign(decoder.type(0), [&](auto a) {
        return with_sign(decoder.type(1), [&](auto b) {
            using A = decltype(a);
            using B = decltype(b);
            if (decoder.opcode == "dp4a") return lanewise<dp4a<A, B>>(decoder);
            return decoder.take("hi") ? lanewise<dp2a<A, B, 2>>(decoder) : decoder.take("lo") && lanewise<dp2a<A, B, 0>>(decoder);
        });
    });
}

bool decode_product(Decoder &decoder) {
    bool adds = decoder.opcode == "mad";
    if (decoder.take("lo")) return adds ? TYPED(with_lane, mad_lo) : TYPED(with_lane, mul_lo);
    if (decoder.take("hi")) return adds ? TYPED(with_integer, mad_hi) : TYPED(with_integer, mul_hi);
    return decoder.take("wide") && with_integer(decoder.type(), [&](auto zero) {
        using T = decltype(zero);
        if constexpr (sizeof(T) == 8) return false;
        else return adds ? lanewise<mad_wide<T>>(decoder) : lanewise<mul_wide<T>>(decoder);
    });
}

bool decode_funnel_shift(Decoder &decoder) {
    bool clamps = decoder.take_any({"clamp", "wrap"}) == "clamp";
    if (decoder.take("l")) return clamps ? lanewise<shf<true, true>>(decoder) : lanewise<shf<true, false>>(decoder);
    return decoder.take("r") && (clamps ? lanewise<shf<false, true>>(decoder) : lanewise<shf<false, false>>(decoder));
}
} // namespace integer

void negate_predicate(Warp &warp, const Instruction &step, u32 active) { Lanewise<integer::bit_not<Predicate>>::run(warp, step, active); }

bool decode_integer(Decoder &decoder) {
    using namespace integer;
    auto with_bits = [](Text type, auto decode) { return type == "pred" ? decode(Predicate()) : with_lane(type, decode); };
    Text opcode = decoder.opcode;
    if (decoder.types.empty() || decoder.type().find('f') != Text::npos) return false;
    if (opcode == "add") return TYPED(with_lane, add);
    if (opcode == "sub") return TYPED(with_lane, sub);
    if (opcode == "neg") return TYPED(with_lane, neg);
    if (opcode == "abs") return TYPED(with_integer, integer::abs);
    if (opcode == "min") return TYPED(with_integer, min);
    if (opcode == "max") return TYPED(with_integer, max);
    if (opcode == "div") return TYPED(with_integer, integer::div);
    if (opcode == "rem") return TYPED(with_integer, rem);
    if (opcode == "and") return TYPED(with_bits, bit_and);
    if (opcode == "or") return TYPED(with_bits, bit_or);
    if (opcode == "xor") return TYPED(with_bits, bit_xor);
    if (opcode == "not") return TYPED(with_bits, bit_not);
    if (opcode == "shl") return TYPED(with_lane, shl);
    if (opcode == "shr") return TYPED(with_integer, shr);
    if (opcode == "popc") return TYPED(with_lane, popc);
    if (opcode == "clz") return TYPED(with_lane, clz);
    if (opcode == "brev") return TYPED(with_lane, brev);
    if (opcode == "bfind") return decoder.take("shiftamt") ? TYPED(with_integer, bfind_shift) : TYPED(with_integer, bfind);
    if (opcode == "bfe") return TYPED(with_integer, bfe);
    if (opcode == "bfi") return TYPED(with_lane, bfi);
    if (opcode == "prmt") return lanewise<prmt>(decoder);
    if (opcode == "lop3") return lanewise<lop3>(decoder);
    if (opcode == "shf") return decode_funnel_shift(decoder);
    if (opcode == "mul" || opcode == "mad") return decode_product(decoder);
    return (opcode == "dp4a" || opcode == "dp2a") && decode_dot_product(decoder);
}
} // namespace ptx
