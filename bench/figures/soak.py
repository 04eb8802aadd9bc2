"""The figures of the soak test, which `bench/soak.py` measures."""

import re
from operator import itemgetter

from .model import Benchmark, Figure, Output, span


def growth_percent(output: Output, process: str) -> list[float]:
    return span(percent for name, percent in output["memory_growth_percent"].items() if name.startswith(process))


def soak_note(output: Output) -> str:
    return ", ".join([f"{sum(output['faults'].values()):,} faults", *(f"without the {part}" for part in output["omitted"])])


def reserve_note(output: Output) -> str:
    if "backed network" in output["omitted"]:
        return "without a reserve contract"
    return f"{output['reserve']['pay_ins']:,} pay-ins, {output['reserve']['withdrawals']:,} withdrawals"


def soak_violations(output: Output, of_growth: bool) -> int:
    return sum(bool(re.fullmatch(r"the \w+ of \S+ grew from .*", text)) == of_growth for text in output["violations"])


def soak_benchmark(cluster_code: tuple[str, ...]) -> Benchmark:
    """Returns the benchmark. `cluster_code` has the directories on which every benchmark of a whole cluster depends."""
    command = ("deploy/chain/build.sh && cargo build --release -p matrixai --example lying_coordinator"
               " && sudo env PATH=$PATH HOME=$HOME python3 bench/soak.py $MATRIXAI")
    code = (*cluster_code, "proto/chain", "cli/sender", "deploy/chain", "sdk/python/src")
    return Benchmark("soak", "many-jobs-under-faults", command, code, [
        Figure("money", "Money created or lost, including the reserve contract", itemgetter("money_created_or_lost_mai"), "MAI", at_most=0, note=reserve_note),
        Figure("commands", "Acknowledged commands lost", itemgetter("acknowledged_commands_lost"), at_most=0),
        Figure("results", "Wrong results", itemgetter("wrong_results"), at_most=0,
               note=lambda o: f"{sum(of.get('right', 0) for kind, of in o['outcomes'].items() if kind != 'transfer'):,} right"),
        Figure("providers", "Money lost by honest providers", itemgetter("money_lost_by_honest_providers_mai"), "MAI", at_most=0),
        Figure("violations", "Violations concerning money, results or convictions", lambda o: soak_violations(o, False), at_most=0, note=soak_note),
        Figure("growth", "Measures of memory, threads and open files that grew by over 5 %", lambda o: soak_violations(o, True), at_most=0,
               note=lambda o: f"of {len(o['growth'])}"),
        Figure("coordinator", "Growth of a coordinator's memory", lambda o: growth_percent(o, "coordinator"), "%", at_most=5),
        Figure("worker", "Growth of a worker's memory", lambda o: growth_percent(o, "worker"), "%", at_most=5),
    ], reports_misses=True)
