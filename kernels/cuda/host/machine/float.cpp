// The instructions on 32-bit floats. Only those whose result IEEE 754 defines are implemented. An addition or a multiplication
// without `.rn` is rejected, because the assembler may fuse it and a real GPU would then give other bits.
#include "lanewise.h"

namespace ptx {
namespace real {
float add(float a, float b) { return canonical(a + b); }
float sub(float a, float b) { return canonical(a - b); }
float mul(float a, float b) { return canonical(a * b); }
float div(float a, float b) { return canonical(a / b); }
float rcp(float a) { return canonical(1 / a); }
float fma(float a, float b, float c) { return canonical(__builtin_fmaf(a, b, c)); }
float sqrt(float a) { return canonical(__builtin_sqrtf(a)); }
float neg(float a) { return canonical(-a); }
float abs(float a) { return canonical(__builtin_fabsf(a)); }
u32 copysign(u32 sign, u32 magnitude) { return (sign & 1u << 31) | (magnitude & ~(1u << 31)); }

// A NaN loses to any number, and -0 is less than +0.
template <bool IS_MAX> float extreme(float a, float b) {
    u32 x = bit_cast<u32>(a), y = bit_cast<u32>(b);
    float tie = bit_cast<float>(IS_MAX ? x & y : x | y);
    return canonical(a == b ? tie : (b != b) | (IS_MAX ? a > b : a < b) ? a : b);
}
} // namespace real

bool decode_float(Decoder &decoder) {
    Text opcode = decoder.opcode;
    if (decoder.types.size() != 1 || decoder.type() != "f32") return false;
    if (opcode == "neg") return lanewise<real::neg>(decoder);
    if (opcode == "abs") return lanewise<real::abs>(decoder);
    if (opcode == "min") return lanewise<real::extreme<false>>(decoder);
    if (opcode == "max") return lanewise<real::extreme<true>>(decoder);
    if (opcode == "copysign") return lanewise<real::copysign>(decoder);
    if (!decoder.take("rn")) return false;
    if (opcode == "add") return lanewise<real::add>(decoder);
    if (opcode == "sub") return lanewise<real::sub>(decoder);
    if (opcode == "mul") return lanewise<real::mul>(decoder);
    if (opcode == "div") return lanewise<real::div>(decoder);
    if (opcode == "rcp") return lanewise<real::rcp>(decoder);
    if (opcode == "sqrt") return lanewise<real::sqrt>(decoder);
    return (opcode == "fma" || opcode == "mad") && lanewise<real::fma>(decoder);
}
} // namespace ptx
