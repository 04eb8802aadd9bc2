// The implementation of `system.h` on Windows.
#include <algorithm>
#include <windows.h>

namespace os {
namespace {
// Windows charges committed memory against the page file even if it is never used, so reservations are committed in pieces of this
// size when they are first touched.
constexpr size_t PIECE_BYTES = 1 << 20, RESERVATIONS_MAX = 8;

struct Reservation {
    char *start;
    size_t bytes;
} reservations[RESERVATIONS_MAX];
size_t reservation_count;

LONG CALLBACK commit_on_access(EXCEPTION_POINTERS *exception) {
    const EXCEPTION_RECORD &record = *exception->ExceptionRecord;
    if (record.ExceptionCode != EXCEPTION_ACCESS_VIOLATION) return EXCEPTION_CONTINUE_SEARCH;
    for (auto [start, bytes] : reservations) {
        size_t piece = (record.ExceptionInformation[1] - uintptr_t(start)) / PIECE_BYTES * PIECE_BYTES;
        if (piece < bytes && VirtualAlloc(start + piece, std::min(PIECE_BYTES, bytes - piece), MEM_COMMIT, PAGE_READWRITE))
            return EXCEPTION_CONTINUE_EXECUTION;
    }
    return EXCEPTION_CONTINUE_SEARCH;
}

struct Mutex : CRITICAL_SECTION {
    Mutex() { InitializeCriticalSection(this); }
} mutex;
} // namespace

void *reserve(size_t bytes) {
    if (reservation_count == RESERVATIONS_MAX) return nullptr;
    if (reservation_count == 0 && !AddVectoredExceptionHandler(true, commit_on_access)) return nullptr;
    char *start = (char *)VirtualAlloc(nullptr, bytes, MEM_RESERVE, PAGE_READWRITE);
    if (start) reservations[reservation_count++] = {start, bytes};
    return start;
}

std::string library_path() {
    HMODULE library;
    GetModuleHandleExA(GET_MODULE_HANDLE_EX_FLAG_FROM_ADDRESS | GET_MODULE_HANDLE_EX_FLAG_UNCHANGED_REFCOUNT, (char *)&mutex, &library);
    std::string path(4096, '\0');
    path.resize(GetModuleFileNameA(library, path.data(), path.size()));
    std::replace(path.begin(), path.end(), '\\', '/');
    return path;
}

intptr_t lock_file(const std::string &path, bool is_exclusive) {
    HANDLE file = CreateFileA(path.c_str(), GENERIC_READ, FILE_SHARE_READ | FILE_SHARE_WRITE | FILE_SHARE_DELETE, nullptr, OPEN_ALWAYS,
                              FILE_ATTRIBUTE_NORMAL, nullptr);
    if (file == INVALID_HANDLE_VALUE) return NO_LOCK;
    OVERLAPPED from_start{};
    DWORD flags = LOCKFILE_FAIL_IMMEDIATELY | (is_exclusive ? LOCKFILE_EXCLUSIVE_LOCK : 0);
    if (LockFileEx(file, flags, 0, MAXDWORD, MAXDWORD, &from_start)) return intptr_t(file);
    CloseHandle(file);
    return NO_LOCK;
}

void unlock_file(intptr_t lock) { CloseHandle(HANDLE(lock)); }

DriverLock::DriverLock() { EnterCriticalSection(&mutex); }
DriverLock::~DriverLock() { LeaveCriticalSection(&mutex); }
} // namespace os
