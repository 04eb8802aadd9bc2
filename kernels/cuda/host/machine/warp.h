// The state of a warp, on which the handlers of instructions work.
#pragma once
#include "counts.h"
#include <type_traits>

// The type in which a register holds one lane of a value.
template <class T> using Lane = std::conditional_t<std::is_same_v<T, float>, float, std::conditional_t<sizeof(T) == 8, u64, u32>>;

// The results of a launch so far.
struct Outcome {
    Counts counts;
    // The word of global memory that was written last. An atomic update is recorded only if there has been no other write.
    u32 *last_written = nullptr;
};

// One `cp.async` instruction whose data has not arrived in all lanes yet.
struct AsyncCopy {
    u32 lanes, bytes;
    // The offsets in the arena, the number of bytes that are read rather than zeroed, and the group of each lane.
    u32 to[LANES], from[LANES], source_bytes[LANES], group[LANES];
};

struct Warp {
    // The registers and the constants.
    Slot *banks[2];
    u32 index;
    // The lanes that have not exited.
    u32 alive;
    char *local;
    u32 local_bytes;
    Outcome *outcome;
    std::vector<AsyncCopy> copies;
    u32 committed_groups[LANES];

    template <class T = u32> Lane<T> *lanes(Operand of) const { return (Lane<T> *)(banks[of.is_constant] + of.slot); }

    // Returns the lanes in which a predicate is true.
    u32 ballot(Operand predicate) const {
        const u32 *values = lanes(predicate), *bits = banks[0][LANEMASK_EQ].lanes;
        u32 mask = 0;
        FOR_LANES(lane) mask |= values[lane] & bits[lane];
        return mask;
    }

    // Writes the active lanes of a register.
    template <class T> void write(Operand to, const T *values, u32 active) const {
        T *old = lanes<T>(to), merged[LANES];
        const u32 *bits = banks[0][LANEMASK_EQ].lanes;
        FOR_LANES(lane) {
            T kept = old[lane], value = values[lane];
            merged[lane] = active & bits[lane] ? value : kept;
        }
        memcpy(old, merged, sizeof merged);
    }
};

// Completes the asynchronous copies of the active lanes, except for their newest `pending` groups. A negative number also
// completes the copies that have not been committed.
void complete_copies(Warp &warp, u32 active, int pending);
