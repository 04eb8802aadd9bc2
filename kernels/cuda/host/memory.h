// The mock's device memory, which checks every access of a kernel.
//
// The kernels are compiled with the instrumentation of ThreadSanitizer and of the alignment check
// of UBSan, but are linked with the hooks in `memory.cpp` instead of those tools' libraries.
#pragma once
#include <cstddef>
#include <cstdint>

namespace memory {
// The driver's error codes for a kernel's misbehaviour. A real GPU does not detect races.
enum Violation { NONE = 0, OUT_OF_BOUNDS = 700, MISALIGNED = 716, RACE = 719 };

// Returns memory that is aligned to 256 bytes and holds garbage, or null if there is no room.
char *allocate(size_t bytes);
void release(char *at, size_t bytes);

// Returns the shared memory of the running block, of which only the first `bytes` are valid.
char *shared(size_t bytes);

// Accesses of different threads conflict unless a barrier or the end of a launch lies between them.
void begin_launch();
void begin_block();
void pass_barrier();

// Checks an access by the running thread, and ends the launch if it is a violation.
void check(const void *at, size_t bytes, bool writes);

// Records an atomic update, which counts as the last write if the launch has made no other.
void note_atomic(void *at);

// Returns the word of global memory that the current launch wrote last, or null.
uint32_t *last_written();
} // namespace memory
