// The instructions that compare and select.
#include "lanewise.h"

namespace ptx {
namespace comparison {
// A comparison is the set of relations for which it is true.
enum Relation : u32 { LESS = 1, EQUAL = 2, GREATER = 4, UNORDERED = 8 };

template <class T> Predicate compare(T a, T b, u32 relations) {
    return predicate_of(relations & (a < b ? LESS : a == b ? EQUAL : a > b ? GREATER : UNORDERED));
}

template <class T> T select(T a, T b, Predicate takes_first) { return takes_first ? a : b; }

// Combines a comparison, inverted by a mask, with another predicate by a truth table that has a bit for 0, 1 and 2 true inputs.
Predicate combine(Predicate result, Predicate inversion, Predicate other, u32 table) {
    return predicate_of(table >> (((result ^ inversion) & 1) + (other & 1)) & 1);
}

u32 take_relations(Decoder &decoder) {
    static const std::pair<Text, u32> names[] = {
        {"eq", EQUAL}, {"ne", LESS | GREATER}, {"lt", LESS}, {"le", LESS | EQUAL}, {"gt", GREATER}, {"ge", GREATER | EQUAL},
        {"lo", LESS}, {"ls", LESS | EQUAL}, {"hi", GREATER}, {"hs", GREATER | EQUAL}, {"num", LESS | EQUAL | GREATER}, {"nan", UNORDERED}};
    for (auto [name, relations] : names) {
        if (decoder.take(name)) return relations;
        if (decoder.take(std::string(name) + 'u')) return relations | UNORDERED;
    }
    reject("the comparison is unknown");
}

bool emit_comparison(Decoder &decoder, Text type, Operand result) {
    bool is_wide = type_bytes(type) == 8;
    Operand a = decoder.operand(decoder.argument(1), is_wide), b = decoder.operand(decoder.argument(2), is_wide);
    Operand relations = decoder.constant(take_relations(decoder));
    auto emit = [&](auto zero) { return lanewise<compare<decltype(zero)>>(decoder, {result, a, b, relations}); };
    return type == "f32" ? emit(float()) : with_integer(type, emit);
}

// Decodes `setp` or `set` into one predicate for each destination.
bool emit_predicates(Decoder &decoder, Text type, const std::vector<Operand> &outputs) {
    Text logic = decoder.take_any({"and", "or", "xor"});
    if (logic.empty() && outputs.size() == 1) return emit_comparison(decoder, type, outputs[0]);
    // The third source is copied, since it may be the first destination.
    Operand result = decoder.temporary(), other = decoder.temporary();
    if (!emit_comparison(decoder, type, result)) return false;
    lanewise<identity<u32>>(decoder, {other, decoder.predicate(logic.empty() ? "1" : decoder.argument(3))});
    Operand table = decoder.constant(logic == "or" ? 0b110 : logic == "xor" ? 0b010 : 0b100);
    for (size_t n = 0; n < outputs.size(); n++) lanewise<combine>(decoder, {outputs[n], result, decoder.constant(-n), other, table});
    return true;
}
} // namespace comparison

bool decode_comparison(Decoder &decoder) {
    using comparison::emit_predicates, comparison::select;
    if (decoder.opcode == "selp") return TYPED(with_lane, select);
    if (decoder.opcode == "set") {
        Operand result = decoder.temporary(), truth = decoder.constant(decoder.type(0) == "f32" ? bit_cast<u32>(1.0f) : ~0u);
        return type_bytes(decoder.type(0)) == 4 && emit_predicates(decoder, decoder.type(1), {result}) &&
               lanewise<select<u32>>(decoder, {decoder.operand(decoder.argument(0)), truth, decoder.constant(0), result});
    }
    if (decoder.opcode != "setp") return false;
    std::vector<Operand> outputs;
    for (Text name : Decoder::elements(decoder.argument(0))) outputs.push_back(decoder.operand(name));
    return emit_predicates(decoder, decoder.type(), outputs);
}
} // namespace ptx
