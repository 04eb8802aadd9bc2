"""The figures of what a Windows worker takes from its PC's owner, which `bench/owner.py` measures."""

from .model import Benchmark, Figure, span

CODE = ("proto/platform", "proto/transport", "worker/src", "deploy/platforms")
STATES = ("online", "paused")


def command(cases: str) -> str:
    script = f"PYTHONPATH=deploy/platforms python3 bench/owner.py $MATRIXAI $MATRIXAI_WINDOWS_BIN {cases}"
    return f"bash -c '. deploy/platforms/wine.sh $SCRATCH/wine; {script}'"


OWNER_BENCHMARKS = [
    Benchmark("owner-input", "a-pcs-owner", command("drilling blocks training inference wasi"), (*CODE, "kernels", "compute"), [
        Figure("stop", "Time from the owner's input until the worker has stopped computing", lambda o: span(one["stop_s"] for one in o.objects()),
               "s", 1, at_most=2),
    ], runs=3),
    Benchmark("owner-idle", "a-pcs-owner", command("idle"), CODE, [
        Figure("memory", "Private memory of a Windows worker without work", lambda o: max(o[f"{state}_private_mib"] for state in STATES), "MiB",
               at_most=60, note=lambda o: f"resident under Wine: {o['online_resident_mib']:.0f} MiB"),
        Figure("cpu", "Its share of a core", lambda o: max(o[f"{state}_cpu_percent"] for state in STATES), "%", 2, at_most=0.5),
    ]),
]
