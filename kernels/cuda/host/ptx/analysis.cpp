// Analyses a kernel's control flow graph, to decide where diverged lanes reconverge and which registers can share a slot.
#include "decoder.h"
#include <algorithm>
#include <functional>
#include <utility>

namespace ptx {
namespace {
struct BasicBlock {
    u32 first, end;
    std::vector<u32> successors;
};

std::vector<u32> branch_targets(const Program &program, const Instruction &step) {
    if (step.kind == Kind::INDIRECT_BRANCH) return program.branch_tables[step.immediate];
    return step.kind == Kind::BRANCH ? std::vector<u32>{u32(step.immediate)} : std::vector<u32>{};
}

std::vector<BasicBlock> basic_blocks(const Program &program) {
    auto leaves = [](const Instruction &step) { return step.kind >= Kind::BRANCH; };
    u32 size = program.code.size();
    std::vector<bool> is_leader(size + 1);
    for (u32 at = 0; at < size; at++) {
        if (leaves(program.code[at])) is_leader[at + 1] = true;
        for (u32 target : branch_targets(program, program.code[at])) is_leader[target] = true;
    }
    std::vector<BasicBlock> blocks;
    std::vector<u32> block_of(size);
    for (u32 at = 0; at < size; at++) {
        if (at == 0 || is_leader[at]) blocks.push_back({at, at, {}});
        blocks.back().end++, block_of[at] = blocks.size() - 1;
    }
    for (BasicBlock &block : blocks) {
        const Instruction &last = program.code[block.end - 1];
        for (u32 target : branch_targets(program, last)) block.successors.push_back(block_of[target]);
        if (!leaves(last) || last.is_guarded) block.successors.push_back(block_of[block.end]);
    }
    return blocks;
}

// Appends the blocks of a region in a weak topological order (Bourdoncle, 1993), in which a block follows all its predecessors
// except through back edges, and a loop is contiguous. The order of the text would not do: the compiler moves rare blocks behind
// the point at which they rejoin, and lanes that ran ahead of them would be counted twice.
void order_region(const std::vector<BasicBlock> &blocks, std::vector<bool> is_inside, const std::vector<u32> &entries,
                  std::vector<u32> &order) {
    // Tarjan's algorithm finds the strongly connected components in reverse topological order, each with its entry first.
    std::vector<std::vector<u32>> components;
    std::vector<u32> number(blocks.size()), stack;
    u32 visited = 0;
    std::function<u32(u32)> visit = [&](u32 block) {
        if (!is_inside[block]) return ~0u;
        if (number[block]) return number[block];
        u32 lowest = number[block] = ++visited, depth = stack.size();
        stack.push_back(block);
        for (u32 successor : blocks[block].successors) lowest = std::min(lowest, visit(successor));
        if (lowest < number[block]) return lowest;
        for (u32 member : components.emplace_back(stack.begin() + depth, stack.end())) is_inside[member] = false;
        stack.resize(depth);
        return ~0u;
    };
    for (u32 entry : entries) visit(entry);
    for (auto component = components.rbegin(); component != components.rend(); ++component) {
        order.push_back(component->front());
        if (component->size() == 1) continue;
        std::vector<bool> is_in_loop(blocks.size());
        for (size_t n = 1; n < component->size(); n++) is_in_loop[(*component)[n]] = true;
        order_region(blocks, is_in_loop, blocks[component->front()].successors, order);
    }
}

template <class Visit> void for_registers(Instruction &step, Visit visit) {
    for (u32 n = 0; n < step.operand_count; n++)
        if (!step.operands[n].is_constant && step.operands[n].slot >= SPECIALS) visit(step.operands[n], n < step.outputs);
    if (step.is_guarded && !step.guard.is_constant) visit(step.guard, false);
}

// The first and the last instruction at which a register is live.
struct Interval {
    u32 first = ~0u, last = 0;
    bool is_wide = false;

    void cover(u32 at) { first = std::min(first, at), last = std::max(last, at); }
};

std::vector<Interval> live_intervals(Program &program, const std::vector<BasicBlock> &blocks, u32 registers) {
    using Set = std::vector<u64>;
    std::vector<Interval> intervals(registers);
    std::vector<Set> live_in(blocks.size(), Set(registers / 64 + 1)), live_out = live_in;
    for (bool has_changed = true; std::exchange(has_changed, false);) {
        for (size_t n = blocks.size(); n-- > 0;) {
            for (u32 successor : blocks[n].successors)
                for (size_t word = 0; word < live_out[n].size(); word++) live_out[n][word] |= live_in[successor][word];
            Set live = live_out[n];
            for (u32 at = blocks[n].end; at-- > blocks[n].first;) {
                Instruction &step = program.code[at];
                // Outputs are visited first, so a register that is also an input stays live.
                for_registers(step, [&](Operand &of, bool is_output) {
                    intervals[of.slot].cover(at), intervals[of.slot].is_wide = of.is_wide;
                    if (!is_output) live[of.slot / 64] |= u64(1) << of.slot % 64;
                    else if (!step.is_guarded) live[of.slot / 64] &= ~(u64(1) << of.slot % 64);
                });
            }
            if (live != live_in[n]) live_in[n] = live, has_changed = true;
        }
    }
    auto cover = [&](const Set &live, u32 at) {
        for (size_t word = 0; word < live.size(); word++)
            for (u64 bits = live[word]; bits; bits &= bits - 1) intervals[word * 64 + __builtin_ctzll(bits)].cover(at);
    };
    for (size_t n = 0; n < blocks.size(); n++) cover(live_in[n], blocks[n].first), cover(live_out[n], blocks[n].end - 1);
    return intervals;
}

// Allocates slots by linear scan. A kernel has thousands of virtual registers, which would not fit the CPU's first-level cache.
void allocate_registers(Program &program, const std::vector<Interval> &intervals) {
    std::vector<std::vector<u32>> starting(program.code.size()), ending(program.code.size());
    for (u32 n = 0; n < intervals.size(); n++)
        if (intervals[n].first != ~0u) starting[intervals[n].first].push_back(n), ending[intervals[n].last].push_back(n);
    std::vector<u32> slots(intervals.size()), unused[2];
    program.register_slots = SPECIALS;
    for (u32 at = 0; at < program.code.size(); at++) {
        for (u32 n : starting[at]) {
            std::vector<u32> &pool = unused[intervals[n].is_wide];
            if (pool.empty()) pool.push_back(program.register_slots), program.register_slots += 1 + intervals[n].is_wide;
            slots[n] = pool.back(), pool.pop_back();
        }
        for (u32 n : ending[at]) unused[intervals[n].is_wide].push_back(slots[n]);
        for_registers(program.code[at], [&](Operand &of, bool) { of.slot = slots[of.slot]; });
    }
}
} // namespace

void analyse(Program &program, u32 virtual_registers) {
    std::vector<BasicBlock> blocks = basic_blocks(program);
    std::vector<u32> order;
    order_region(blocks, std::vector<bool>(blocks.size(), true), {0}, order);
    u32 rank = 0;
    for (u32 block : order)
        for (u32 at = blocks[block].first; at < blocks[block].end; at++) program.code[at].rank = rank++;
    allocate_registers(program, live_intervals(program, blocks, virtual_registers));
}
} // namespace ptx
