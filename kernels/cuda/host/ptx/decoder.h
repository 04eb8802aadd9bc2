// Translates the body of a kernel into a `Program`.
//
// This class resolves names and builds instructions. Each family of instructions is decoded beside its handlers in `machine/`.
// A family takes the modifiers that it implements, and a statement with a modifier that nobody took is rejected.
#pragma once
#include "module.h"
#include <initializer_list>
#include <unordered_map>

namespace ptx {
class Decoder {
public:
    explicit Decoder(const Kernel &kernel) : kernel(kernel) {}
    Program decode();

    // The parts of the current statement. `types` are in the order of the text.
    Text opcode;
    std::vector<Text> types, arguments;

    // Consumes a modifier of the current statement, and returns whether it was there.
    bool take(Text modifier);
    // Consumes the first of these modifiers that the statement has, and returns it or the empty text.
    Text take_any(std::initializer_list<Text> choices);
    Text type(size_t n = 0) const;
    Text argument(size_t n) const;
    // Returns the elements of a vector in braces or of a pair `a|b`. A scalar has one element.
    static std::vector<Text> elements(Text argument);

    // Returns a register, or a literal or a variable's address as a constant of the given width.
    Operand operand(Text text, bool is_wide = false);
    // Returns a predicate, which may be a literal or negated.
    Operand predicate(Text text);
    Operand constant(u64 value, bool is_wide = false);
    Operand temporary(bool is_wide = false);
    // Returns the base and the displacement of an address in brackets.
    std::pair<Operand, s64> address(Text text);

    // Appends a step of the current statement. The reference is valid until the next step is appended.
    Instruction &emit(Kind kind, Handler run, const std::vector<Operand> &outputs, const std::vector<Operand> &inputs);

private:
    struct Scope {
        // Whether each declared register or numbered family of registers is 64 bits wide.
        std::unordered_map<Text, bool> declared;
        std::unordered_map<Text, Operand> used;
    };

    const Kernel &kernel;
    Program program;
    std::vector<Scope> scopes;
    std::vector<Text> modifiers;
    // The fields that all steps of the current statement share.
    Instruction common{};
    u32 virtual_registers = SPECIALS;
    std::map<std::pair<u64, bool>, Operand> constants;
    std::map<Text, u64> addresses;
    std::map<Text, u32> labels;
    std::map<Text, std::vector<Text>> target_lists;
    // The branches, each with the name of its label or of its list of targets.
    std::vector<std::pair<u32, Text>> branches;

    void directive(Text statement, Text label);
    void statement(Text text);
    bool control_flow();
    void resolve_branches();
    void place(const Variable &variable);
    std::optional<Operand> find_register(Text name);
};

// Each of these returns false if the statement's opcode is not of its family.
bool decode_integer(Decoder &decoder);
bool decode_float(Decoder &decoder);
bool decode_comparison(Decoder &decoder);
bool decode_conversion(Decoder &decoder);
bool decode_access(Decoder &decoder);
bool decode_collective(Decoder &decoder);
bool decode_matrix(Decoder &decoder);

// The handler of the step that a negated predicate operand adds.
void negate_predicate(Warp &warp, const Instruction &step, u32 active);

// Sets the rank of every instruction, and replaces virtual registers with slots.
void analyse(Program &program, u32 virtual_registers);
} // namespace ptx
