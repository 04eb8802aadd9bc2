// The outline of a PTX module: its kernels and its variables. A kernel's body is decoded at its first launch.
#pragma once
#include "program.h"
#include <map>
#include <optional>
#include <string_view>

namespace ptx {
using Text = std::string_view;

// The declaration of a variable or a parameter.
struct Variable {
    Text name;
    Space space;
    // A dynamic array in shared memory has no size.
    u32 bytes, alignment;
    // The offset of a parameter, or the address of a table in global or constant memory.
    u64 address;
};

struct Module;
struct Kernel {
    const Module *module;
    std::string name;
    std::vector<Variable> parameters;
    u32 parameter_bytes = 0, threads_max = 1024;
    Text body;
    std::optional<Program> decoded;

    // Throws a `Failure` if the kernel has an unknown instruction.
    const Program &program();
};

struct Module {
    std::string text;
    // The compute capability of the `.target` directive, such as 75.
    int target = 0;
    std::map<Text, Kernel> kernels;
    std::map<Text, Variable> variables;

    // Returns the line number and the text of the statement at an offset, for an error message.
    std::string quote(u32 offset) const;
};

// Returns the module with this text, which is kept for the life of the process. Throws a `Failure` if it is malformed.
Module &load(Text text);

[[noreturn]] void reject(const std::string &reason);
Text trim(Text text);
bool starts_with(Text text, Text prefix);
// Splits at the separators that are outside brackets and braces, trims the parts and drops the empty ones.
std::vector<Text> split(Text text, Text separators);
// Returns the size of a type such as `u32`, or 0 if the word is not a type.
u32 type_bytes(Text type);
// Returns the bits of an integer or a hexadecimal floating-point literal.
u64 parse_literal(Text text);
Variable parse_variable(Text declaration);
} // namespace ptx
