// Launches kernels, with their injected faults, and accounts for their work.
#include "faults.h"
#include <cstdio>

namespace driver {
namespace {
constexpr double LAUNCH_NS = 1000, SLOWDOWN = 100;
// The highest bit of a float's fraction, which no later rounding hides.
constexpr u32 FLIPPED_BIT = 1 << 22;

int report(const ptx::Kernel &kernel, const Failure &failure) {
    fprintf(stderr, "mock GPU: %s failed: %s\n", kernel.name.c_str(), failure.reason.c_str());
    return failure.code;
}

double simulated_ns(const Counts &counts) {
    double instructions = counts.instructions + LANES * counts.bank_conflicts;
    return LAUNCH_NS + instructions / INSTRUCTIONS_PER_NS + (counts.sectors_read + counts.sectors_written) * SECTOR_BYTES / BYTES_PER_NS;
}
} // namespace

int prepare(const LaunchRequest &request, interpreter::Launch &launch) {
    auto &[function, grid, block, shared_bytes, arguments, extra] = request;
    if (!function || function->device != current) return INVALID_HANDLE;
    ptx::Kernel &kernel = *function->kernel;
    bool is_grid_valid = grid[0] > 0 && grid[0] < 1u << 31 && grid[1] > 0 && grid[1] < 1 << 16 && grid[2] > 0 && grid[2] < 1 << 16;
    bool is_block_valid = block[0] > 0 && block[0] <= kernel.threads_max && block[0] % LANES == 0 && block[1] == 1 && block[2] == 1;
    bool has_arguments = !extra && (arguments || kernel.parameters.empty());
    if (!is_grid_valid || !is_block_valid || !has_arguments || shared_bytes > function->shared_bytes) return INVALID_VALUE;
    try {
        kernel.program();
    } catch (const Failure &failure) {
        return report(kernel, failure);
    }
    launch = {&kernel, {grid[0], grid[1], grid[2]}, block[0], shared_bytes, std::vector<char>(kernel.parameter_bytes)};
    for (size_t n = 0; n < kernel.parameters.size(); n++)
        memcpy(&launch.parameters[kernel.parameters[n].address], arguments[n], kernel.parameters[n].bytes);
    return OK;
}

Result queue(Stream *stream, interpreter::Launch launch, const Faults &faults) {
    const std::string &name = launch.kernel->name;
    if (faults.has(name)) return later(stream, [] {});
    if (faults.has("lost " + name)) return later(stream, [=] { stream->device->error = LAUNCH_FAILED; });
    if (bool overruns = faults.has("overrun " + name); overruns || faults.has("misaligned " + name)) {
        char *&pointer = *(char **)launch.parameters.data();
        auto [start, bytes] = allocation_at(pointer);
        pointer = overruns ? start + bytes - 4 : pointer + 1;
    }
    launch.skips_barriers = faults.has("race " + name), launch.flushes_subnormals = faults.has("subnormals");
    bool flips = faults.has("flip " + name) || faults.matches("large", launch), is_slow = faults.matches("slow", launch);
    return later(stream, [=, launch = std::move(launch)] {
        Device &device = *stream->device;
        if (device.error) return;
        try {
            Outcome outcome = interpreter::run(launch);
            if (flips && outcome.last_written) *outcome.last_written ^= FLIPPED_BIT;
            counters.kernels[launch.kernel->name] += outcome.counts;
            device.spend(simulated_ns(outcome.counts) * (is_slow ? SLOWDOWN : 1));
        } catch (const Failure &failure) {
            device.error = report(*launch.kernel, failure);
        }
    });
}

API cuLaunchKernel(Function *function, unsigned grid_x, unsigned grid_y, unsigned grid_z, unsigned block_x, unsigned block_y,
                   unsigned block_z, unsigned shared_bytes, Stream *stream, void **arguments, void **extra) {
    LOCKED;
    interpreter::Launch launch;
    if (int error = prepare({function, {grid_x, grid_y, grid_z}, {block_x, block_y, block_z}, shared_bytes, arguments, extra}, launch))
        return error;
    counters.launches++;
    return queue(stream, std::move(launch), Faults());
}
} // namespace driver
