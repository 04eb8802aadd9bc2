// Schedules blocks, warps and diverged lanes. A warp runs until it reaches a block barrier or exits. Blocks and warps take their
// turns in a pseudo-random order, so that a kernel cannot rely on any.
#include "interpreter.h"
#include "memory.h"
#include "races.h"
#include <algorithm>
#include <cfenv>
#include <numeric>

namespace interpreter {
namespace {
// Lanes of a warp that are at the same instruction.
struct Path {
    u32 pc, lanes;
    // Whether the lanes wait at a collective instruction for other lanes.
    bool is_blocked;
};

struct RunningWarp : Warp {
    std::vector<Path> paths;
    // The block barrier at which the warp waits.
    const Instruction *barrier;
};

// Sets the CPU's floating-point mode for the duration of a launch.
struct FloatMode {
    fenv_t saved;

    explicit FloatMode(bool flushes_subnormals) {
        fegetenv(&saved), fesetenv(FE_DFL_ENV);
        if (!flushes_subnormals) return;
#if defined(__x86_64__)
        // These are the bits for flush-to-zero and denormals-are-zero.
        __builtin_ia32_ldmxcsr(__builtin_ia32_stmxcsr() | 0x8040);
#elif defined(__aarch64__)
        asm volatile("msr fpcr, %0" ::"r"(u64(1) << 24));
#else
        throw Failure{ILLEGAL_INSTRUCTION, "the mock cannot flush subnormal numbers on this CPU"};
#endif
    }
    ~FloatMode() { fesetenv(&saved); }
};

template <class T> void shuffle(std::vector<T> &items) {
    static u64 state = 1;
    for (size_t n = items.size(); n > 1; n--) {
        state = state * 6364136223846793005 + 1442695040888963407;
        std::swap(items[n - 1], items[(state >> 33) % n]);
    }
}

class Grid {
public:
    explicit Grid(const Launch &launch)
        : launch(launch), program(launch.kernel->program()), warps(launch.threads / LANES), shared(program.shared),
          local_stride(memory::align_up(program.local_bytes, 16)), local(launch.threads * local_stride) {
        // The storage is kept between launches, because most of them are small.
        static std::vector<Slot> registers;
        registers.resize(std::max(registers.size(), warps.size() * program.register_slots));
        memset(registers.data(), memory::GARBAGE, warps.size() * program.register_slots * sizeof(Slot));
        for (u32 n = 0; n < warps.size(); n++) prepare(warps[n], n, &registers[n * program.register_slots]);
        shared.push_back({memory::DYNAMIC_SHARED, launch.dynamic_shared_bytes});
        memory::close_windows();
        for (SharedVariable variable : shared) memory::make_accessible(variable.address, variable.bytes);
        memory::make_accessible(memory::LOCAL, program.local_bytes);
        memory::make_accessible(memory::PARAMETERS, launch.parameters.size());
        std::copy(launch.parameters.begin(), launch.parameters.end(), memory::arena + memory::PARAMETERS);
    }

    Outcome run() {
        std::vector<u64> blocks(launch.blocks());
        std::iota(blocks.begin(), blocks.end(), 0);
        shuffle(blocks);
        races::begin_launch();
        for (u64 block : blocks) {
            u64 line = block / launch.grid[0];
            u32 index[3] = {u32(block % launch.grid[0]), u32(line % launch.grid[1]), u32(line / launch.grid[1])};
            try {
                run_block(index);
            } catch (Failure &failure) {
                races::abandon_copies();
                failure.reason += " in block (" + std::to_string(index[0]) + ", " + std::to_string(index[1]) + ", " +
                                  std::to_string(index[2]) + "), at " + launch.kernel->module->quote(current->source);
                throw;
            }
        }
        outcome.counts.launches = 1;
        return outcome;
    }

private:
    const Launch &launch;
    const Program &program;
    std::vector<RunningWarp> warps;
    std::vector<SharedVariable> shared;
    u32 local_stride;
    std::vector<char> local;
    Outcome outcome;
    // The instruction that an error message quotes.
    const Instruction *current = nullptr;

