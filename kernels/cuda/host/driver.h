// The interface between the mock driver and the kernels.
#pragma once
#include "shim.h"
#include <tuple>
#include <vector>

struct Kernel {
    const char *name;
    // The size of each parameter in bytes.
    std::vector<size_t> parameters;
    // Prepares a launch with these arguments, which are copied immediately.
    std::function<std::function<void()>(void **arguments)> bind;
};

template <class... Types, size_t... N>
std::function<void()> bound(void (*kernel)(Types...), void **arguments, std::index_sequence<N...>) {
    // The arguments are copied at launch time, as the real driver does.
    return [kernel, values = std::make_tuple(*(Types *)arguments[N]...)] { std::apply(kernel, values); };
}

template <class... Types> Kernel entry(const char *name, void (*kernel)(Types...)) {
    auto bind = [kernel](void **arguments) { return bound(kernel, arguments, std::index_sequence_for<Types...>()); };
    return {name, {sizeof(Types)...}, bind};
}

#define ENTRY(NAME) entry(#NAME, NAME)
