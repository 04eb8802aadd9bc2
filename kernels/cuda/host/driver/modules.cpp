// The calls that load modules and find their kernels.
#include "faults.h"
#include <cstdio>

namespace driver {
namespace {
constexpr int MAX_DYNAMIC_SHARED_SIZE_BYTES = 8;

struct LoadedModule {
    Device *device;
    ptx::Module *code;
    std::map<ptx::Text, Function> functions;
};
} // namespace

API cuModuleLoadDataEx(LoadedModule **module, const char *text, unsigned, void *, void *) try {
    LOCKED;
    if (!current) return INVALID_CONTEXT;
    ptx::Module &code = ptx::load(text);
    Faults faults;
    // A real Ampere also runs Turing's drilling kernels, but the mock does not, so that loading the wrong PTX is detected.
    bool is_portable = false;
    for (auto &[name, kernel] : code.kernels) {
        if (faults.has("ptx " + kernel.name)) return INVALID_PTX;
        is_portable |= ptx::starts_with(name, "exact_");
    }
    bool is_of_generation = (code.target >= 80) == (current->major >= 8);
    if (code.target > current->major * 10 + current->minor || (!is_of_generation && !is_portable)) return NO_BINARY;
    return *module = new LoadedModule{current, &code, {}}, OK;
} catch (const Failure &failure) {
    fprintf(stderr, "mock GPU: cannot load a module: %s\n", failure.reason.c_str());
    return failure.code;
}
API cuModuleUnload(LoadedModule *module) { return delete module, OK; }
API cuModuleGetFunction(Function **function, LoadedModule *module, const char *name) {
    LOCKED;
    auto found = module->code->kernels.find(name);
    if (found == module->code->kernels.end()) return NOT_FOUND;
    return *function = &module->functions.try_emplace(found->first, Function{module->device, &found->second}).first->second, OK;
}
API cuFuncSetAttribute(Function *function, int attribute, int value) {
    LOCKED;
    size_t bytes_max = (function->device->major >= 8 ? 99 : 64) << 10;
    if (attribute != MAX_DYNAMIC_SHARED_SIZE_BYTES || (size_t)value > bytes_max) return INVALID_VALUE;
    return function->shared_bytes = value, OK;
}
} // namespace driver