    void prepare(RunningWarp &warp, u32 index, Slot *registers) {
        warp.banks[0] = registers, warp.banks[1] = const_cast<Slot *>(program.constants.data());
        warp.index = index, warp.outcome = &outcome;
        warp.local = local.data() + index * LANES * local_stride, warp.local_bytes = local_stride;
        FOR_LANES(lane) {
            u32 bit = 1u << lane, below = bit - 1;
            const u32 values[SPECIALS] = {index * LANES + lane, launch.threads, 0, 0, 0, launch.grid[0], launch.grid[1], launch.grid[2],
                                          lane, bit, below, below | bit, ~(below | bit), ~below};
            for (u32 n = 0; n < SPECIALS; n++) registers[n].lanes[lane] = values[n];
        }
    }

    void run_block(const u32 (&index)[3]) {
        races::begin_block();
        for (SharedVariable variable : shared) memset(memory::arena + variable.address, memory::GARBAGE, variable.bytes);
        std::fill(local.begin(), local.end(), memory::GARBAGE);
        std::vector<RunningWarp *> turns;
        for (RunningWarp &warp : warps) {
            for (u32 axis = 0; axis < 3; axis++) std::fill_n(warp.banks[0][CTAID_X + axis].lanes, LANES, index[axis]);
            warp.alive = ALL_LANES, warp.paths = {{0, ALL_LANES, false}};
            turns.push_back(&warp);
        }
        while (!turns.empty()) {
            shuffle(turns);
            for (RunningWarp *warp : turns) run_warp(*warp);
            // As on the hardware, a barrier does not wait for warps that have exited.
            turns.erase(std::remove_if(turns.begin(), turns.end(), [](RunningWarp *warp) { return !warp->alive; }), turns.end());
            if (!turns.empty()) pass_barrier(turns);
        }
    }

    void pass_barrier(const std::vector<RunningWarp *> &waiting) {
        races::pass_block_barrier();
        Reduction reduction = waiting[0]->barrier->reduction;
        u32 threads = 0, votes = 0, results[LANES];
        for (RunningWarp *warp : waiting) {
            if (warp->barrier->reduction != reduction) throw Failure{ILLEGAL_INSTRUCTION, "warps wait at different kinds of barrier"};
            threads += __builtin_popcount(warp->alive);
            if (reduction != Reduction::NONE) votes += __builtin_popcount(warp->ballot(warp->barrier->operands[1]) & warp->alive);
        }
        if (reduction == Reduction::NONE) return;
        std::fill_n(results, LANES, reduction == Reduction::POPC ? votes : -u32(reduction == Reduction::AND ? votes == threads : votes > 0));
        for (RunningWarp *warp : waiting) warp->write(warp->barrier->operands[0], results, warp->alive);
    }

    // Runs the paths of a warp, always the one at the lowest rank, so that the others wait for it where the paths join.
    void run_warp(RunningWarp &warp) {
        for (warp.barrier = nullptr; warp.alive && !warp.barrier;) {
            auto rank = [&](const Path &path) { return path.is_blocked ? ~0u : program.code[path.pc].rank; };
            auto first = std::min_element(warp.paths.begin(), warp.paths.end(), [&](auto &a, auto &b) { return rank(a) < rank(b); });
            if (first->is_blocked) throw Failure{ILLEGAL_INSTRUCTION, "the lanes of a warp wait for each other at different instructions"};
            Path path = *first;
            warp.paths.erase(first);
            u32 rank_limit = ~0u;
            for (const Path &other : warp.paths) rank_limit = std::min(rank_limit, rank(other));
            run_path(warp, path, rank_limit);
        }
        if (!warp.alive) complete_copies(warp, ALL_LANES, -1);
    }

