// The parts of CUDA that the kernels need when they are compiled for the CPU. This is the mock's counterpart of `instructions.cuh`.
//
// A block's threads are fibers on one system thread. They run in turn and switch only where they wait for each other, at a block
// barrier or in a warp-wide instruction. Asynchronous copies to shared memory are simulated faithfully: their destination holds
// garbage until the issuing thread has waited for them.
//
// The layout of the tensor core operands is written independently of the kernels, from the PTX manual ("Matrix Fragments for
// mma.m8n8k16" and ".m16n8k32", .s8).
#pragma once
#include "memory.h"
#include <cmath>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <functional>

struct uint2 {
    uint32_t x, y;
};
struct alignas(16) uint4 {
    uint32_t x, y, z, w;
};
struct alignas(16) ulonglong2 {
    unsigned long long x, y;
};
struct dim3 {
    uint32_t x, y, z;
};

inline uint4 make_uint4(uint32_t x, uint32_t y, uint32_t z, uint32_t w) { return {x, y, z, w}; }
inline ulonglong2 make_ulonglong2(unsigned long long x, unsigned long long y) { return {x, y}; }

#define __device__
#define __forceinline__ inline
#define __launch_bounds__(...)
#define KERNEL static
#define SHARED(TYPE, NAME) TYPE *NAME = (TYPE *)fibers::shared()
#define BLOCK_SHARED(TYPE, NAME) TYPE &NAME = *(TYPE *)fibers::static_shared(sizeof(TYPE))

namespace fibers {
struct Launch {
    dim3 grid;
    unsigned threads;
    size_t shared_bytes;
    // A test sets this to plant a race.
    bool skips_barriers;
};

// Runs every block of a grid, one after the other. Returns 0 or a `memory::Violation`.
int run(const Launch &launch, const std::function<void()> &kernel);
[[noreturn]] void abort_launch(int violation);
void *shared();
void *static_shared(size_t bytes);
void wait_for_block();
// Waits for the block, and returns whether any of its threads has voted yes.
bool vote(bool yes);
// Exchanges a value among all 32 threads of the warp, and returns once all have contributed.
const void *exchange(const void *mine, size_t bytes);
void copy_begins(void *shared, const void *global);
void copies_commit();
void copies_wait(unsigned pending);
extern dim3 block_index, thread_index, block_size, grid_size;
} // namespace fibers

#define blockIdx fibers::block_index
#define threadIdx fibers::thread_index
#define blockDim fibers::block_size
#define gridDim fibers::grid_size

inline void __syncthreads() { fibers::wait_for_block(); }
inline int __syncthreads_or(int yes) { return fibers::vote(yes); }

template <class T> T __shfl_xor_sync(unsigned, T value, int apart) {
    return ((const T *)fibers::exchange(&value, sizeof value))[threadIdx.x % 32 ^ apart];
}

// Atomic operations do not race, so their accesses are not instrumented.
#define ATOMIC __attribute__((no_sanitize("thread"), noinline))
template <class T> ATOMIC void atomicAdd(T *at, T value) { *at += value, memory::note_atomic(at); }
template <class T> ATOMIC void atomicOr(T *at, T value) { *at |= value; }

inline uint64_t __umul64hi(uint64_t a, uint64_t b) { return (unsigned __int128)a * b >> 64; }
inline uint32_t max(uint32_t a, uint32_t b) { return a > b ? a : b; }
inline uint32_t min(uint32_t a, uint32_t b) { return a < b ? a : b; }
inline int min(int a, int b) { return a < b ? a : b; }
inline int max(int a, int b) { return a > b ? a : b; }

template <class To, class From> To bits_of(From value) {
    static_assert(sizeof(To) == sizeof(From), "");
    To to;
    memcpy(&to, &value, sizeof to);
    return to;
}
inline uint32_t __float_as_uint(float value) { return bits_of<uint32_t>(value); }
inline float __uint_as_float(uint32_t value) { return bits_of<float>(value); }

// The compiler flags disable floating-point contraction.
inline float __fmul_rn(float a, float b) { return a * b; }
inline float __fadd_rn(float a, float b) { return a + b; }
inline float __fdiv_rn(float a, float b) { return a / b; }
inline float __int2float_rn(int a) { return (float)a; }
inline float __uint2float_rn(uint32_t a) { return (float)a; }
inline int __float2int_rd(float a) { return (int)std::floor(a); }
inline float __fsqrt_rn(float a) { return std::sqrt(a); }
inline float __fmaf_rn(float a, float b, float c) { return __builtin_fmaf(a, b, c); }

inline uint32_t __funnelshift_r(uint32_t low, uint32_t high, uint32_t bits) {
    return (uint32_t)(((uint64_t)high << 32 | low) >> bits % 32);
}
template <class T> T __ldcg(const T *at) { return *at; }
template <class T> void __stcs(T *at, T value) { *at = value; }

inline int signed_byte(uint32_t word, unsigned n) { return (int8_t)(word >> n * 8); }

inline int __dp4a(int a, int b, int sum) {
    for (unsigned n = 0; n < 4; n++) sum += signed_byte(a, n) * signed_byte(b, n);
    return sum;
}

// A is row-major 8 x 16 and B is column-major 16 x 8. Thread 4r + q holds bytes 4q.. of row r of A and of column r of B, and
// columns 2q and 2q + 1 of row r of C.
inline void mma_m8n8k16(int &c0, int &c1, uint32_t a, uint32_t b) {
    struct Operands {
        uint32_t a, b;
    } mine = {a, b};
    auto warp = (const Operands *)fibers::exchange(&mine, sizeof mine);
    unsigned group = threadIdx.x % 32 / 4, column = threadIdx.x % 4 * 2;
    for (unsigned q = 0; q < 4; q++) {
        c0 = __dp4a(warp[group * 4 + q].a, warp[column * 4 + q].b, c0);
        c1 = __dp4a(warp[group * 4 + q].a, warp[(column + 1) * 4 + q].b, c1);
    }
}

#if __CUDA_ARCH__ >= 800
// A is 16 x 32 and B is 32 x 8. a0 and a1 hold rows r and r + 8 of the first 16 bytes, and a2 and a3 those of the rest. b0 and b1
// split a column in the same way. c0 and c1 belong to row r, and c2 and c3 to row r + 8.
inline void mma_m16n8k32(int (&c)[4], uint4 a, uint32_t b0, uint32_t b1) {
    struct Operands {
        uint32_t a[4], b[2];
    } mine = {{a.x, a.y, a.z, a.w}, {b0, b1}};
    auto warp = (const Operands *)fibers::exchange(&mine, sizeof mine);
    unsigned group = threadIdx.x % 32 / 4, column = threadIdx.x % 4 * 2;
    for (unsigned i = 0; i < 4; i++)
        for (unsigned k = 0; k < 8; k++)
            c[i] = __dp4a(warp[group * 4 + k % 4].a[i / 2 + k / 4 * 2], warp[(column + i % 2) * 4 + k % 4].b[k / 4], c[i]);
}

inline void copy_async(uint4 *shared, const uint4 *global) { fibers::copy_begins(shared, global); }
inline void copy_commit() { fibers::copies_commit(); }
template <int PENDING> void copy_wait() { fibers::copies_wait(PENDING); }
#endif
