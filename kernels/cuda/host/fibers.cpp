// Runs the threads of a CUDA block as fibers.
#include "shim.h"
#include <csetjmp>
#include <cstdio>
#include <cstdlib>
#include <memory>
#include <ucontext.h>
#include <vector>

namespace fibers {
dim3 block_index, thread_index, block_size, grid_size;

namespace {
constexpr size_t STACK_BYTES = 64 << 10;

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
    bool begun, done;
    // The number of warp-wide instructions that this thread has executed.
    unsigned exchanges;
    std::vector<std::vector<Copy>> copies;
};

struct Warp {
    Barrier barrier;
    // The slots are double-buffered, since a thread can be one instruction ahead of those that are still reading.
    alignas(16) char slots[2][32 * 32];
};

std::vector<Fiber> all;
std::vector<Warp> warps;
std::vector<uint4> memory;
Barrier block_barrier;
const std::function<void()> *running;
unsigned current;
// Counts passed barriers and finished threads. A scheduling round without either means a deadlock.
unsigned progress;
jmp_buf scheduler;

void begin() {
    (*running)();
    all[current].done = true;
    progress++;
    _longjmp(scheduler, 1);
}

void give_way() {
    if (!_setjmp(all[current].later)) _longjmp(scheduler, 1);
}

void wait(Barrier &barrier, unsigned threads) {
    unsigned generation = barrier.generation;
    if (++barrier.arrived == threads) {
        barrier.arrived = 0;
        barrier.generation++;
        progress++;
        return;
    }
    while (barrier.generation == generation) give_way();
}

void enter(Fiber &fiber) {
    if (_setjmp(scheduler)) return;
    if (fiber.begun) _longjmp(fiber.later, 1);
    fiber.begun = true;
    setcontext(&fiber.first);
}

void run_block(unsigned threads) {
    for (unsigned i = 0; i < threads; i++) {
        Fiber &fiber = all[i];
        getcontext(&fiber.first);
        fiber.first.uc_stack.ss_sp = fiber.stack.get();
        fiber.first.uc_stack.ss_size = STACK_BYTES;
        fiber.first.uc_link = nullptr;
        makecontext(&fiber.first, begin, 0);
        fiber.begun = fiber.done = false;
        fiber.exchanges = 0;
        fiber.copies.assign(1, {});
    }
    block_barrier = {};
    warps.assign((threads + 31) / 32, Warp());
    for (bool more = true; more;) {
        unsigned before = progress;
        more = false;
        for (current = 0; current < threads; current++) {
            if (all[current].done) continue;
            more = true;
            thread_index = {current, 0, 0};
            enter(all[current]);
        }
        if (more && progress == before) {
            fprintf(stderr, "mock GPU: the threads of a block wait for each other for ever\n");
            abort();
        }
    }
}
} // namespace

void run(dim3 grid, dim3 block, size_t shared_bytes, const std::function<void()> &kernel) {
    while (all.size() < block.x) all.emplace_back();
    running = &kernel;
    grid_size = grid, block_size = block;
    for (block_index.z = 0; block_index.z < grid.z; block_index.z++)
        for (block_index.y = 0; block_index.y < grid.y; block_index.y++)
            for (block_index.x = 0; block_index.x < grid.x; block_index.x++) {
                memory.assign(shared_bytes / sizeof(uint4) + 1, {0xdeadbeef, 0xdeadbeef, 0xdeadbeef, 0xdeadbeef});
                run_block(block.x);
            }
}

void *shared() { return memory.data(); }

void wait_for_block() { wait(block_barrier, block_size.x); }

const void *exchange(const void *mine, size_t bytes) {
    Warp &warp = warps[current / 32];
    char *slots = warp.slots[all[current].exchanges++ % 2];
    memcpy(slots + current % 32 * bytes, mine, bytes);
    wait(warp.barrier, 32);
    return slots;
}

void copy_begins(void *shared, const void *global) {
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
