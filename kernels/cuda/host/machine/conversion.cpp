// The instructions that move, pack and convert values and addresses.
#include "lanewise.h"
#include "memory.h"
#include <limits>

namespace ptx {
namespace conversion {
template <class To, class From> To cast(From value) { return To(value); }

template <class To> To saturate(s32 value) {
    s64 lowest = std::numeric_limits<To>::min(), highest = std::numeric_limits<To>::max();
    return value < lowest ? lowest : value > highest ? highest : value;
}

// Converts a float without a fraction. The result saturates, and is 0 for a NaN.
template <class To> To to_integer(float value) {
    constexpr To lowest = std::numeric_limits<To>::min(), highest = std::numeric_limits<To>::max();
    return value != value ? 0 : value <= float(lowest) ? lowest : value >= float(highest) ? highest : To(value);
}

float round_nearest(float value) { return canonical(__builtin_nearbyintf(value)); }
float round_down(float value) { return canonical(__builtin_floorf(value)); }
float round_up(float value) { return canonical(__builtin_ceilf(value)); }
float round_inward(float value) { return canonical(__builtin_truncf(value)); }

float from_half(u32 half) {
    u32 magnitude = half & 0x7fff, sign = (half & 0x8000) << 16;
    u32 subnormal = bit_cast<u32>(float(s32(magnitude)) * 0x1p-24f), normal = (magnitude << 13) + (112 << 23);
    u32 bits = magnitude < 0x400 ? subnormal : magnitude < 0x7c00 ? normal : normal | 0x7f800000;
    return canonical(bit_cast<float>(sign | bits));
}

u32 to_half(float value) {
    u32 bits = bit_cast<u32>(value), sign = bits >> 16 & 0x8000, magnitude = bits & 0x7fffffff;
    if (value != value) return 0x7fff;
    if (magnitude >= bit_cast<u32>(65520.0f)) return sign | 0x7c00;
    if (magnitude < bit_cast<u32>(0x1p-14f)) return sign | u32(__builtin_nearbyintf(bit_cast<float>(magnitude) * 0x1p24f));
    return sign | (magnitude - (112 << 23) + 0xfff + (magnitude >> 13 & 1)) >> 13;
}

u32 to_bfloat(float value) {
    u32 bits = bit_cast<u32>(value);
    return value != value ? 0x7fff : (bits + 0x7fff + (bits >> 16 & 1)) >> 16;
}

template <class T> u32 pack_saturated(s32 a, s32 b, u32 rest) { return rest << 16 | u8(saturate<T>(a)) << 8 | u8(saturate<T>(b)); }
template <class T> T append(T high, u32 low, u32 bits) { return high << bits | (low & ~0u >> (32 - bits)); }
template <class T> u32 extract(T whole, u32 position) { return whole >> position; }
u64 displace(u64 address, u64 by) { return address + by; }

template <class Decode> bool with_any_integer(Text type, Decode decode) {
    return type == "s8" ? decode(s8()) : type == "u8" ? decode(u8()) : with_integer(type, decode);
}

bool decode_move(Decoder &decoder) {
    if (decoder.type() == "pred") return lanewise<identity<Predicate>>(decoder);
    bool packs = decoder.argument(1)[0] == '{';
    if (!packs && decoder.argument(0)[0] != '{') return TYPED(with_lane, identity);
    std::vector<Text> parts = Decoder::elements(decoder.argument(packs));
    u32 bits = 8 * type_bytes(decoder.type()) / parts.size();
    return with_lane(decoder.type(), [&](auto zero) {
        using T = decltype(zero);
        Operand whole = decoder.operand(decoder.argument(!packs), sizeof(T) == 8), high = decoder.constant(0, sizeof(T) == 8);
        for (size_t n = parts.size(); n-- > 0;) {
            if (!packs) {
                lanewise<extract<T>>(decoder, {decoder.operand(parts[n]), whole, decoder.constant(n * bits)});
                continue;
            }
            Operand joined = n ? decoder.temporary(sizeof(T) == 8) : whole;
            lanewise<append<T>>(decoder, {joined, high, decoder.operand(parts[n]), decoder.constant(bits)});
            high = joined;
        }
        return true;
    });
}

bool decode_from_float(Decoder &decoder, Text to, Operand output, Operand input) {
    if (to == "f16") return decoder.take("rn") && lanewise<to_half>(decoder, {output, input});
    if (to == "bf16") return decoder.take("rn") && lanewise<to_bfloat>(decoder, {output, input});
    Operand rounded = to == "f32" ? output : decoder.temporary();
    if (decoder.take("rni")) lanewise<round_nearest>(decoder, {rounded, input});
    else if (decoder.take("rmi")) lanewise<round_down>(decoder, {rounded, input});
    else if (decoder.take("rpi")) lanewise<round_up>(decoder, {rounded, input});
    else if (decoder.take("rzi")) lanewise<round_inward>(decoder, {rounded, input});
    else return false;
    if (to == "f32") return true;
    decoder.take("sat");
    return with_any_integer(to, [&](auto zero) { return lanewise<to_integer<decltype(zero)>>(decoder, {output, rounded}); });
}

bool decode_from_integer(Decoder &decoder, Text to, Text from, Operand output, Operand input) {
    // The source register may be wider than the source type.
    if (input.is_wide && type_bytes(from) < 8) {
        Operand narrow = decoder.temporary();
        lanewise<cast<u32, u64>>(decoder, {narrow, input});
        input = narrow;
    }
    if (from == "s32" && type_bytes(to) < 8 && to != "f32" && decoder.take("sat"))
        return with_any_integer(to, [&](auto zero) { return lanewise<saturate<decltype(zero)>>(decoder, {output, input}); });
    return with_any_integer(from, [&](auto source) {
        auto emit = [&](auto zero) { return lanewise<cast<decltype(zero), decltype(source)>>(decoder, {output, input}); };
        if (to == "f32") return decoder.take("rn") && emit(float());
        return to.find('f') == to.npos && (type_bytes(to) >= 4 ? with_lane(to, emit) : with_any_integer(to, emit));
    });
}

bool decode_convert(Decoder &decoder) {
    Text to = decoder.type(0), from = decoder.type(1);
    if (decoder.take("pack")) {
        if (!decoder.take("sat")) return false;
        return to == "s8" ? lanewise<pack_saturated<s8>>(decoder) : to == "u8" && lanewise<pack_saturated<u8>>(decoder);
    }
    Operand output = decoder.operand(decoder.argument(0)), input = decoder.operand(decoder.argument(1), type_bytes(from) == 8);
    if (from == "f16") return to == "f32" && lanewise<from_half>(decoder, {output, input});
    return from == "f32" ? decode_from_float(decoder, to, output, input) : decode_from_integer(decoder, to, from, output, input);
}

bool decode_address(Decoder &decoder) {
    bool leaves_generic = decoder.take("to");
    Text space = decoder.take_any({"global", "const", "shared", "local", "param"});
    u64 base = space == "global" || space == "const" ? 0 : (u64)memory::arena;
    Operand output = decoder.operand(decoder.argument(0)), input = decoder.operand(decoder.argument(1), true);
    return !space.empty() && lanewise<displace>(decoder, {output, input, decoder.constant(leaves_generic ? -base : base, true)});
}
} // namespace conversion

bool decode_conversion(Decoder &decoder) {
    if (decoder.opcode == "mov") return conversion::decode_move(decoder);
    if (decoder.opcode == "cvt") return conversion::decode_convert(decoder);
    return decoder.opcode == "cvta" && conversion::decode_address(decoder);
}
} // namespace ptx
