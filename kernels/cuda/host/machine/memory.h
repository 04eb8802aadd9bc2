// The mock's device memory. All state spaces lie in one arena, which knows the bytes that a kernel may access.
//
// An address in shared, local or parameter space is an offset in the arena. Any other address is a pointer of the host.
#pragma once
#include "../ptx/program.h"

namespace memory {
// The offsets of the state spaces. The local window stands for a different piece of memory in each thread.
constexpr u32 STATIC_SHARED = 4 << 10, DYNAMIC_SHARED = 128 << 10, PARAMETERS = 256 << 10, LOCAL = 320 << 10, GLOBAL = 1 << 20;
constexpr u32 STATIC_SHARED_BYTES_MAX = 48 << 10, PARAMETER_BYTES_MAX = 4 << 10, LOCAL_BYTES_MAX = 512 << 10;
constexpr u64 ARENA_BYTES = u64(2) << 30;
// Every allocation and shared variable starts at a multiple of this size, so an aligned access never crosses a granule.
constexpr u32 GRANULE_BYTES = 256;
// The value of each byte that nothing has written yet.
constexpr u8 GARBAGE = 0xa5;

extern char *const arena;
// The number of accessible bytes at the start of each granule.
extern u16 *const accessible;

constexpr u64 align_up(u64 value, u64 alignment) { return (value + alignment - 1) / alignment * alignment; }

// Reserves zeroed address space, which takes memory only where it is used.
void *reserve(u64 bytes);

// Returns global memory that holds garbage, or null if there is no room.
char *allocate(u64 bytes);
void release(char *at);

void make_accessible(u32 offset, u64 bytes);
// Makes all shared, parameter and local memory inaccessible.
void close_windows();
} // namespace memory
