// Finds accesses that are out of bounds, misaligned or racing. All device memory lies in one arena,
// and every word of it has a shadow that records its last write and its last read.
#include "memory.h"
#include "shim.h"
#include <algorithm>
#include <map>
#include <sys/mman.h>

namespace memory {
namespace {
constexpr size_t ARENA_BYTES = size_t(1) << 30, GAP_BYTES = 4096, SHARED_END = 256 << 10;
// A stamp is the number of an interval between barriers, followed by these bits for the thread.
constexpr unsigned THREAD_BITS = 11;
constexpr uint64_t SEVERAL_THREADS = (1 << THREAD_BITS) - 1;

struct Shadow {
    uint64_t write, read;
    // The bytes that `write` stands for. Different threads may write different bytes of one word.
    unsigned written_bytes;
};

template <class T> T *reserve(size_t count) {
    return (T *)mmap(nullptr, count * sizeof(T), PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
}

char *const arena = reserve<char>(ARENA_BYTES);
Shadow *const shadows = reserve<Shadow>(ARENA_BYTES / 4);
// The number of bytes of each word that belong to an allocation.
uint8_t *const valid = reserve<uint8_t>(ARENA_BYTES / 4);
// The size of each allocation, by its offset.
std::map<size_t, size_t> allocations;
size_t shared_bytes;
// The first stamps of the current launch, block and interval.
uint64_t launch, block, interval = SEVERAL_THREADS + 1;
uint32_t *written;

void set_valid(size_t offset, size_t bytes, bool is_valid) {
    memset(valid + offset / 4, is_valid ? 4 : 0, bytes / 4);
    valid[(offset + bytes) / 4] = is_valid ? bytes % 4 : 0;
}
} // namespace

char *allocate(size_t bytes) {
    size_t offset = SHARED_END;
    for (auto [start, size] : allocations) {
        if (offset + bytes + GAP_BYTES <= start) break;
        offset = (start + size + GAP_BYTES + 255) / 256 * 256;
    }
    if (arena == MAP_FAILED || shadows == MAP_FAILED || valid == MAP_FAILED || offset + bytes + GAP_BYTES > ARENA_BYTES) return nullptr;
    allocations[offset] = bytes;
    set_valid(offset, bytes, true);
    return (char *)memset(arena + offset, 0xa5, bytes);
}

void release(char *at, size_t bytes) {
    allocations.erase(at - arena);
    set_valid(at - arena, bytes, false);
}

char *shared(size_t bytes) {
    if (bytes != shared_bytes) {
        set_valid(GAP_BYTES, shared_bytes, false);
        set_valid(GAP_BYTES, shared_bytes = bytes, true);
        memset(arena + GAP_BYTES, 0xa5, bytes);
    }
    return arena + GAP_BYTES;
}

void pass_barrier() { interval += SEVERAL_THREADS + 1; }

void begin_block() {
    pass_barrier();
    block = interval;
    memset(arena + GAP_BYTES, 0xa5, shared_bytes);
}

void begin_launch() {
    pass_barrier();
    launch = interval, written = nullptr;
}

void note_atomic(void *at) {
    if (!written) written = (uint32_t *)at;
}

uint32_t *last_written() { return written; }

void check(const void *at, size_t bytes, bool writes) {
    size_t offset = (const char *)at - arena;
    // Everything outside the arena is a thread's stack or a kernel's arguments.
    if (offset >= ARENA_BYTES) return;
    uint64_t stamp = interval + threadIdx.x, since = offset < SHARED_END ? block : launch;
    auto is_of_other_block = [&](uint64_t earlier) { return earlier >= since && earlier < block; };
    auto conflicts = [&](uint64_t earlier) { return is_of_other_block(earlier) || (earlier >= interval && earlier != stamp); };
    for (size_t word = offset / 4; 4 * word < offset + bytes; word++) {
        if (4 * word + valid[word] < std::min(offset + bytes, 4 * word + 4)) fibers::abort_launch(OUT_OF_BOUNDS);
        Shadow &shadow = shadows[word];
        unsigned own = bytes >= 4 ? 15 : ((1u << bytes) - 1) << offset % 4;
        bool is_shared = conflicts(shadow.write);
        if ((is_shared && shadow.written_bytes & own) || (writes && conflicts(shadow.read))) fibers::abort_launch(RACE);
        if (writes) {
            shadow.written_bytes = own | (is_shared || shadow.write == stamp ? shadow.written_bytes : 0);
            if (!is_shared) shadow.write = stamp;
        } else if (!is_of_other_block(shadow.read)) {
            shadow.read = conflicts(shadow.read) ? interval + SEVERAL_THREADS : stamp;
        }
    }
    if (writes && offset >= SHARED_END) written = (uint32_t *)(arena + offset / 4 * 4);
}
} // namespace memory

extern "C" {
#define HOOKS(BYTES)                                                                   \
    void __tsan_read##BYTES(void *at) { memory::check(at, BYTES, false); }             \
    void __tsan_write##BYTES(void *at) { memory::check(at, BYTES, true); }             \
    void __tsan_unaligned_read##BYTES(void *at) { memory::check(at, BYTES, false); }   \
    void __tsan_unaligned_write##BYTES(void *at) { memory::check(at, BYTES, true); }
HOOKS(1) HOOKS(2) HOOKS(4) HOOKS(8) HOOKS(16)
void __tsan_read_range(void *at, size_t bytes) { memory::check(at, bytes, false); }
void __tsan_write_range(void *at, size_t bytes) { memory::check(at, bytes, true); }
void *__tsan_memmove(void *to, const void *from, size_t bytes) {
    memory::check(from, bytes, false), memory::check(to, bytes, true);
    return memmove(to, from, bytes);
}
void *__tsan_memcpy(void *to, const void *from, size_t bytes) { return __tsan_memmove(to, from, bytes); }
void *__tsan_memset(void *to, int value, size_t bytes) { return memory::check(to, bytes, true), memset(to, value, bytes); }
void __tsan_init() {}
void __tsan_func_entry(void *) {}
void __tsan_func_exit() {}
void __tsan_vptr_update(void **, void *) {}
void __ubsan_handle_type_mismatch_v1(void *, void *) { fibers::abort_launch(memory::MISALIGNED); }
}
