// Executes a kernel on the CPU.
#pragma once
#include "../ptx/module.h"
#include "warp.h"

namespace interpreter {
struct Launch {
    ptx::Kernel *kernel;
    u32 grid[3], threads, dynamic_shared_bytes;
    std::vector<char> parameters;
    // These two plant faults.
    bool skips_barriers = false, flushes_subnormals = false;

    u64 blocks() const { return u64(grid[0]) * grid[1] * grid[2]; }
};

// Runs every block of a grid, one after the other. Throws a `Failure` if the kernel misbehaves.
Outcome run(const Launch &launch);
} // namespace interpreter
