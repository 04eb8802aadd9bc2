// The calls that allocate, fill and copy memory.
#include "../machine/memory.h"
#include "faults.h"
#include <algorithm>

namespace driver {
namespace {
struct Allocation {
    Device *device;
    size_t bytes;
};
std::map<char *, Allocation> allocations;

// Returns whether a range lies within one allocation of the current device.
bool is_allocated(const void *at, size_t bytes) {
    auto next = allocations.upper_bound((char *)at);
    if (next == allocations.begin()) return false;
    auto &[start, allocation] = *std::prev(next);
    return allocation.device == current && (char *)at + bytes <= start + allocation.bytes;
}

size_t memory_bytes() { return Faults().number("memory").value_or(MEMORY_BYTES); }

// Queues work that moves this many bytes to or from device memory.
template <class Work> Result transfer(Stream *stream, size_t bytes, Work work) {
    return later(stream, [=] { work(), stream->device->spend(bytes / BYTES_PER_NS); });
}
} // namespace

std::pair<char *, size_t> allocation_at(char *address) {
    auto &[start, allocation] = *std::prev(allocations.upper_bound(address));
    return {start, allocation.bytes};
}

API cuMemAlloc_v2(char **at, size_t bytes) {
    LOCKED;
    if (!current) return INVALID_CONTEXT;
    if (bytes == 0) return INVALID_VALUE;
    char *start = current->used + bytes <= memory_bytes() ? memory::allocate(bytes) : nullptr;
    if (!start) return OUT_OF_MEMORY;
    allocations[start] = {current, bytes};
    current->used += bytes, counters.allocations++;
    return *at = start, OK;
}
API cuMemFree_v2(char *at) {
    LOCKED;
    auto found = allocations.find(at);
    if (found == allocations.end()) return INVALID_VALUE;
    // The real driver also waits for the device before it frees memory.
    catch_up(found->second.device);
    found->second.device->used -= found->second.bytes;
    memory::release(at);
    return allocations.erase(found), OK;
}
API cuMemGetInfo_v2(size_t *available, size_t *total) {
    LOCKED;
    if (!current) return INVALID_CONTEXT;
    *total = memory_bytes();
    return *available = *total - std::min(*total, current->used), OK;
}
API cuMemAllocHost_v2(void **at, size_t bytes) { return *at = memset(malloc(bytes), memory::GARBAGE, bytes), OK; }
API cuMemFreeHost(void *at) { return free(at), OK; }
API cuMemsetD8Async(char *at, unsigned char value, size_t bytes, Stream *stream) {
    LOCKED;
    if (!is_allocated(at, bytes)) return INVALID_VALUE;
    return transfer(stream, bytes, [=] { memset(at, value, bytes); });
}
API cuMemsetD32Async(u32 *at, u32 value, size_t count, Stream *stream) {
    LOCKED;
    if ((u64)at % 4 || !is_allocated(at, 4 * count)) return INVALID_VALUE;
    return transfer(stream, 4 * count, [=] { std::fill_n(at, count, value); });
}
API cuMemcpyHtoDAsync_v2(char *to, const char *from, size_t bytes, Stream *stream) {
    LOCKED;
    if (!is_allocated(to, bytes)) return INVALID_VALUE;
    counters.uploaded += bytes;
    return transfer(stream, bytes, [=] { memcpy(to, from, bytes); });
}
API cuMemcpyDtoHAsync_v2(char *to, const char *from, size_t bytes, Stream *stream) {
    LOCKED;
    if (!is_allocated(from, bytes)) return INVALID_VALUE;
    counters.downloaded += bytes;
    return transfer(stream, bytes, [=] { memcpy(to, from, bytes); });
}
API cuMemcpyDtoDAsync_v2(char *to, const char *from, size_t bytes, Stream *stream) {
    LOCKED;
    bool overlaps = to < from + bytes && from < to + bytes;
    if (!is_allocated(to, bytes) || !is_allocated(from, bytes) || overlaps) return INVALID_VALUE;
    return transfer(stream, 2 * bytes, [=] { memcpy(to, from, bytes); });
}
} // namespace driver
