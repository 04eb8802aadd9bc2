// The mock's use of the operating system, which `unix.h` and `windows.h` implement.
#pragma once
#include <cstddef>
#include <cstdint>
#include <string>

namespace os {
// Reserves zeroed address space, which takes memory only where it is used. Returns null if there is none.
void *reserve(size_t bytes);

// Returns the path of the mock's library.
std::string library_path();

// Creates and locks a file without waiting. Returns the lock, or NO_LOCK if another process excludes it.
intptr_t lock_file(const std::string &path, bool is_exclusive);
void unlock_file(intptr_t lock);
constexpr intptr_t NO_LOCK = -1;

// Holds the driver's one recursive mutex. MinGW's standard library may have no `std::recursive_mutex`.
struct DriverLock {
    DriverLock();
    ~DriverLock();
};
} // namespace os
