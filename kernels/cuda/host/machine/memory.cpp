#include "memory.h"
#include "../system/system.h"
#include <algorithm>
#include <cstdio>
#include <cstdlib>
#include <map>

namespace memory {
namespace {
// The inaccessible space after each allocation.
constexpr u64 GAP_BYTES = 4096;
// The size of each allocation, by its offset.
std::map<u64, u64> sizes;
} // namespace

void *reserve(u64 bytes) {
    void *at = os::reserve(bytes);
    if (!at) fputs("mock GPU: cannot reserve address space\n", stderr), abort();
    return at;
}

char *const arena = (char *)reserve(ARENA_BYTES);
u16 *const accessible = (u16 *)reserve(ARENA_BYTES / GRANULE_BYTES * sizeof(u16));

char *allocate(u64 bytes) {
    u64 offset = GLOBAL;
    for (auto [start, size] : sizes) {
        if (offset + bytes + GAP_BYTES <= start) break;
        offset = align_up(start + size + GAP_BYTES, GRANULE_BYTES);
    }
    if (bytes > ARENA_BYTES || offset + bytes + GAP_BYTES > ARENA_BYTES) return nullptr;
    sizes[offset] = bytes;
    make_accessible(offset, bytes);
    return (char *)memset(arena + offset, GARBAGE, bytes);
}

void release(char *at) {
    auto found = sizes.find(at - arena);
    std::fill_n(accessible + found->first / GRANULE_BYTES, found->second / GRANULE_BYTES + 1, 0);
    sizes.erase(found);
}

void make_accessible(u32 offset, u64 bytes) {
    *std::fill_n(accessible + offset / GRANULE_BYTES, bytes / GRANULE_BYTES, GRANULE_BYTES) = bytes % GRANULE_BYTES;
}

void close_windows() { std::fill_n(accessible, GLOBAL / GRANULE_BYTES, 0); }
} // namespace memory