    static void suspend(RunningWarp &warp, Path path) {
        if (!path.lanes) return;
        for (Path &other : warp.paths)
            if (other.pc == path.pc) return other.lanes |= path.lanes, void(other.is_blocked = false);
        warp.paths.push_back(path);
    }

    // Returns whether all lanes that a collective instruction names have arrived or exited.
    static bool has_converged(const Warp &warp, const Instruction &step, u32 arrived, u32 active) {
        const u32 *members = warp.lanes(step.operands[step.operand_count - 1]), *bits = warp.banks[0][LANEMASK_EQ].lanes;
        u32 named = 0, naming_themselves = 0;
        FOR_LANES(lane) named |= members[lane] & -u32((active & bits[lane]) != 0), naming_themselves |= members[lane] & bits[lane];
        if (active & ~naming_themselves) throw Failure{ILLEGAL_INSTRUCTION, "a lane is missing from its own member mask"};
        return !(named & warp.alive & ~arrived);
    }

    template <class T> static void run_partly(Warp &warp, const Instruction &step, u32 active) {
        T before[LANES];
        memcpy(before, warp.lanes(step.operands[0]), sizeof before);
        step.run(warp, step, active);
        warp.write(step.operands[0], before, ~active);
    }

    // Runs a path until it splits, waits, exits or reaches the rank of another path.
    void run_path(RunningWarp &warp, const Path path, u32 rank_limit) {
        const Instruction *code = program.code.data(), *next = code + path.pc;
        u64 executed = 0;
        // The lanes that continue at `next` when the loop ends.
        u32 staying = path.lanes;
        for (bool is_running = true; is_running && next->rank < rank_limit;) {
            const Instruction &step = *(current = next++);
            executed += step.is_counted;
            u32 active = path.lanes;
            if (step.is_guarded && !(active &= warp.ballot(step.guard) ^ -u32(step.is_guard_negated))) continue;
            if (step.kind == Kind::LANEWISE && active != ALL_LANES) {
                step.operands[0].is_wide ? run_partly<u64>(warp, step, active) : run_partly<u32>(warp, step, active);
            } else if (step.kind <= Kind::MASKED) {
                step.run(warp, step, active);
            } else if (step.kind == Kind::BRANCH && active == path.lanes) {
                next = code + step.immediate;
            } else if (step.kind >= Kind::BRANCH) {
                leave(warp, step, active);
                staying &= ~active, is_running = false;
            } else if (!has_converged(warp, step, path.lanes, active)) {
                suspend(warp, {u32(&step - code), path.lanes, true});
                executed -= step.is_counted, staying = 0, is_running = false;
            } else if (step.kind == Kind::COLLECTIVE) {
                step.run(warp, step, active);
            } else if (!launch.skips_barriers || step.reduction != Reduction::NONE) {
                warp.barrier = &step, is_running = false;
            }
        }
        suspend(warp, {u32(next - code), staying, false});
        outcome.counts.instructions += executed * LANES;
    }

    // Moves the active lanes to the targets of a branch, or ends them.
    void leave(RunningWarp &warp, const Instruction &step, u32 active) {
        if (step.kind == Kind::BRANCH) return suspend(warp, {u32(step.immediate), active, false});
        if (step.kind == Kind::EXIT) {
            warp.alive &= ~active;
            for (Path &path : warp.paths) path.is_blocked = false;
            return;
        }
        const std::vector<u32> &targets = program.branch_tables[step.immediate];
        FOR_ACTIVE(lane, active) {
            u32 index = warp.lanes(step.operands[0])[lane];
            if (index >= targets.size()) throw Failure{ILLEGAL_INSTRUCTION, "the index of a branch is out of range"};
            suspend(warp, {targets[index], 1u << lane, false});
        }
    }
};
} // namespace

Outcome run(const Launch &launch) {
    FloatMode mode(launch.flushes_subnormals);
    return Grid(launch).run();
}
} // namespace interpreter
