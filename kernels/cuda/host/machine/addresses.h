// Resolves and checks the addresses of a warp's access to memory.
#pragma once
#include "races.h"
#include "warp.h"

struct Addresses {
    // The offset in the arena for each active lane.
    u32 offsets[LANES];
    // The active lanes by state space. A generic access may use several.
    u32 global, shared, local, parameter;
    u32 bytes;

    // Throws a `Failure` if the access of an active lane is misaligned, out of bounds or outside its state space.
    Addresses(const Warp &warp, Space space, Operand base, s64 displacement, u32 bytes, u32 active);

    char *pointer(const Warp &warp, u32 lane) const;
    // Adds the sectors and bank conflicts to the launch's counts.
    void count(Warp &warp, bool writes) const;

    template <races::Access ACCESS> void check_races(const Warp &warp) const {
        if (global) races::record<ACCESS>(warp.index, global, offsets, bytes);
        if (shared) races::record<ACCESS>(warp.index, shared, offsets, bytes);
    }
};
