// A mock of NVIDIA's driver. It implements the calls that cust makes, for two simulated devices that run on the CPU. It
// executes the kernels' own source, contains no other implementation of them, and names every device as a mock.
//
// The mock is stricter than a real driver. Streams do no work until they are synchronised, so a missing wait shows up. Memory
// starts as garbage, writes past its end are reported, and each device rejects the other's handles.
#include "driver.h"
#include <cstdio>
#include <cstdlib>
#include <deque>
#include <fstream>
#include <map>
#include <memory>
#include <mutex>
#include <string>

extern const std::vector<Kernel> TURING, AMPERE;

namespace {
enum Result {
    OK = 0, INVALID_VALUE = 1, OUT_OF_MEMORY = 2, INVALID_DEVICE = 101, INVALID_IMAGE = 200, INVALID_CONTEXT = 201, NO_BINARY = 209,
    INVALID_PTX = 218, INVALID_HANDLE = 400, NOT_FOUND = 500, NOT_READY = 600, LAUNCH_FAILED = 719,
};
constexpr size_t MEMORY_BYTES = 256 << 20, GUARD_BYTES = 256, SHARED_BYTES_DEFAULT = 48 << 10;

struct Device {
    const char *name;
    int major, minor;
    size_t shared_bytes_max;
    const std::vector<Kernel> &kernels;
    size_t used = 0;
    bool lost = false;
};
Device devices[] = {
    {"MatrixAI mock GPU (Turing, runs on the CPU)", 7, 5, 64 << 10, TURING},
    {"MatrixAI mock GPU (Ampere, runs on the CPU)", 8, 6, 99 << 10, AMPERE},
};
constexpr int DEVICES = 2;

struct Function {
    Device *device;
    const Kernel *kernel;
    size_t shared_bytes = SHARED_BYTES_DEFAULT;
};
struct Module {
    Device *device;
    std::string text;
    std::deque<Function> functions;
};
struct Stream {
    Device *device;
    std::deque<std::function<void()>> waiting;
    uint64_t done = 0;

    uint64_t issued() const { return done + waiting.size(); }
    void catch_up(uint64_t until) {
        while (done < until) {
            auto next = std::move(waiting.front());
            waiting.pop_front();
            done++;
            next();
        }
    }
};
struct Event {
    Stream *stream = nullptr;
    uint64_t at = 0;
};
struct Memory {
    Device *device;
    size_t bytes;
};

std::recursive_mutex all;
std::map<char *, Memory> memories;
// Every stream that has ever been created.
std::vector<Stream *> streams;
thread_local Device *current;

[[noreturn]] void blame(const char *what) {
    fprintf(stderr, "mock GPU: %s\n", what);
    abort();
}

// Whether a range lies within one allocation of this device.
bool within(uint64_t at, size_t bytes, Device *device) {
    auto next = memories.upper_bound((char *)at);
    if (next == memories.begin()) return false;
    auto &[from, memory] = *std::prev(next);
    return memory.device == device && (char *)at + bytes <= from + memory.bytes;
}

// Returns the number of parameters that a kernel has in the PTX, or -1 if there is no such kernel.
long parameters(const std::string &ptx, const std::string &name) {
    size_t at = ptx.find(".entry " + name + "(");
    if (at == std::string::npos) return -1;
    long count = 0;
    for (size_t end = ptx.find(')', at); (at = ptx.find(".param", at + 1)) < end;) count++;
    return count;
}

// Reads the fault that a test injects. A file next to the library names a kernel that does nothing or, with the prefix "lost ", a
// kernel whose launch breaks its device.
std::string fault() {
    std::ifstream file(FOLDER "/fault");
    std::string text;
    std::getline(file, text);
    return text;
}

Result later(Stream *stream, std::function<void()> work) {
    if (!stream || stream->device != current) return INVALID_HANDLE;
    stream->waiting.push_back(std::move(work));
    return OK;
}
} // namespace

#define API extern "C" __attribute__((visibility("default"))) int
#define ALONE std::lock_guard<std::recursive_mutex> alone(all)

