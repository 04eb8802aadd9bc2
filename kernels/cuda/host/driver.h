// The interface between the mock driver and the kernels.
#pragma once
#include "shim.h"
#include <vector>

struct Kernel {
    const char *name;
    size_t parameters;
    // Prepares a launch with these arguments, which are copied immediately.
    std::function<std::function<void()>(void **arguments)> bind;
};
