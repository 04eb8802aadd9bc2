// If a file named `counters` exists beside the library, each synchronisation replaces it with the totals so far.
//
// Its first line has the bytes uploaded, bytes downloaded, device allocations, synchronisations, launches by the host and updates
// of graph nodes. Each further line has a kernel's name and its `Counts`.
#include "driver.h"
#include <fstream>

namespace driver {
int synchronised(Device *device) {
    static const std::string path = beside_library("counters");
    counters.synchronisations++;
    if (!std::ifstream(path)) return device->error;
    std::ofstream file(path);
    file << counters.uploaded << ' ' << counters.downloaded << ' ' << counters.allocations << ' ' << counters.synchronisations << ' '
         << counters.launches << ' ' << counters.node_updates << '\n';
    for (auto &[name, of] : counters.kernels)
        file << name << ' ' << of.launches << ' ' << of.instructions << ' ' << of.sectors_read << ' ' << of.sectors_written << ' '
             << of.bank_conflicts << '\n';
    return device->error;
}
} // namespace driver
