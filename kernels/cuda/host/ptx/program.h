// A kernel in the form that the interpreter executes.
//
// A register is an array of 32 lanes, so an instruction is dispatched once for a whole warp. Lanes have 64 bits in 64-bit
// registers and 32 bits in all others. Bits above a register's declared width are arbitrary, and a predicate is 0 or all ones.
#pragma once
#include <cstdint>
#include <cstring>
#include <string>
#include <vector>

using u8 = uint8_t;
using u16 = uint16_t;
using u32 = uint32_t;
using u64 = uint64_t;
using s8 = int8_t;
using s16 = int16_t;
using s32 = int32_t;
using s64 = int64_t;

constexpr u32 LANES = 32, ALL_LANES = ~0u;
#define FOR_LANES(LANE) for (u32 LANE = 0; LANE < LANES; LANE++)
#define FOR_ACTIVE(LANE, MASK) for (u32 rest = (MASK), LANE; rest && (LANE = __builtin_ctz(rest), true); rest &= rest - 1)

enum Predicate : u32 {};

template <class To, class From> To bit_cast(From value) {
    static_assert(sizeof(To) == sizeof(From));
    To to;
    memcpy(&to, &value, sizeof to);
    return to;
}

// The unit in which registers and constants are stored. A 64-bit register takes two slots.
struct alignas(64) Slot {
    u32 lanes[LANES];
};

struct Operand {
    // The slot of a constant or a register. Before register allocation, a register has its virtual number here.
    u32 slot : 30;
    u32 is_constant : 1, is_wide : 1;
};

// The special registers, which occupy the first slots of every warp.
enum Special : u32 {
    TID_X, NTID_X, CTAID_X, CTAID_Y, CTAID_Z, NCTAID_X, NCTAID_Y, NCTAID_Z, LANEID, LANEMASK_EQ, LANEMASK_LT, LANEMASK_LE,
    LANEMASK_GT, LANEMASK_GE, SPECIALS
};

enum class Space : u8 { GENERIC, GLOBAL, SHARED, LOCAL, PARAMETER, CONSTANT };

// How the interpreter treats an instruction.
enum class Kind : u8 {
    // The handler computes all lanes of one output, and the interpreter restores the inactive ones.
    LANEWISE,
    // The handler itself skips inactive lanes.
    MASKED,
    // The handler runs once all lanes of the member mask, which is the last operand, have arrived.
    COLLECTIVE,
    BARRIER, BRANCH, INDIRECT_BRANCH, EXIT,
};

enum class Reduction : u8 { NONE, AND, OR, POPC };

struct Warp;
struct Instruction;
using Handler = void (*)(Warp &, const Instruction &, u32 active);

struct Instruction {
    Handler run;
    Kind kind;
    // Some PTX instructions are decoded into several steps, of which only the first is counted.
    bool is_counted;
    bool is_guarded, is_guard_negated;
    // The first `outputs` operands are written, and the others are read.
    u8 outputs, operand_count;
    // A memory access moves `elements` values of `element_bytes` each.
    Space space;
    u8 element_bytes, elements;
    bool is_volatile, is_noncoherent;
    Reduction reduction;
    // Among the diverged lanes of a warp, those at the lowest rank run first.
    u32 rank;
    // The offset of the instruction's text in its module.
    u32 source;
    // The displacement of an address, the target of a branch or the number of a table of targets.
    s64 immediate;
    Operand guard, operands[15];
};

// A variable in shared memory, at its address in that state space.
struct SharedVariable {
    u32 address, bytes;
};

struct Program {
    std::vector<Instruction> code;
    std::vector<std::vector<u32>> branch_tables;
    std::vector<Slot> constants;
    std::vector<SharedVariable> shared;
    u32 register_slots = 0, local_bytes = 0;
};

// The driver's error codes for a kernel that cannot be decoded or that misbehaves. A real GPU does not detect races.
enum FailureCode { INVALID_PTX = 218, OUT_OF_BOUNDS = 700, ILLEGAL_INSTRUCTION = 715, MISALIGNED = 716, RACE = 719 };

// The exception that ends the decoding or the launch of a kernel.
struct Failure {
    FailureCode code;
    std::string reason;
};
