// The calls for devices and their contexts.
//
// There are two devices, unless a file named `host` exists beside the library. Each of its lines then describes one, fastest first,
// as `BUS MAJOR MINOR MODE`: the PCI bus, the compute capability and the compute mode. Such devices are numbered as
// CUDA_VISIBLE_DEVICES and CUDA_DEVICE_ORDER say, and a process that has a context on one locks the file `context-BUS`.
#include "faults.h"
#include <algorithm>
#include <fstream>
#include <sstream>

namespace driver {
namespace {
enum ComputeMode { SHARED = 0, PROHIBITED = 2, EXCLUSIVE = 3 };

// The visible devices by ordinal. The first initialisation fills the list, which never changes afterwards.
std::vector<Device> devices;
bool has_host_file;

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
    device.lock = os::lock_file(beside_library("context-" + std::to_string(device.bus)), device.mode == EXCLUSIVE);
    return device.lock != os::NO_LOCK;
}
} // namespace

std::string beside_library(const std::string &name) {
    std::string path = os::library_path();
    return path.substr(0, path.rfind('/') + 1) + name;
}

API cuInit(unsigned) {
    LOCKED;
    if (auto code = Faults().number("init")) return *code;
    if (devices.empty()) devices = visible_devices();
    for (Device &device : devices) device.error = OK;
    return devices.empty() ? NO_DEVICE : OK;
}
API cuDriverGetVersion(int *version) { return *version = 13000, OK; }
API cuGetErrorString(int error, const char **text) {
    static const std::map<int, const char *> texts = {
        {OUT_OF_MEMORY, "out of memory"}, {LAUNCH_FAILED, "unspecified launch failure"},
        {UNAVAILABLE, "the mock GPU is busy or unavailable"}, {DRIVER_MISMATCH, "the mock library does not match its kernel module"},
        {OUT_OF_BOUNDS, "an illegal memory access was encountered"}, {MISALIGNED, "misaligned address"},
        {INVALID_PTX, "a PTX JIT compilation failed"}, {ILLEGAL_INSTRUCTION, "an illegal instruction was encountered"},
    };
    auto found = texts.find(error);
    return *text = found == texts.end() ? "an error of the mock GPU" : found->second, OK;
}
API cuDeviceGetCount(int *count) { return *count = devices.size(), OK; }
API cuDeviceGet(int *device, int ordinal) {
    return ordinal < 0 || ordinal >= (int)devices.size() ? INVALID_DEVICE : (*device = ordinal, OK);
}
API cuDeviceGetName(char *name, int length, int device) {
    int major = devices[device].major;
    return snprintf(name, length, "MatrixAI mock GPU (%s, runs on the CPU)", major >= 8 ? "Ampere" : major == 7 ? "Turing" : "Pascal"), OK;
}
API cuDeviceGetUuid(char *uuid, int device) { return memset(uuid, 0, 16), *uuid = devices[device].bus, OK; }
API cuDeviceTotalMem_v2(size_t *bytes, int) { return *bytes = MEMORY_BYTES, OK; }
API cuDeviceGetAttribute(int *value, int attribute, int device) {
    const Device &of = devices[device];
    const std::map<int, int> known = {{16, 1}, {20, of.mode}, {33, of.bus}, {36, MEMORY_CLOCK_KHZ}, {37, MEMORY_BUS_BITS},
                                      {75, of.major}, {76, of.minor}};
    auto found = known.find(attribute);
    return *value = found == known.end() ? 0 : found->second, OK;
}
API cuDevicePrimaryCtxRetain(void **context, int ordinal) {
    LOCKED;
    Device &device = devices[ordinal];
    if (auto code = Faults().number("open")) return *code;
    if (has_host_file && device.references == 0 && !lock_device(device)) return UNAVAILABLE;
    device.references++;
    return *context = &device, OK;
}
API cuDevicePrimaryCtxRelease_v2(int ordinal) {
    LOCKED;
    if (--devices[ordinal].references == 0 && has_host_file) os::unlock_file(devices[ordinal].lock);
    return OK;
}
API cuDevicePrimaryCtxSetFlags_v2(int, unsigned) { return OK; }
API cuCtxSetCurrent(void *context) { return current = (Device *)context, OK; }
API cuCtxSynchronize() {
    LOCKED;
    if (!current) return INVALID_CONTEXT;
    catch_up(current);
    return synchronised(current);
}
} // namespace driver