API cuInit(unsigned) {
    for (Device &device : devices) device.lost = false;
    return OK;
}
API cuDriverGetVersion(int *version) { return *version = 13000, OK; }
API cuGetErrorString(int error, const char **text) {
    static const std::map<int, const char *> texts = {{OUT_OF_MEMORY, "out of memory"}, {LAUNCH_FAILED, "unspecified launch failure"}};
    auto found = texts.find(error);
    return *text = found == texts.end() ? "an error of the mock GPU" : found->second, OK;
}
API cuDeviceGetCount(int *count) { return *count = DEVICES, OK; }
API cuDeviceGet(int *device, int ordinal) {
    return ordinal < 0 || ordinal >= DEVICES ? INVALID_DEVICE : (*device = ordinal, OK);
}
API cuDeviceGetName(char *name, int length, int device) { return snprintf(name, length, "%s", devices[device].name), OK; }
API cuDeviceTotalMem_v2(size_t *bytes, int) { return *bytes = MEMORY_BYTES, OK; }
API cuDeviceGetAttribute(int *value, int attribute, int device) {
    const std::map<int, int> known = {{16, 1}, {75, devices[device].major}, {76, devices[device].minor}};
    auto found = known.find(attribute);
    return *value = found == known.end() ? 0 : found->second, OK;
}
API cuDevicePrimaryCtxRetain(void **context, int device) { return *context = &devices[device], OK; }
API cuDevicePrimaryCtxRelease_v2(int) { return OK; }
API cuDevicePrimaryCtxSetFlags_v2(int, unsigned) { return OK; }
API cuCtxSetCurrent(void *context) { return current = (Device *)context, OK; }
API cuCtxSynchronize() {
    ALONE;
    if (!current) return INVALID_CONTEXT;
    for (Stream *stream : streams)
        if (stream->device == current) stream->catch_up(stream->issued());
    return current->lost ? LAUNCH_FAILED : OK;
}

API cuModuleLoadDataEx(void **module, const char *ptx, unsigned, void *, void *) {
    ALONE;
    if (!current) return INVALID_CONTEXT;
    std::string text = ptx;
    size_t target = text.find(".target sm_");
    if (target == std::string::npos) return INVALID_PTX;
    int wanted = atoi(&text[target + 11]);
    // A real Ampere also runs Turing's kernels, but the mock does not, so that loading the wrong PTX is detected.
    if (wanted > current->major * 10 + current->minor || wanted / 10 != current->major) return NO_BINARY;
    return *module = new Module{current, std::move(text), {}}, OK;
}
API cuModuleUnload(void *module) { return delete (Module *)module, OK; }
API cuModuleGetFunction(void **function, Module *module, const char *name) {
    ALONE;
    long wanted = parameters(module->text, name);
    for (const Kernel &kernel : module->device->kernels) {
        if (wanted < 0 || strcmp(kernel.name, name)) continue;
        if (wanted != (long)kernel.parameters) blame("PTX and source disagree about a kernel's parameters");
        module->functions.push_back({module->device, &kernel});
        return *function = &module->functions.back(), OK;
    }
    return NOT_FOUND;
}
API cuFuncSetAttribute(Function *function, int attribute, int value) {
    if (attribute != 8 || (size_t)value > function->device->shared_bytes_max) return INVALID_VALUE;
    return function->shared_bytes = value, OK;
}

