#include "lanewise.h"

namespace ptx {
void emit_lanewise(Decoder &decoder, Handler run, Text signature, std::initializer_list<Operand> given) {
    std::vector<Operand> operands = given;
    if (operands.empty()) {
        if (decoder.arguments.size() != signature.size()) reject("the instruction has the wrong number of operands");
        for (size_t n = 0; n < signature.size(); n++) {
            Text text = decoder.arguments[n];
            operands.push_back(signature[n] == 'p' ? decoder.predicate(text) : decoder.operand(text, signature[n] == 'w'));
        }
    }
    for (size_t n = 0; n < signature.size(); n++)
        if (operands.at(n).is_wide != (signature[n] == 'w')) reject("a register does not have the width of the instruction's type");
    decoder.emit(Kind::LANEWISE, run, {operands[0]}, {operands.begin() + 1, operands.end()});
}
} // namespace ptx
