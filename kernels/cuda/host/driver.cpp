// A mock of NVIDIA's driver. It implements the calls that cust makes, for simulated devices that run on the CPU. It
// executes the kernels' own source, contains no other implementation of them, and names every device as a mock.
//
// The mock is stricter than a real driver. Streams do no work until they are synchronised, so a missing wait shows up. Memory
// starts as garbage, every access is checked (`memory.h`), and each device rejects the other's handles.
//
// A test injects a fault by writing one of these lines to a file named `fault` beside the library:
//
//   KERNEL              The kernel does nothing.
//   flip KERNEL         One bit of the last word that the kernel writes is flipped.
//   lost KERNEL         The kernel's launch breaks its device.
//   race KERNEL         The kernel's barriers are skipped.
//   overrun KERNEL      The kernel's first pointer is moved to the last word of its allocation.
//   misaligned KERNEL   That pointer is moved by one byte.
//   memory BYTES        A device has only this much memory.
//   init CODE           The initialisation of the driver fails with this error code.
//   open CODE           The creation of a context fails with this error code.
//
// There are two devices, unless a file named `host` exists there. Each of its lines then describes one, fastest first, as
// `BUS MAJOR MINOR MODE`: the PCI bus, the compute capability and the compute mode. Such devices are numbered as
// CUDA_VISIBLE_DEVICES and CUDA_DEVICE_ORDER say, and a process that has a context on one locks the file `context-BUS`.
//
// If a file named `counters` exists there, each synchronisation replaces it with the numbers of bytes uploaded, bytes
// downloaded, device allocations, synchronisations and launches so far.
#include "driver.h"
#include "memory.h"
#include <algorithm>
#include <cstdio>
#include <cstdlib>
#include <deque>
#include <dlfcn.h>
#include <fcntl.h>
#include <fstream>
#include <map>
#include <memory>
#include <mutex>
#include <sstream>
#include <string>
#include <sys/file.h>
#include <unistd.h>

extern const std::vector<Kernel> TURING, AMPERE, EXACT;

namespace {
enum Result {
    OK = 0, INVALID_VALUE = 1, OUT_OF_MEMORY = 2, UNAVAILABLE = 46, NO_DEVICE = 100, INVALID_DEVICE = 101, INVALID_IMAGE = 200,
    INVALID_CONTEXT = 201, NO_BINARY = 209, INVALID_PTX = 218, INVALID_HANDLE = 400, NOT_FOUND = 500, NOT_READY = 600,
    LAUNCH_FAILED = 719, DRIVER_MISMATCH = 803,
};
enum ComputeMode { SHARED = 0, PROHIBITED = 2, EXCLUSIVE = 3 };
constexpr size_t MEMORY_BYTES = 256 << 20, SHARED_BYTES_DEFAULT = 48 << 10;

struct Device {
    int bus, major, minor, mode;
    size_t used = 0;
    // The number of references to the primary context, and the file that is locked while there are any.
    int references = 0, lock = -1;
    // As on a real device, the first error of a kernel is reported by every later synchronisation.
    int error = OK;

