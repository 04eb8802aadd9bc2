#include "decoder.h"
#include "../machine/memory.h"
#include <algorithm>

namespace ptx {
Program Decoder::decode() {
    for (const Variable &parameter : kernel.parameters) addresses[parameter.name] = memory::PARAMETERS + parameter.address;
    Text body = kernel.body, label;
    for (size_t at = 0; (at = body.find_first_not_of(" \t\r\n;", at)) != body.npos;) {
        if (body[at] == '{' || body[at] == '}') {
            body[at++] == '{' ? scopes.push_back({}) : scopes.pop_back();
            continue;
        }
        common = {};
        common.source = &body[at] - kernel.module->text.data();
        Text text = body.substr(at, body.find(';', at) - at);
        size_t colon = text.find_first_of(":.[{");
        try {
            if (colon != text.npos && text[colon] == ':') {
                text = text.substr(0, colon + 1), label = trim(text.substr(0, colon));
                if (!labels.emplace(label, program.code.size()).second) reject("the label is defined twice");
            } else {
                text[0] == '.' ? directive(text, label) : statement(text);
            }
        } catch (Failure &failure) {
            reject(failure.reason + ", in " + kernel.module->quote(common.source));
        }
        at += text.size();
    }
    // A kernel may end without `ret`.
    common = {};
    emit(Kind::EXIT, nullptr, {}, {});
    resolve_branches();
    analyse(program, virtual_registers);
    return std::move(program);
}

void Decoder::directive(Text text, Text label) {
    std::vector<Text> words = split(text, " \t\r\n,");
    if (words[0] == ".branchtargets") {
        target_lists[label].assign(words.begin() + 1, words.end());
    } else if (starts_with(words[0], ".reg")) {
        // Inline assembly may join the directive and the type, as in `.reg.b32`.
        size_t first = words[0] == ".reg" ? 2 : 1;
        u32 bytes = words.size() > first ? type_bytes(words[first - 1].substr(words[first - 1].rfind('.') + 1)) : 0;
        if (!bytes) reject("the type of the register is unknown");
        for (size_t n = first; n < words.size(); n++) scopes.back().declared[words[n].substr(0, words[n].find('<'))] = bytes == 8;
    } else if (words[0] != ".pragma") {
        place(parse_variable(text));
    }
}

void Decoder::statement(Text text) {
    auto next_word = [&] {
        Text word = text.substr(0, text.find_first_of(" \t\r\n{["));
        text = trim(text.substr(word.size()));
        return word;
    };
    common.is_counted = true;
    if (text[0] == '@') {
        Text guard = next_word();
        common.is_guarded = true, common.is_guard_negated = starts_with(guard, "@!");
        common.guard = predicate(guard.substr(1 + common.is_guard_negated));
    }
    std::vector<Text> words = split(next_word(), ".");
    if (words.empty()) reject("the statement has no opcode");
    opcode = words[0], arguments = split(text, ",");
    types.clear(), modifiers.clear();
    for (size_t n = 1; n < words.size(); n++) (type_bytes(words[n]) ? types : modifiers).push_back(words[n]);
    bool is_known = control_flow() || decode_access(*this) || decode_conversion(*this) || decode_comparison(*this) ||
                    decode_float(*this) || decode_integer(*this) || decode_collective(*this) || decode_matrix(*this);
    if (!is_known) reject("the mock does not implement this instruction");
    if (!modifiers.empty()) reject("the mock does not implement the modifier ." + std::string(modifiers[0]));
}

bool Decoder::control_flow() {
    if (opcode == "ret" || opcode == "exit") {
        emit(Kind::EXIT, nullptr, {}, {});
    } else if (opcode == "bra") {
        branches.emplace_back(program.code.size(), argument(0));
        emit(Kind::BRANCH, nullptr, {}, {});
    } else if (opcode == "brx" && take("idx")) {
        branches.emplace_back(program.code.size(), argument(1));
        emit(Kind::INDIRECT_BRANCH, nullptr, {}, {operand(argument(0))});
    } else if (opcode == "trap") {
        emit(Kind::MASKED, [](Warp &, const Instruction &, u32) { throw Failure{ILLEGAL_INSTRUCTION, "a thread traps"}; }, {}, {});
    } else {
        return false;
    }
    take("uni");
    return true;
}

void Decoder::resolve_branches() {
    auto target = [&](Text label) {
        if (!labels.count(label)) reject("the label " + std::string(label) + " is not defined");
        return labels[label];
    };
    for (auto [at, name] : branches) {
        Instruction &branch = program.code[at];
        branch.immediate = target(name);
        if (branch.kind == Kind::BRANCH) continue;
        branch.immediate = program.branch_tables.size();
        std::vector<u32> &table = program.branch_tables.emplace_back();
        for (Text label : target_lists[name]) table.push_back(target(label));
    }
}

void Decoder::place(const Variable &variable) {
    u64 &address = addresses[variable.name];
    if (variable.space == Space::LOCAL) {
        u32 offset = memory::align_up(program.local_bytes, variable.alignment);
        address = memory::LOCAL + offset, program.local_bytes = offset + variable.bytes;
        if (program.local_bytes > memory::LOCAL_BYTES_MAX) reject("the kernel has too much local memory");
    } else if (variable.space != Space::SHARED) {
        address = variable.address;
    } else if (variable.bytes == 0) {
        address = memory::DYNAMIC_SHARED;
    } else {
        // A gap follows each variable, so that an overrun does not reach the next one unnoticed.
        u32 end = memory::STATIC_SHARED, total = variable.bytes;
        for (SharedVariable other : program.shared) end = other.address + other.bytes + memory::GRANULE_BYTES, total += other.bytes;
        address = memory::align_up(end, memory::GRANULE_BYTES);
        if (total > memory::STATIC_SHARED_BYTES_MAX || address + variable.bytes >= memory::DYNAMIC_SHARED)
            reject("the kernel has more than 48 KiB of static shared memory");
        program.shared.push_back({u32(address), variable.bytes});
    }
}

bool Decoder::take(Text modifier) {
    auto found = std::find(modifiers.begin(), modifiers.end(), modifier);
    return found != modifiers.end() && (modifiers.erase(found), true);
}

Text Decoder::take_any(std::initializer_list<Text> choices) {
    for (Text choice : choices)
        if (take(choice)) return choice;
    return {};
}

Text Decoder::type(size_t n) const {
    if (n >= types.size()) reject("the instruction lacks a type");
    return types[n];
}

Text Decoder::argument(size_t n) const {
    if (n >= arguments.size()) reject("the instruction lacks an operand");
    return arguments[n];
}

std::vector<Text> Decoder::elements(Text argument) {
    return argument[0] == '{' ? split(argument.substr(1, argument.size() - 2), ",") : split(argument, "|");
}

std::optional<Operand> Decoder::find_register(Text name) {
    for (auto scope = scopes.rbegin(); scope != scopes.rend(); ++scope) {
        if (auto used = scope->used.find(name); used != scope->used.end()) return used->second;
        auto declared = scope->declared.find(name);
        if (declared == scope->declared.end()) declared = scope->declared.find(name.substr(0, name.find_last_not_of("0123456789") + 1));
        if (declared != scope->declared.end()) return scope->used[name] = temporary(declared->second);
    }
    return {};
}

Operand Decoder::operand(Text text, bool is_wide) {
    static const std::map<Text, u32> specials = {
        {"%tid.x", TID_X}, {"%ntid.x", NTID_X}, {"%ctaid.x", CTAID_X}, {"%ctaid.y", CTAID_Y}, {"%ctaid.z", CTAID_Z},
        {"%nctaid.x", NCTAID_X}, {"%nctaid.y", NCTAID_Y}, {"%nctaid.z", NCTAID_Z}, {"%laneid", LANEID}, {"%lanemask_eq", LANEMASK_EQ},
        {"%lanemask_lt", LANEMASK_LT}, {"%lanemask_le", LANEMASK_LE}, {"%lanemask_gt", LANEMASK_GT}, {"%lanemask_ge", LANEMASK_GE}};
    // The driver launches only one-dimensional blocks.
    static const std::map<Text, u32> fixed = {{"%tid.y", 0}, {"%tid.z", 0}, {"%ntid.y", 1}, {"%ntid.z", 1}, {"WARP_SZ", LANES}};
    if (auto found = find_register(text)) return *found;
    if (text == "_") return temporary(is_wide);
    if (specials.count(text)) return {specials.at(text), false, false};
    if (fixed.count(text)) return constant(fixed.at(text), is_wide);
    if (!addresses.count(text) && kernel.module->variables.count(text)) place(kernel.module->variables.at(text));
    return constant(addresses.count(text) ? addresses[text] : parse_literal(text), is_wide);
}

Operand Decoder::predicate(Text text) {
    if (text[0] != '!') {
        auto found = find_register(text);
        return found ? *found : constant(parse_literal(text) ? ALL_LANES : 0);
    }
    Operand negated = temporary();
    emit(Kind::LANEWISE, negate_predicate, {negated}, {predicate(text.substr(1))});
    return negated;
}

Operand Decoder::constant(u64 value, bool is_wide) {
    auto [entry, is_new] = constants.try_emplace({value, is_wide}, Operand{u32(program.constants.size()), true, is_wide});
    if (is_new) {
        program.constants.resize(program.constants.size() + 1 + is_wide);
        void *lanes = &program.constants[entry->second.slot];
        is_wide ? (void)std::fill_n((u64 *)lanes, LANES, value) : (void)std::fill_n((u32 *)lanes, LANES, value);
    }
    return entry->second;
}

Operand Decoder::temporary(bool is_wide) { return {virtual_registers++, false, is_wide}; }

std::pair<Operand, s64> Decoder::address(Text text) {
    std::vector<Text> terms = split(text.substr(1, text.size() - 2), "+");
    if (text[0] != '[' || terms.empty()) reject("an address must be in brackets");
    s64 displacement = 0;
    for (size_t n = 1; n < terms.size(); n++) displacement += parse_literal(terms[n]);
    return {operand(terms[0], true), displacement};
}

Instruction &Decoder::emit(Kind kind, Handler run, const std::vector<Operand> &outputs, const std::vector<Operand> &inputs) {
    Instruction &step = program.code.emplace_back(common);
    common.is_counted = false;
    step.kind = kind, step.run = run, step.outputs = outputs.size(), step.operand_count = outputs.size() + inputs.size();
    if (step.operand_count > std::size(step.operands)) reject("the instruction has too many operands");
    for (Operand output : outputs)
        if (output.is_constant || output.slot < SPECIALS) reject("the destination is not a register");
    std::copy(inputs.begin(), inputs.end(), std::copy(outputs.begin(), outputs.end(), step.operands));
    return step;
}
} // namespace ptx
