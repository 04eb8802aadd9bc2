// Finds the kernels and variables in the text of a module.
#include "module.h"
#include "../machine/memory.h"
#include "decoder.h"
#include <algorithm>
#include <list>

namespace ptx {
namespace {
constexpr Text SPACES = " \t\r\n";

// Comments become spaces, so that offsets and line numbers stay the same.
std::string without_comments(Text source) {
    std::string text(source);
    for (size_t at = 0; (at = text.find("//", at)) != text.npos;)
        while (at < text.size() && text[at] != '\n') text[at++] = ' ';
    return text;
}

// Returns the offset after the brace that closes the one at `open`.
size_t end_of_body(Text text, size_t open) {
    for (size_t at = open, depth = 0; at < text.size(); at++) {
        depth += (text[at] == '{') - (text[at] == '}');
        if (depth == 0) return at + 1;
    }
    reject("a function has no closing brace");
}

void add_kernel(Module &module, Text head, Text body) {
    size_t start = head.find(".entry") + 6, open = head.find('('), close = head.find(')');
    if (close == head.npos) reject("a kernel has no parameter list");
    Text name = trim(head.substr(start, open - start));
    Kernel &kernel = module.kernels[name];
    kernel.module = &module, kernel.name = name, kernel.body = body;
    for (Text declaration : split(head.substr(open + 1, close - open - 1), ",")) {
        Variable parameter = parse_variable(declaration);
        parameter.address = memory::align_up(kernel.parameter_bytes, parameter.alignment);
        kernel.parameter_bytes = parameter.address + parameter.bytes;
        kernel.parameters.push_back(parameter);
    }
    if (kernel.parameter_bytes > memory::PARAMETER_BYTES_MAX) reject("the parameters of " + kernel.name + " are too large");
    if (size_t at = head.find(".maxntid"); at != head.npos) kernel.threads_max = atoi(&head[at + 8]);
}

// Gives a table in global or constant memory its storage and its initial values.
void allocate_table(Variable &table, Text statement) {
    char *storage = memory::allocate(table.bytes);
    if (!storage) reject("there is no memory for " + std::string(table.name));
    memset(storage, 0, table.bytes);
    table.address = (u64)storage;
    size_t equals = statement.find('=');
    if (equals == statement.npos) return;
    u32 element_bytes = 0, at = 0;
    for (Text word : split(statement.substr(0, equals), SPACES)) element_bytes += type_bytes(word.substr(1));
    Text values = trim(statement.substr(equals + 1));
    for (Text value : split(values[0] == '{' ? values.substr(1, values.size() - 2) : values, ",")) {
        if (at + element_bytes > table.bytes) reject(std::string(table.name) + " has too many initial values");
        u64 bits = parse_literal(value);
        memcpy(storage + at, &bits, element_bytes);
        at += element_bytes;
    }
}

void parse_outline(Module &module) {
    Text text = module.text;
    for (size_t at = 0; (at = text.find_first_not_of(SPACES, at)) != text.npos;) {
        Text rest = text.substr(at);
        if (starts_with(rest, ".version") || starts_with(rest, ".address_size") || starts_with(rest, ".target")) {
            if (starts_with(rest, ".target sm_")) module.target = atoi(&rest[11]);
            at = text.find('\n', at);
            continue;
        }
        size_t end = rest.find_first_of("{;=");
        if (end != rest.npos && rest[end] == '{') {
            Text head = rest.substr(0, end);
            size_t after = end_of_body(rest, end);
            // The body of a device function is skipped, because a call is rejected when its kernel is decoded.
            if (head.find(".entry") != head.npos) add_kernel(module, head, rest.substr(end, after - end));
            at += after;
            continue;
        }
        if ((end = rest.find(';')) == rest.npos) reject("a declaration has no semicolon");
        Text statement = rest.substr(0, end);
        at += end + 1;
        if (statement.find(".func") != statement.npos || starts_with(statement, ".pragma")) continue;
        Variable variable = parse_variable(statement.substr(0, statement.find('=')));
        if (variable.space != Space::SHARED) allocate_table(variable, statement);
        module.variables[variable.name] = variable;
    }
    if (!module.target) reject("the module has no target");
}
} // namespace

const Program &Kernel::program() {
    if (!decoded) decoded = Decoder(*this).decode();
    return *decoded;
}

std::string Module::quote(u32 offset) const {
    size_t line = 1 + std::count(text.begin(), text.begin() + offset, '\n');
    return "line " + std::to_string(line) + " of the PTX: " + text.substr(offset, text.find_first_of(";\n", offset) - offset);
}

Module &load(Text source) {
    // Tests open devices many times, and each kernel should be decoded only once.
    static auto &modules = *new std::list<Module>;
    std::string text = without_comments(source);
    for (Module &module : modules)
        if (module.text == text) return module;
    std::list<Module> parsed(1);
    parsed.front().text = std::move(text);
    parse_outline(parsed.front());
    modules.splice(modules.end(), parsed);
    return modules.back();
}

void reject(const std::string &reason) { throw Failure{INVALID_PTX, reason}; }

Text trim(Text text) {
    size_t first = text.find_first_not_of(SPACES);
    return first == text.npos ? Text() : text.substr(first, text.find_last_not_of(SPACES) + 1 - first);
}

bool starts_with(Text text, Text prefix) { return text.substr(0, prefix.size()) == prefix; }

std::vector<Text> split(Text text, Text separators) {
    std::vector<Text> parts;
    for (size_t at = 0, start = 0, depth = 0; at <= text.size(); at++) {
        if (at == text.size() || (depth == 0 && separators.find(text[at]) != separators.npos)) {
            if (Text part = trim(text.substr(start, at - start)); !part.empty()) parts.push_back(part);
            start = at + 1;
        } else {
            depth += (text[at] == '{' || text[at] == '[') - (text[at] == '}' || text[at] == ']');
        }
    }
    return parts;
}

u32 type_bytes(Text type) {
    if (type == "pred" || type == "f16x2") return 4;
    if (type == "bf16") return 2;
    if (type.size() < 2 || Text("bsuf").find(type[0]) == type.npos) return 0;
    Text bits = type.substr(1);
    return bits == "8" ? 1 : bits == "16" ? 2 : bits == "32" ? 4 : bits == "64" ? 8 : 0;
}

u64 parse_literal(Text text) {
    std::string digits(text);
    bool is_float = starts_with(text, "0f") || starts_with(text, "0F");
    char *end;
    u64 bits = is_float ? strtoull(&digits[2], &end, 16) : strtoull(digits.c_str(), &end, 0);
    if (end == digits.c_str() || (*end && strcmp(end, "U"))) reject("`" + digits + "` is neither a declared name nor a number");
    return bits;
}

Variable parse_variable(Text declaration) {
    static const std::map<Text, Space> spaces = {{".global", Space::GLOBAL}, {".shared", Space::SHARED}, {".local", Space::LOCAL},
                                                 {".param", Space::PARAMETER}, {".const", Space::CONSTANT}};
    std::vector<Text> words = split(declaration, SPACES);
    Variable variable{};
    bool is_pointer = false;
    for (size_t n = 0; n + 1 < words.size(); n++) {
        // The attributes after `.ptr` describe the memory that a parameter points to.
        if ((is_pointer |= words[n] == ".ptr")) continue;
        if (spaces.count(words[n])) variable.space = spaces.at(words[n]);
        if (words[n] == ".align") variable.alignment = parse_literal(words[n + 1]);
        variable.bytes += type_bytes(words[n].substr(1));
    }
    if (!variable.bytes || variable.space == Space::GENERIC) reject("`" + std::string(declaration) + "` is not a known declaration");
    variable.alignment = std::max(variable.alignment, variable.bytes);
    size_t bracket = words.back().find('[');
    variable.name = words.back().substr(0, bracket);
    if (bracket != Text::npos) variable.bytes *= atoi(&words.back()[bracket + 1]);
    return variable;
}
} // namespace ptx
