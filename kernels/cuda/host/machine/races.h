// Detects data races in global and shared memory.
//
// Two accesses to a byte race if one of them writes and nothing orders them. Accesses are ordered if they are of one thread or of
// different launches, if a block barrier lies between two of one block, or if `bar.warp.sync` lies between two of its lanes.
// Shuffles and matrix instructions order nothing. Atomic and volatile accesses are exempt.
#pragma once
#include "../ptx/program.h"

namespace races {
enum class Access {
    READ,
    // A read through the non-coherent cache, which may miss even the same thread's earlier writes in this launch.
    NONCOHERENT_READ,
    WRITE,
    // The destination of `cp.async` conflicts with every access from the start of the copy until its thread has waited for it.
    COPY_START,
    COPY_END,
};

void begin_launch();
void begin_block();
void pass_block_barrier();
void pass_warp_barrier(u32 warp, u32 lanes);
// Forgets the asynchronous copies of a launch that has failed.
void abandon_copies();

// Records the accesses of a warp's active lanes to these offsets in the arena. Throws a `Failure` if one of them races.
template <Access ACCESS> void record(u32 warp, u32 active, const u32 *offsets, u32 bytes);
} // namespace races
