#include "addresses.h"
#include "memory.h"

namespace {
[[noreturn, gnu::noinline]] void reject_access(FailureCode code, const Warp &warp, u32 lane) {
    const char *fault = code == MISALIGNED ? " is misaligned" : " is out of bounds";
    throw Failure{code, "an access by thread " + std::to_string(warp.index * LANES + lane) + fault};
}
} // namespace

Addresses::Addresses(const Warp &warp, Space space, Operand base, s64 displacement, u32 bytes, u32 active) : bytes(bytes) {
    using namespace memory;
    bool is_pointer = space == Space::GENERIC || space == Space::GLOBAL || space == Space::CONSTANT;
    u64 shift = displacement - (is_pointer ? (u64)arena : 0);
    // An address outside the arena becomes offset 0, which is never accessible.
    u32 at[LANES];
    if (base.is_wide) {
        const u64 *values = warp.lanes<u64>(base);
        FOR_LANES(lane) at[lane] = values[lane] + shift < ARENA_BYTES ? values[lane] + shift : 0;
    } else {
        const u32 *values = warp.lanes(base);
        FOR_LANES(lane) at[lane] = u32(values[lane] + shift) < GLOBAL ? values[lane] + shift : 0;
    }
    const u32 *bits = warp.banks[0][LANEMASK_EQ].lanes;
    u32 misaligned = 0, outside = 0, from_parameters = 0, from_local = 0, from_global = 0;
    FOR_LANES(lane) {
        u32 bit = bits[lane];
        misaligned |= at[lane] & (bytes - 1) ? bit : 0;
        from_parameters |= at[lane] >= PARAMETERS ? bit : 0;
        from_local |= at[lane] >= LOCAL ? bit : 0;
        from_global |= at[lane] >= GLOBAL ? bit : 0;
    }
    FOR_LANES(lane) outside |= u32(at[lane] % GRANULE_BYTES + bytes > accessible[at[lane] / GRANULE_BYTES]) << lane;
    memcpy(offsets, at, sizeof at);
    shared = active & ~from_parameters, parameter = active & from_parameters & ~from_local;
    local = active & from_local & ~from_global, global = active & from_global;
    outside |= ~(space == Space::GENERIC ? active : is_pointer ? global : space == Space::SHARED ? shared : space == Space::LOCAL ? local : parameter);
    if (misaligned & active) reject_access(MISALIGNED, warp, __builtin_ctz(misaligned & active));
    if (outside & active) reject_access(OUT_OF_BOUNDS, warp, __builtin_ctz(outside & active));
}

char *Addresses::pointer(const Warp &warp, u32 lane) const {
    return local >> lane & 1 ? warp.local + lane * warp.local_bytes + (offsets[lane] - memory::LOCAL) : memory::arena + offsets[lane];
}

void Addresses::count(Warp &warp, bool writes) const {
    Counts &counts = warp.outcome->counts;
    if (global) (writes ? counts.sectors_written : counts.sectors_read) += count_sectors(global, offsets);
    if (shared) counts.bank_conflicts += count_bank_conflicts(shared, offsets, bytes);
}
