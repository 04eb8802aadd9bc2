// The calls for graphs of kernels. Each call copies the arguments that it is given, and the nodes of a graph run in a
// pseudo-random order that honours only their dependencies.
#include "faults.h"
#include <algorithm>

namespace driver {
namespace {
// A handle is a number that is never reused, so that the use of a destroyed object is an error and not a crash.
using Handle = u64;

struct Node {
    interpreter::Launch launch;
    std::vector<Handle> dependencies;
};

struct Graph {
    Device *device = nullptr;
    std::map<Handle, Node> nodes;
    // The graph from which an executable graph was instantiated.
    Handle origin = 0;
};

Handle last_handle;
std::map<Handle, Graph> graphs, executables;

bool is_refused(const std::string &call) { return Faults().has("refuse " + call); }

std::vector<const Node *> execution_order(const Graph &graph) {
    static u32 state = 1;
    std::map<Handle, size_t> unmet;
    std::multimap<Handle, Handle> dependants;
    std::vector<Handle> ready;
    for (auto &[handle, node] : graph.nodes) {
        if (!(unmet[handle] = node.dependencies.size())) ready.push_back(handle);
        for (Handle dependency : node.dependencies) dependants.emplace(dependency, handle);
    }
    std::vector<const Node *> order;
    while (!ready.empty()) {
        state = state * 1664525 + 1013904223;
        std::swap(ready[(state >> 16) % ready.size()], ready.back());
        Handle next = ready.back();
        ready.pop_back(), order.push_back(&graph.nodes.at(next));
        for (auto [edge, end] = dependants.equal_range(next); edge != end; ++edge)
            if (--unmet[edge->second] == 0) ready.push_back(edge->second);
    }
    return order;
}
} // namespace

API cuGraphCreate(Handle *graph, unsigned flags) {
    LOCKED;
    if (is_refused(__func__)) return INVALID_VALUE;
    if (flags) return INVALID_VALUE;
    return graphs[*graph = ++last_handle], OK;
}
API cuGraphAddKernelNode(Handle *node, Handle graph, const Handle *dependencies, size_t count, const LaunchRequest *request) {
    LOCKED;
    if (is_refused(__func__)) return INVALID_VALUE;
    if (!graphs.count(graph) || !request || (count && !dependencies)) return INVALID_VALUE;
    Graph &parent = graphs[graph];
    Node added = {{}, {dependencies, dependencies + count}};
    for (Handle dependency : added.dependencies)
        if (!parent.nodes.count(dependency) || std::count(dependencies, dependencies + count, dependency) > 1) return INVALID_VALUE;
    if (int error = prepare(*request, added.launch)) return error;
    if (parent.device && parent.device != current) return INVALID_VALUE;
    parent.device = current;
    return parent.nodes[*node = ++last_handle] = std::move(added), OK;
}
API cuGraphInstantiateWithFlags(Handle *executable, Handle graph, unsigned long long flags) {
    LOCKED;
    if (is_refused(__func__)) return INVALID_VALUE;
    if (!current) return INVALID_CONTEXT;
    if (!graphs.count(graph) || flags || (graphs[graph].device && graphs[graph].device != current)) return INVALID_VALUE;
    return executables[*executable = ++last_handle] = {current, graphs[graph].nodes, graph}, OK;
}
API cuGraphExecKernelNodeSetParams(Handle executable, Handle node, const LaunchRequest *request) {
    LOCKED;
    if (is_refused(__func__)) return INVALID_VALUE;
    if (!executables.count(executable) || !request) return INVALID_VALUE;
    Graph &graph = executables[executable];
    // A node belongs to the original graph, and its handle is valid only as long as that graph exists.
    if (!graphs.count(graph.origin) || !graph.nodes.count(node) || graph.device != current) return INVALID_VALUE;
    counters.node_updates++;
    return prepare(*request, graph.nodes[node].launch);
}
API cuGraphLaunch(Handle executable, Stream *stream) {
    LOCKED;
    if (is_refused(__func__)) return INVALID_VALUE;
    if (!executables.count(executable) || executables[executable].device != current) return INVALID_VALUE;
    counters.launches++;
    Faults faults;
    for (const Node *node : execution_order(executables[executable]))
        if (Result error = queue(stream, node->launch, faults)) return error;
    return OK;
}
API cuGraphExecDestroy(Handle executable) {
    LOCKED;
    return executables.erase(executable) ? OK : INVALID_VALUE;
}
API cuGraphDestroy(Handle graph) {
    LOCKED;
    return graphs.erase(graph) ? OK : INVALID_VALUE;
}
} // namespace driver
