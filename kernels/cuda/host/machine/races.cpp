// Every word of memory has a shadow with the stamps of its last write and its last read. A stamp is the time of a clock that
// advances at every barrier, followed by the number of the thread.
#include "races.h"
#include "memory.h"
#include <array>

namespace races {
namespace {
constexpr u32 THREADS_MAX = 1024, WARPS_MAX = THREADS_MAX / LANES;
// Unordered reads are merged into one stamp, whose thread is `SEVERAL_LANES` plus the warp, or `SEVERAL_WARPS`.
constexpr u32 SEVERAL_LANES = THREADS_MAX, SEVERAL_WARPS = 2047, THREAD_MASK = 2047;
// A word whose bytes are accessed separately has this flag in its write stamp, and its index in `split_words` as its read stamp.
constexpr u64 IS_SPLIT = 2048, TICK = 4096, IN_FLIGHT = ~(TICK - 1);

struct Shadow {
    u64 write, read;
};

Shadow *const shadows = (Shadow *)memory::reserve(memory::ARENA_BYTES / 4 * sizeof(Shadow));
std::vector<std::array<Shadow, 4>> split_words;

struct Times {
    u64 now = TICK, launch, block, block_barrier;
} times;
// The time of the last barrier of each whole warp, and of the last partial one that included two given lanes.
u64 warp_barriers[WARPS_MAX], lane_barriers[WARPS_MAX][LANES][LANES];

// One thread's view of earlier accesses. `since` is the start of the memory's lifetime, which is the block's for shared memory.
struct Observer {
    Times at;
    u64 since;
    u32 thread;

    bool is_of_other_block(u64 stamp) const { return stamp >= since && stamp < at.block; }

    bool is_of_own_warp(u64 stamp) const {
        u32 other = stamp & THREAD_MASK;
        return other / LANES == thread / LANES || other == SEVERAL_LANES + thread / LANES;
    }

    bool is_unordered(u64 stamp) const {
        if (stamp < at.block_barrier) return is_of_other_block(stamp);
        if (stamp == IN_FLIGHT || !is_of_own_warp(stamp)) return true;
        u32 other = stamp & THREAD_MASK, warp = thread / LANES, lane = thread % LANES;
        if (other == thread || stamp < warp_barriers[warp]) return false;
        return stamp >= lane_barriers[warp][lane][other < SEVERAL_LANES ? other % LANES : lane];
    }

    [[noreturn, gnu::noinline]] void report(const char *access, const char *earlier, u64 stamp) const {
        u32 other = stamp & THREAD_MASK;
        std::string culprit = stamp == IN_FLIGHT ? "an asynchronous copy that has not been waited for"
                              : stamp < at.block ? "another block"
                              : other < SEVERAL_LANES ? "thread " + std::to_string(other) : "several threads";
        throw Failure{RACE, std::string("a ") + access + " by thread " + std::to_string(thread) + " races with a " + earlier + " by " + culprit};
    }

    template <Access ACCESS> [[gnu::always_inline]] Shadow updated(Shadow shadow) const {
        constexpr bool reads = ACCESS == Access::READ || ACCESS == Access::NONCOHERENT_READ;
        if (ACCESS == Access::COPY_END) return {at.now + thread, shadow.read};
        if (ACCESS == Access::NONCOHERENT_READ ? shadow.write >= since : is_unordered(shadow.write))
            report(ACCESS == Access::READ ? "read" : reads ? "non-coherent read" : "write", "write", shadow.write);
        bool follows_read = is_unordered(shadow.read);
        if (!reads) {
            if (follows_read) report("write", "read", shadow.read);
            return {ACCESS == Access::COPY_START ? IN_FLIGHT : at.now + thread, shadow.read};
        }
        if (!follows_read) return {shadow.write, at.now + thread};
        if (shadow.read < at.block) return shadow;
        return {shadow.write, at.now + (is_of_own_warp(shadow.read) ? SEVERAL_LANES + thread / LANES : SEVERAL_WARPS)};
    }
};

template <Access ACCESS> [[gnu::noinline]] void record_bytes(const Observer &observer, u32 offset, u32 bytes) {
    Shadow &word = shadows[offset / 4];
    if (word.write & IS_SPLIT && word.write < times.launch) word = {};
    if (!(word.write & IS_SPLIT)) {
        if (bytes == 4) return void(word = observer.updated<ACCESS>(word));
        split_words.push_back({word, word, word, word});
        word = {times.launch | IS_SPLIT, split_words.size() - 1};
    }
    for (u32 n = 0; n < bytes; n++) {
        Shadow &byte = split_words[word.read][offset % 4 + n];
        byte = observer.updated<ACCESS>(byte);
    }
}
} // namespace

void pass_block_barrier() { times.block_barrier = times.now += TICK; }

void begin_block() {
    pass_block_barrier();
    times.block = times.now;
}

void begin_launch() {
    begin_block();
    times.launch = times.now;
    split_words.clear();
}

void pass_warp_barrier(u32 warp, u32 lanes) {
    times.now += TICK;
    if (lanes == ALL_LANES) return void(warp_barriers[warp] = times.now);
    FOR_ACTIVE(lane, lanes) FOR_ACTIVE(other, lanes) lane_barriers[warp][lane][other] = times.now;
}

void abandon_copies() { memset(shadows, 0, memory::PARAMETERS / 4 * sizeof(Shadow)); }

template <Access ACCESS> void record(u32 warp, u32 active, const u32 *offsets, u32 bytes) {
    bool is_global = offsets[__builtin_ctz(active)] >= memory::GLOBAL;
    // A narrow read of global memory counts as a read of its whole word, since a shadow for each byte of the weights is too large.
    bool splits = bytes < 4 && (!is_global || ACCESS == Access::WRITE);
    const Times at = times;
    FOR_ACTIVE(lane, active) {
        const Observer observer = {at, is_global ? at.launch : at.block, warp * LANES + lane};
        u32 offset = offsets[lane];
        // The words of a vector usually have the same history, and then the same result.
        Shadow before = {IS_SPLIT, 0}, after = {};
        for (u32 n = 0; n < bytes; n += 4) {
            Shadow &shadow = shadows[(offset + n) / 4];
            if (splits || shadow.write & IS_SPLIT) {
                record_bytes<ACCESS>(Observer(observer), offset + n, bytes < 4 ? bytes : 4);
                continue;
            }
            if (shadow.write != before.write || shadow.read != before.read) before = shadow, after = observer.updated<ACCESS>(shadow);
            shadow = after;
        }
    }
}

template void record<Access::READ>(u32, u32, const u32 *, u32);
template void record<Access::NONCOHERENT_READ>(u32, u32, const u32 *, u32);
template void record<Access::WRITE>(u32, u32, const u32 *, u32);
template void record<Access::COPY_START>(u32, u32, const u32 *, u32);
template void record<Access::COPY_END>(u32, u32, const u32 *, u32);
} // namespace races
