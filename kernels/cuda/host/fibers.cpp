// Runs the threads of a CUDA block as fibers. Blocks and threads take their turns in a pseudo-random
// order, so that a kernel cannot rely on any.
#include "memory.h"
#include "shim.h"
#include <algorithm>
#include <csetjmp>
#include <cstdio>
#include <cstdlib>
#include <memory>
#include <numeric>
#include <random>
#include <ucontext.h>
#include <vector>

namespace fibers {
dim3 block_index, thread_index, block_size, grid_size;

namespace {
constexpr size_t STACK_BYTES = 64 << 10, STATIC_SHARED_BYTES_MAX = 48 << 10;

struct Barrier {
    unsigned arrived = 0, generation = 0;
};

struct Copy {
    void *to;
    const void *from;
};

struct Fiber {
    std::unique_ptr<char[]> stack{new char[STACK_BYTES]};
    ucontext_t first;
    jmp_buf later;
    bool begun = false, done;
    // The number of warp-wide instructions that this thread has executed.
    unsigned exchanges;
    std::vector<std::vector<Copy>> copies;
};

struct Warp {
    Barrier barrier;
    // The slots are double-buffered, since a thread can be one instruction ahead of those that are still reading.
    alignas(16) char slots[2][32 * 32];
};

// A suspended fiber must not move, so there is always one for each thread of the largest block.
std::vector<Fiber> all(1024);
std::vector<Warp> warps;
Barrier block_barrier;
// The number of threads that have voted yes at the last three barriers.
unsigned votes[3];
Launch options;
int violation;
std::minstd_rand order;
const std::function<void()> *running;
unsigned current;
// Counts passed barriers and finished threads. A scheduling round without either means a deadlock.
unsigned progress;
jmp_buf scheduler;

void give_way() {
    if (!_setjmp(all[current].later)) _longjmp(scheduler, 1);
}

// A fiber is reused for later blocks, because creating a context takes system calls.
void begin() {
    for (;;) {
        (*running)();
        all[current].done = true;
        progress++;
        give_way();
    }
}

void wait(Barrier &barrier, unsigned threads) {
    unsigned generation = barrier.generation;
    if (++barrier.arrived == threads) {
        barrier.arrived = 0;
        barrier.generation++;
        if (&barrier == &block_barrier) memory::pass_barrier();
        progress++;
        return;
    }
    while (barrier.generation == generation) give_way();
}

void enter(Fiber &fiber) {
    if (_setjmp(scheduler)) return;
    if (fiber.begun) _longjmp(fiber.later, 1);
    fiber.begun = true;
    getcontext(&fiber.first);
    fiber.first.uc_stack.ss_sp = fiber.stack.get();
    fiber.first.uc_stack.ss_size = STACK_BYTES;
    fiber.first.uc_link = nullptr;
    makecontext(&fiber.first, begin, 0);
    setcontext(&fiber.first);
}

void run_block(unsigned threads) {
    std::vector<unsigned> turns(threads);
    std::iota(turns.begin(), turns.end(), 0);
    std::shuffle(turns.begin(), turns.end(), order);
    for (unsigned i = 0; i < threads; i++) {
        Fiber &fiber = all[i];
        fiber.done = false, fiber.exchanges = 0;
        fiber.copies.resize(1), fiber.copies[0].clear();
    }
    block_barrier = {}, votes[0] = votes[1] = votes[2] = 0;
    warps.resize((threads + 31) / 32);
    for (Warp &warp : warps) warp.barrier = {};
    memory::begin_block();
    while (!turns.empty() && !violation) {
        unsigned before = progress;
        for (size_t turn = 0; turn < turns.size() && !violation; turn++) {
            thread_index = {current = turns[turn], 0, 0};
            enter(all[current]);
        }
        turns.erase(std::remove_if(turns.begin(), turns.end(), [](unsigned thread) { return all[thread].done; }), turns.end());
        if (progress == before && !violation) {
            fprintf(stderr, "mock GPU: the threads of a block wait for each other for ever\n");
            abort();
        }
    }
}
} // namespace

int run(const Launch &launch, const std::function<void()> &kernel) {
    options = launch, running = &kernel, violation = 0;
    grid_size = launch.grid, block_size = {launch.threads, 1, 1};
    std::vector<uint64_t> blocks((uint64_t)grid_size.x * grid_size.y * grid_size.z);
    std::iota(blocks.begin(), blocks.end(), 0);
    std::shuffle(blocks.begin(), blocks.end(), order);
    memory::begin_launch();
    for (size_t n = 0; n < blocks.size() && !violation; n++) {
        uint64_t line = blocks[n] / grid_size.x;
        block_index = {uint32_t(blocks[n] % grid_size.x), uint32_t(line % grid_size.y), uint32_t(line / grid_size.y)};
        run_block(launch.threads);
    }
    if (violation)
        for (Fiber &fiber : all) fiber.begun = false;
    return violation;
}

void abort_launch(int error) {
    violation = error;
    _longjmp(scheduler, 1);
}

void *shared() { return memory::shared(options.shared_bytes); }

void *static_shared(size_t bytes) {
    if (bytes > STATIC_SHARED_BYTES_MAX) abort_launch(memory::OUT_OF_BOUNDS);
    return memory::shared(bytes);
}

void wait_for_block() {
    if (!options.skips_barriers) wait(block_barrier, block_size.x);
}

bool vote(bool yes) {
    unsigned generation = block_barrier.generation;
    votes[generation % 3] += yes, votes[(generation + 1) % 3] = 0;
    wait(block_barrier, block_size.x);
    return votes[generation % 3] > 0;
}

const void *exchange(const void *mine, size_t bytes) {
    Warp &warp = warps[current / 32];
    char *slots = warp.slots[all[current].exchanges++ % 2];
    memcpy(slots + current % 32 * bytes, mine, bytes);
    wait(warp.barrier, 32);
    return slots;
}

void copy_begins(void *shared, const void *global) {
    memory::check(global, sizeof(uint4), false), memory::check(shared, sizeof(uint4), true);
    memset(shared, 0xa5, sizeof(uint4));
    all[current].copies.back().push_back({shared, global});
}

void copies_commit() { all[current].copies.emplace_back(); }

void copies_wait(unsigned pending) {
    auto &copies = all[current].copies;
    // The last copy group has not been committed yet.
    while (copies.size() > pending + 1) {
        for (const Copy &copy : copies.front()) memcpy(copy.to, copy.from, sizeof(uint4));
        copies.erase(copies.begin());
    }
}
} // namespace fibers
