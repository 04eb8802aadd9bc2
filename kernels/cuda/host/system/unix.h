// The implementation of `system.h` on Linux and macOS.
#include <dlfcn.h>
#include <fcntl.h>
#include <mutex>
#include <sys/file.h>
#include <sys/mman.h>
#include <unistd.h>

// A process may exit while another of its threads still calls the driver, which a real driver allows. This definition replaces the C
// library's within the mock, so that its static objects are never destroyed.
extern "C" __attribute__((visibility("hidden"))) int __cxa_atexit(void (*)(void *), void *, void *) noexcept { return 0; }

namespace os {
namespace {
std::recursive_mutex mutex;
}

void *reserve(size_t bytes) {
    void *at = mmap(nullptr, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    return at == MAP_FAILED ? nullptr : at;
}

std::string library_path() {
    Dl_info info;
    dladdr(&mutex, &info);
    return info.dli_fname;
}

intptr_t lock_file(const std::string &path, bool is_exclusive) {
    int file = open(path.c_str(), O_CREAT | O_RDONLY | O_CLOEXEC, 0644);
    if (flock(file, LOCK_NB | (is_exclusive ? LOCK_EX : LOCK_SH)) == 0) return file;
    close(file);
    return NO_LOCK;
}

void unlock_file(intptr_t lock) { close(lock); }

DriverLock::DriverLock() { mutex.lock(); }
DriverLock::~DriverLock() { mutex.unlock(); }
} // namespace os
