#include "counts.h"
#include <algorithm>

u32 count_sectors(u32 active, const u32 *offsets) {
    u32 seen[LANES], count = 0, highest = 0, previous = 0;
    FOR_ACTIVE(lane, active) {
        u32 sector = offsets[lane] / SECTOR_BYTES;
        if (sector > highest || (sector != previous && std::find(seen, seen + count, sector) == seen + count)) seen[count++] = sector;
        highest = std::max(highest, sector), previous = sector;
    }
    return count;
}

// A wavefront delivers one word from each of 32 banks. Accesses of 8 bytes are therefore served for half a warp at a time, and
// those of 16 bytes for a quarter. Lanes that access the same word share it.
u32 count_bank_conflicts(u32 active, const u32 *offsets, u32 bytes) {
    u32 shift = bytes == 16 ? 4 : bytes == 8 ? 3 : 2, lanes = 128 >> shift, conflicts = 0;
    for (u32 first = 0; first < LANES; first += lanes) {
        u32 units[LANES][LANES], deepest = 1;
        u8 depths[LANES] = {};
        FOR_ACTIVE(lane, active & ALL_LANES >> (LANES - lanes) << first) {
            u32 unit = offsets[lane] >> shift, bank = unit & (lanes - 1), n = 0;
            while (n < depths[bank] && units[bank][n] != unit) n++;
            if (n == depths[bank]) units[bank][n] = unit, deepest = std::max<u32>(deepest, ++depths[bank]);
        }
        conflicts += deepest - 1;
    }
    return conflicts;
}
