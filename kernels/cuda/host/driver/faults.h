// A test injects faults by writing lines like these to a file named `fault` beside the library:
//
//   KERNEL               The kernel does nothing.
//   flip KERNEL          One bit of the last word that the kernel writes is flipped.
//   large PREFIX BLOCKS  That bit is flipped in launches of at least BLOCKS blocks of kernels whose name starts with PREFIX.
//   slow PREFIX          The simulated time of such kernels is 100 times longer.
//   lost KERNEL          The kernel's launch breaks its device.
//   race KERNEL          The kernel's block barriers are skipped.
//   overrun KERNEL       The kernel's first pointer is moved to the last word of its allocation.
//   misaligned KERNEL    That pointer is moved by one byte.
//   ptx KERNEL           A module that contains the kernel fails to load.
//   refuse CALL          The call that creates, changes or launches a graph fails, such as `cuGraphLaunch`.
//   subnormals           The device flushes subnormal numbers to zero.
//   memory BYTES         A device has this much memory.
//   init CODE            The initialisation of the driver fails with this error code.
//   open CODE            The creation of a context fails with this error code.
#pragma once
#include "driver.h"

namespace driver {
// The faults that are injected at the time of construction.
class Faults {
public:
    Faults();
    bool has(const std::string &line) const;
    // Returns the number of a fault of the form `KIND NUMBER`.
    std::optional<u64> number(const std::string &kind) const;
    // Returns whether there is a fault `KIND PREFIX [BLOCKS]` for this launch.
    bool matches(const std::string &kind, const interpreter::Launch &launch) const;

private:
    std::vector<std::string> lines;
};
} // namespace driver
