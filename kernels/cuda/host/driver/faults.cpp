#include "faults.h"
#include <algorithm>
#include <fstream>

namespace driver {
Faults::Faults() {
    static const std::string path = beside_library("fault");
    std::ifstream file(path);
    for (std::string line; std::getline(file, line);) lines.push_back(line);
}

bool Faults::has(const std::string &line) const { return std::find(lines.begin(), lines.end(), line) != lines.end(); }

std::optional<u64> Faults::number(const std::string &kind) const {
    for (const std::string &line : lines)
        if (ptx::starts_with(line, kind + ' ')) return strtoull(&line[kind.size()], nullptr, 10);
    return {};
}

bool Faults::matches(const std::string &kind, const interpreter::Launch &launch) const {
    return std::any_of(lines.begin(), lines.end(), [&](const std::string &line) {
        std::vector<ptx::Text> words = ptx::split(line, " ");
        return words.size() >= 2 && words[0] == kind && ptx::starts_with(launch.kernel->name, words[1]) &&
               (words.size() == 2 || launch.blocks() >= strtoull(words[2].data(), nullptr, 10));
    });
}
} // namespace driver