API cuStreamCreateWithPriority(void **stream, unsigned, int) {
    ALONE;
    if (!current) return INVALID_CONTEXT;
    auto made = new Stream{current, {}};
    streams.push_back(made);
    return *stream = made, OK;
}
API cuStreamDestroy_v2(Stream *stream) {
    ALONE;
    stream->catch_up(stream->issued());
    // The stream is leaked because events may still refer to it. That is harmless in a short test.
    return OK;
}
API cuStreamSynchronize(Stream *stream) {
    ALONE;
    if (!stream || stream->device != current) return INVALID_HANDLE;
    stream->catch_up(stream->issued());
    return stream->device->lost ? LAUNCH_FAILED : OK;
}
API cuStreamWaitEvent(Stream *stream, Event *event, unsigned) {
    ALONE;
    return later(stream, [event = *event] {
        if (event.stream) event.stream->catch_up(event.at);
    });
}
API cuEventCreate(void **event, unsigned) { return *event = new Event, OK; }
API cuEventDestroy_v2(Event *event) { return delete event, OK; }
API cuEventRecord(Event *event, Stream *stream) {
    ALONE;
    return *event = {stream, stream->issued()}, OK;
}

API cuMemAlloc_v2(uint64_t *at, size_t bytes) {
    ALONE;
    if (!current) return INVALID_CONTEXT;
    if (bytes == 0) return INVALID_VALUE;
    if (current->used + bytes > MEMORY_BYTES) return OUT_OF_MEMORY;
    char *memory = (char *)aligned_alloc(256, (bytes + GUARD_BYTES + 255) / 256 * 256);
    memset(memory, 0xa5, bytes + GUARD_BYTES);
    memories[memory] = {current, bytes};
    current->used += bytes;
    return *at = (uint64_t)memory, OK;
}
API cuMemFree_v2(char *at) {
    ALONE;
    auto found = memories.find(at);
    if (found == memories.end()) return INVALID_VALUE;
    for (size_t i = 0; i < GUARD_BYTES; i++)
        if ((unsigned char)at[found->second.bytes + i] != 0xa5) blame("a kernel wrote past the end of its memory");
    found->second.device->used -= found->second.bytes;
    memories.erase(found);
    return free(at), OK;
}
API cuMemAllocHost_v2(void **at, size_t bytes) { return *at = memset(malloc(bytes), 0xa5, bytes), OK; }
API cuMemFreeHost(void *at) { return free(at), OK; }
API cuMemsetD8Async(char *at, unsigned char value, size_t bytes, Stream *stream) {
    ALONE;
    if (!within((uint64_t)at, bytes, current)) return INVALID_VALUE;
    return later(stream, [=] { memset(at, value, bytes); });
}
API cuMemcpyHtoD_v2(uint64_t to, const void *from, size_t bytes) {
    ALONE;
    return within(to, bytes, current) ? (memcpy((void *)to, from, bytes), OK) : INVALID_VALUE;
}
API cuMemcpyDtoH_v2(void *to, uint64_t from, size_t bytes) {
    ALONE;
    return within(from, bytes, current) ? (memcpy(to, (void *)from, bytes), OK) : INVALID_VALUE;
}
API cuMemcpyDtoHAsync_v2(void *to, uint64_t from, size_t bytes, Stream *stream) {
    ALONE;
    if (!within(from, bytes, current)) return INVALID_VALUE;
    return later(stream, [=] { memcpy(to, (void *)from, bytes); });
}

API cuLaunchKernel(Function *function, unsigned grid_x, unsigned grid_y, unsigned grid_z, unsigned block_x, unsigned block_y,
                   unsigned block_z, unsigned shared_bytes, Stream *stream, void **arguments, void **) {
    ALONE;
    bool fits = grid_x > 0 && grid_x < 1u << 31 && grid_y > 0 && grid_y < 1 << 16 && grid_z > 0 && grid_z < 1 << 16 &&
                block_x > 0 && block_x <= 1024 && block_x % 32 == 0 && block_y == 1 && block_z == 1 && shared_bytes <= function->shared_bytes;
    if (!fits) return INVALID_VALUE;
    if (function->device != current) return INVALID_HANDLE;
    std::string name = function->kernel->name, wrong = fault();
    if (wrong == name) return later(stream, [] {});
    if (wrong == "lost " + name) return later(stream, [device = current] { device->lost = true; });
    return later(stream, [=, work = function->kernel->bind(arguments)] {
        fibers::run({grid_x, grid_y, grid_z}, {block_x, 1, 1}, shared_bytes, work);
    });
}
