// A mock of NVIDIA's driver. It implements the calls that the product makes, for simulated devices that run on the CPU. It
// executes the PTX that it is given (`ptx/` and `machine/`), knows no kernel of its own, and names every device as a mock.
//
// The mock is stricter than a real driver. Streams do no work until they are synchronised, so a missing wait shows up. Memory
// starts as garbage, every access of a kernel is checked, and each device rejects the other's handles.
//
// Tests communicate with the mock through files beside its library: `fault` (faults.h), `host` (devices.cpp) and `counters`
// (counters.cpp). This header has the state that the parts of the driver share.
#pragma once
#include "../machine/interpreter.h"
#include "../system/system.h"
#include <deque>
#include <functional>

namespace driver {
enum Result {
    OK = 0, INVALID_VALUE = 1, OUT_OF_MEMORY = 2, UNAVAILABLE = 46, NO_DEVICE = 100, INVALID_DEVICE = 101, INVALID_CONTEXT = 201,
    NO_BINARY = 209, INVALID_HANDLE = 400, NOT_FOUND = 500, NOT_READY = 600, LAUNCH_FAILED = 719, DRIVER_MISMATCH = 803,
};

constexpr size_t MEMORY_BYTES = 256 << 20, SHARED_BYTES_DEFAULT = 48 << 10;
// Simulated time uses the data sheet of an RTX 3060. It orders kernels by their counts and predicts no real speed.
constexpr int MEMORY_CLOCK_KHZ = 7'500'000, MEMORY_BUS_BITS = 192;
constexpr double BYTES_PER_NS = 2e-6 * MEMORY_CLOCK_KHZ * MEMORY_BUS_BITS / 8, INSTRUCTIONS_PER_NS = 6400;

struct Device {
    int bus, major, minor, mode;
    size_t used = 0;
    // The number of references to the primary context, and the file that is locked while there are any.
    int references = 0;
    intptr_t lock = os::NO_LOCK;
    // As on a real device, the first error of a kernel is reported by every later synchronisation.
    int error = OK;
    // The simulated time that the device has worked for. It is an integer so that equal work gives equal differences.
    u64 clock_ps = 0;

    void spend(double ns) { clock_ps += u64(1000 * ns); }
};

struct Stream {
    Device *device;
    std::deque<std::function<void()>> waiting;
    u64 done = 0;

    u64 issued() const { return done + waiting.size(); }
    void catch_up(u64 until);
};

struct Function {
    Device *device;
    ptx::Kernel *kernel;
    size_t shared_bytes = SHARED_BYTES_DEFAULT;
};

// The layout of CUDA_KERNEL_NODE_PARAMS, which has the arguments of `cuLaunchKernel`.
struct LaunchRequest {
    Function *function;
    unsigned grid[3], block[3], shared_bytes;
    void **arguments, **extra;
};

struct Counters {
    u64 uploaded, downloaded, allocations, synchronisations, launches, node_updates;
    std::map<std::string, Counts> kernels;
};

inline thread_local Device *current;
inline Counters counters;

// Returns the path of a file in the library's directory.
std::string beside_library(const std::string &name);
// Queues work on a stream of the current device.
Result later(Stream *stream, std::function<void()> work);
// Does all work that is queued on a device.
void catch_up(Device *device);
// Counts a synchronisation, publishes the counters and returns the device's error.
int synchronised(Device *device);
// Returns the start and the size of the allocation that begins at or before an address.
std::pair<char *, size_t> allocation_at(char *address);

// Checks a request and copies its arguments.
int prepare(const LaunchRequest &request, interpreter::Launch &launch);
class Faults;
// Queues a kernel with the faults that apply to it.
Result queue(Stream *stream, interpreter::Launch launch, const Faults &faults);
} // namespace driver

#ifdef _WIN32
#define API extern "C" __declspec(dllexport) int
#else
#define API extern "C" __attribute__((visibility("default"))) int
#endif
#define LOCKED os::DriverLock locked
