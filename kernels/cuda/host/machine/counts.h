// The work that kernels do, as a profiler would count it.
#pragma once
#include "../ptx/program.h"

constexpr u32 SECTOR_BYTES = 32;

struct Counts {
    u64 launches = 0;
    // Each instruction of a warp counts 32 times, however few of its lanes are active.
    u64 instructions = 0;
    // The sectors of global memory that each instruction of a warp touches. No cache is modelled.
    u64 sectors_read = 0, sectors_written = 0;
    // The wavefronts that accesses to shared memory need beyond the least that their width allows.
    u64 bank_conflicts = 0;

    void operator+=(const Counts &other) {
        launches += other.launches, instructions += other.instructions, bank_conflicts += other.bank_conflicts;
        sectors_read += other.sectors_read, sectors_written += other.sectors_written;
    }
};

u32 count_sectors(u32 active, const u32 *offsets);
u32 count_bank_conflicts(u32 active, const u32 *offsets, u32 bytes);