    const char *generation() const { return major >= 8 ? "Ampere" : major == 7 ? "Turing" : "Pascal"; }
    size_t shared_bytes_max() const { return (major >= 8 ? 99 : 64) << 10; }
    const std::vector<Kernel> &kernels() const { return major >= 8 ? AMPERE : TURING; }
};
// The visible devices by ordinal. The first initialisation fills the list, which never changes afterwards.
std::vector<Device> devices;
bool has_host_file;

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
struct {
    uint64_t uploaded, downloaded, allocations, synchronisations, launches;
} counters;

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

// Returns the sizes of a kernel's parameters in the PTX, in which the kernel must exist.
std::vector<size_t> parameters(const std::string &ptx, const std::string &name) {
    std::vector<size_t> sizes;
    size_t at = ptx.find(".entry " + name + "(");
    for (size_t end = ptx.find(')', at); (at = ptx.find(".param", at + 1)) < end;) {
        std::string line = ptx.substr(at, ptx.find('\n', at) - at);
        size_t length = line.find('[');
        sizes.push_back(length != std::string::npos ? atoi(&line[length + 1]) : line.find("64 ") != std::string::npos ? 8 : 4);
    }
    return sizes;
}

// Returns the path of a file in the library's directory.
std::string beside_library(const char *name) {
    Dl_info info;
    dladdr(&devices, &info);
    std::string path = info.dli_fname;
    return path.substr(0, path.rfind('/') + 1) + name;
}

std::string fault() {
    static const std::string path = beside_library("fault");
    std::string text;
    if (access(path.c_str(), F_OK) == 0) std::getline(std::ifstream(path), text);
    return text;
}

// Returns the error code of a fault of the form `KIND CODE`, or OK if there is no such fault.
int injected_code(const std::string &kind) {
    std::string text = fault();
    return text.rfind(kind + ' ', 0) == 0 ? std::stoi(text.substr(kind.size())) : OK;
}

// Returns a device's UUID, which is zero except for the bus in its first byte.
std::string uuid_text(const Device &device) {
    char text[48];
    snprintf(text, sizeof text, "GPU-%02x000000-0000-0000-0000-000000000000", device.bus);
    return text;
}

std::vector<Device> visible_devices() {
    std::ifstream file(beside_library("host"));
    has_host_file = file.is_open();
    if (!has_host_file) return {{1, 7, 5, SHARED}, {2, 8, 6, SHARED}};
    std::vector<Device> installed, visible;
    for (Device device{}; file >> device.bus >> device.major >> device.minor >> device.mode;) installed.push_back(device);
    const char *order = getenv("CUDA_DEVICE_ORDER"), *mask = getenv("CUDA_VISIBLE_DEVICES");
    if (order && std::string(order) == "PCI_BUS_ID")
        std::sort(installed.begin(), installed.end(), [](const Device &one, const Device &other) { return one.bus < other.bus; });
    if (!mask) return installed;
    // The mask is read up to its first entry that names no device.
    std::istringstream entries(mask);
    for (std::string entry; std::getline(entries, entry, ',');) {
        auto is_named = [&](size_t at) { return entry == std::to_string(at) || (entry.size() > 4 && uuid_text(installed[at]).rfind(entry, 0) == 0); };
        size_t at = 0;
        while (at < installed.size() && !is_named(at)) at++;
        if (at == installed.size()) break;
        visible.push_back(installed[at]);
    }
    return visible;
}

// Takes the lock that a context stands for. It fails if the compute mode excludes this process.
bool lock_device(Device &device) {
    if (device.mode == PROHIBITED) return false;
    device.lock = open(beside_library(("context-" + std::to_string(device.bus)).c_str()).c_str(), O_CREAT | O_RDONLY | O_CLOEXEC, 0644);
    if (flock(device.lock, LOCK_NB | (device.mode == EXCLUSIVE ? LOCK_EX : LOCK_SH)) == 0) return true;
    close(device.lock);
    return false;
}

size_t memory_bytes() {
    std::string text = fault();
    return text.rfind("memory ", 0) == 0 ? std::stoull(text.substr(7)) : MEMORY_BYTES;
}

void catch_up(Device *device) {
    for (Stream *stream : streams)
        if (stream->device == device) stream->catch_up(stream->issued());
}

// Counts a synchronisation, and returns its result.
int synchronised(Device *device) {
    static const std::string path = beside_library("counters");
    auto &[uploaded, downloaded, allocations, synchronisations, launches] = counters;
    synchronisations++;
    if (access(path.c_str(), F_OK) == 0)
        std::ofstream(path) << uploaded << ' ' << downloaded << ' ' << allocations << ' ' << synchronisations << ' ' << launches;
    return device->error;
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
    ALONE;
    if (int code = injected_code("init")) return code;
    if (devices.empty()) devices = visible_devices();
    for (Device &device : devices) device.error = OK;
    return devices.empty() ? NO_DEVICE : OK;
}
API cuDriverGetVersion(int *version) { return *version = 13000, OK; }
API cuGetErrorString(int error, const char **text) {
    static const std::map<int, const char *> texts = {
        {OUT_OF_MEMORY, "out of memory"}, {LAUNCH_FAILED, "unspecified launch failure"},
        {UNAVAILABLE, "the mock GPU is busy or unavailable"}, {DRIVER_MISMATCH, "the mock library does not match its kernel module"},
        {memory::OUT_OF_BOUNDS, "an illegal memory access was encountered"}, {memory::MISALIGNED, "misaligned address"},
    };
    auto found = texts.find(error);
    return *text = found == texts.end() ? "an error of the mock GPU" : found->second, OK;
}
API cuDeviceGetCount(int *count) { return *count = devices.size(), OK; }
API cuDeviceGet(int *device, int ordinal) {
    return ordinal < 0 || ordinal >= (int)devices.size() ? INVALID_DEVICE : (*device = ordinal, OK);
}
API cuDeviceGetName(char *name, int length, int device) {
    return snprintf(name, length, "MatrixAI mock GPU (%s, runs on the CPU)", devices[device].generation()), OK;
}
API cuDeviceGetUuid(char *uuid, int device) { return memset(uuid, 0, 16), *uuid = devices[device].bus, OK; }
API cuDeviceTotalMem_v2(size_t *bytes, int) { return *bytes = MEMORY_BYTES, OK; }
API cuDeviceGetAttribute(int *value, int attribute, int device) {
    const Device &of = devices[device];
    const std::map<int, int> known = {{16, 1}, {20, of.mode}, {33, of.bus}, {75, of.major}, {76, of.minor}};
    auto found = known.find(attribute);
    return *value = found == known.end() ? 0 : found->second, OK;
}
API cuDevicePrimaryCtxRetain(void **context, int ordinal) {
    ALONE;
    Device &device = devices[ordinal];
    if (int code = injected_code("open")) return code;
    if (has_host_file && device.references == 0 && !lock_device(device)) return UNAVAILABLE;
    device.references++;
    return *context = &device, OK;
}
API cuDevicePrimaryCtxRelease_v2(int ordinal) {
    ALONE;
    if (--devices[ordinal].references == 0 && has_host_file) close(devices[ordinal].lock);
    return OK;
}
API cuDevicePrimaryCtxSetFlags_v2(int, unsigned) { return OK; }
API cuCtxSetCurrent(void *context) { return current = (Device *)context, OK; }
API cuCtxSynchronize() {
    ALONE;
    if (!current) return INVALID_CONTEXT;
    catch_up(current);
    return synchronised(current);
}

API cuModuleLoadDataEx(void **module, const char *ptx, unsigned, void *, void *) {
    ALONE;
    if (!current) return INVALID_CONTEXT;
    std::string text = ptx;
    size_t target = text.find(".target sm_");
    if (target == std::string::npos) return INVALID_PTX;
    int wanted = atoi(&text[target + 11]);
    // A real Ampere also runs Turing's drilling kernels, but the mock does not, so that loading the wrong PTX is detected.
    bool is_portable = text.find(".entry exact_") != std::string::npos;
    if (wanted > current->major * 10 + current->minor || (wanted / 10 != current->major && !is_portable)) return NO_BINARY;
    return *module = new Module{current, std::move(text), {}}, OK;
}
API cuModuleUnload(void *module) { return delete (Module *)module, OK; }
API cuModuleGetFunction(void **function, Module *module, const char *name) {
    ALONE;
    if (module->text.find(std::string(".entry ") + name + "(") == std::string::npos) return NOT_FOUND;
    for (const Kernel &kernel : strncmp(name, "exact_", 6) ? module->device->kernels() : EXACT) {
        if (strcmp(kernel.name, name)) continue;
        if (parameters(module->text, name) != kernel.parameters) blame("PTX and source disagree about a kernel's parameters");
        module->functions.push_back({module->device, &kernel});
        return *function = &module->functions.back(), OK;
    }
    return NOT_FOUND;
}
API cuFuncSetAttribute(Function *function, int attribute, int value) {
    if (attribute != 8 || (size_t)value > function->device->shared_bytes_max()) return INVALID_VALUE;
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
    return synchronised(stream->device);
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
    char *memory = current->used + bytes <= memory_bytes() ? memory::allocate(bytes) : nullptr;
    if (!memory) return OUT_OF_MEMORY;
    memories[memory] = {current, bytes};
    current->used += bytes, counters.allocations++;
    return *at = (uint64_t)memory, OK;
}
API cuMemFree_v2(char *at) {
    ALONE;
    auto found = memories.find(at);
    if (found == memories.end()) return INVALID_VALUE;
    // The real driver also waits for the device before it frees memory.
    catch_up(found->second.device);
    found->second.device->used -= found->second.bytes;
    memory::release(at, found->second.bytes);
    return memories.erase(found), OK;
}
API cuMemGetInfo_v2(size_t *available, size_t *total) {
    ALONE;
    if (!current) return INVALID_CONTEXT;
    *total = memory_bytes();
    return *available = *total - std::min(*total, current->used), OK;
}
API cuMemAllocHost_v2(void **at, size_t bytes) { return *at = memset(malloc(bytes), 0xa5, bytes), OK; }
API cuMemFreeHost(void *at) { return free(at), OK; }
API cuMemsetD8Async(char *at, unsigned char value, size_t bytes, Stream *stream) {
    ALONE;
    if (!within((uint64_t)at, bytes, current)) return INVALID_VALUE;
    return later(stream, [=] { memset(at, value, bytes); });
}
API cuMemsetD32Async(uint32_t *at, uint32_t value, size_t count, Stream *stream) {
    ALONE;
    if ((uint64_t)at % 4 || !within((uint64_t)at, 4 * count, current)) return INVALID_VALUE;
    return later(stream, [=] { std::fill_n(at, count, value); });
}
API cuMemcpyHtoDAsync_v2(uint64_t to, const void *from, size_t bytes, Stream *stream) {
    ALONE;
    if (!within(to, bytes, current)) return INVALID_VALUE;
    counters.uploaded += bytes;
    return later(stream, [=] { memcpy((void *)to, from, bytes); });
}
API cuMemcpyDtoHAsync_v2(void *to, uint64_t from, size_t bytes, Stream *stream) {
    ALONE;
    if (!within(from, bytes, current)) return INVALID_VALUE;
    counters.downloaded += bytes;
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
    counters.launches++;
    if (wrong == name) return later(stream, [] {});
    if (wrong == "lost " + name) return later(stream, [device = current] { device->error = LAUNCH_FAILED; });
    const std::vector<size_t> &sizes = function->kernel->parameters;
    std::vector<void *> given(arguments, arguments + sizes.size());
    std::vector<char *> moved(sizes[0] / sizeof(char *));
    if (wrong == "overrun " + name || wrong == "misaligned " + name) {
        given[0] = memcpy(moved.data(), given[0], sizes[0]);
        auto &[start, allocation] = *std::prev(memories.upper_bound(moved[0]));
        moved[0] = wrong[0] == 'o' ? start + allocation.bytes - 4 : moved[0] + 1;
    }
    fibers::Launch launch = {{grid_x, grid_y, grid_z}, block_x, shared_bytes, wrong == "race " + name};
    return later(stream, [=, device = current, work = function->kernel->bind(given.data())] {
        if (device->error) return;
        device->error = fibers::run(launch, work);
        if (device->error) {
            const char *what = device->error == memory::RACE ? "races" : device->error == memory::MISALIGNED ? "is misaligned" : "is out of bounds";
            fprintf(stderr, "mock GPU: an access of %s %s\n", name.c_str(), what);
        } else if (wrong == "flip " + name && memory::last_written()) {
            *memory::last_written() ^= 1 << 22;
        }
    });
}
