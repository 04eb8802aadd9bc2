#!/usr/bin/env python3
"""Measures the speed, WASI conformance and determinism of the virtual machine.

    cargo build --release -p matrixai-vm --example measure
    python3 bench/vm.py speed RUNNER
    python3 bench/vm.py conformance RUNNER --suite DIRECTORY
    python3 bench/vm.py agree RUNNER RUNNER... [--suite DIRECTORY] [--module FILE]...

A RUNNER is the command that starts a build of the example, such as target/release/examples/measure. It may start with an emulator.
DIRECTORY is a checkout of the branch prod/testsuite-base of WebAssembly/wasi-testsuite, which has the compiled tests.
`speed` and `agree` need clang with a WASI C library, and `speed` also needs the Python package wasmtime.
The exit status is 1 if a test fails unexpectedly, two results differ or the matrix product misses its target.
"""

import argparse
import importlib
import json
import shlex
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
WORKLOADS = "bench/vm_workloads.c"
MATMUL = "deploy/examples/matmul.c"
WASI = "--target=wasm32-wasi"
# Each time is the best of this many runs. The competitors alternate, because the speed of a shared CPU drifts.
RUNS = 5
# These tables give the number of rounds of each workload, and of products of each size.
INTERPRETED = {"mandelbrot": 50, "sieve": 100, "sort": 10}
HOST_CALLS = {"file-io": 1000, "directories": 100_000, "entropy": 200_000, "int8-product": 50}
PRODUCTS = {64: 50_000, 256: 1000, 1024: 40}
PRODUCT_TARGET = 0.8
KNOWN_FAILURES = {"sock_shutdown-invalid_fd": "It expects descriptor 3 to be closed, but the working directory is always preopened."}


def build(source: str, output: Path, *options: str) -> str:
    subprocess.run(["clang", "-O2", "-ffp-contract=off", "-Isdk/c", *options, source, "-o", output], cwd=ROOT, check=True)
    return str(output)


def execute(runner: str, *arguments: object) -> dict[str, Any]:
    return dict(json.loads(subprocess.check_output([*shlex.split(runner), *map(str, arguments)])))


def text(result: dict[str, Any], stream: str) -> str:
    return bytes.fromhex(result[stream]).decode(errors="replace")


def fastest(results: list[dict[str, Any]]) -> dict[str, Any]:
    if any(result["ending"] != "Exit(0)" for result in results):
        sys.exit(f"A workload failed: {results}")
    return min(results, key=lambda result: result["seconds"])


def fuel_rate(result: dict[str, Any]) -> str:
    return f"{result['fuel'] / result['seconds'] / 1e9:.1f} billion fuel/s"


def run_native(command: list[str]) -> tuple[float, str]:
    started = time.perf_counter()
    output = subprocess.check_output(command, text=True)
    return time.perf_counter() - started, output


def run_wasmtime(command: list[str], output: Path) -> tuple[float, str]:
    """Runs a module with wasmtime's defaults, which meter no fuel. The time excludes compilation."""
    wasmtime = importlib.import_module("wasmtime")
    store, config = wasmtime.Store(), wasmtime.WasiConfig()
    config.argv, config.stdout_file = command, str(output)
    store.set_wasi(config)
    linker = wasmtime.Linker(store.engine)
    linker.define_wasi()
    start = linker.instantiate(store, wasmtime.Module.from_file(store.engine, command[0])).exports(store)["_start"]
    started = time.perf_counter()
    start(store)
    return time.perf_counter() - started, output.read_text()


def interpreter_speed(runner: str, work: Path) -> bool:
    wasm, program = build(WORKLOADS, work / "plain.wasm", WASI), build(WORKLOADS, work / "native")
    passed = True
    for name, rounds in INTERPRETED.items():
        ours, native, compiled = [], [], []
        for _ in range(RUNS):
            ours.append(execute(runner, wasm, name, rounds))
            native.append(run_native([program, name, str(rounds)]))
            compiled.append(run_wasmtime([wasm, name, str(rounds)], work / "stdout"))
        best = fastest(ours)
        same = all(output == text(best, "stdout") for _, output in native + compiled)
        passed &= same
        print(
            f"{name}: {best['seconds']:.2f} s, {best['seconds'] / min(native)[0]:.1f} times native, "
            f"{best['seconds'] / min(compiled)[0]:.1f} times wasmtime, {fuel_rate(best)}, same output: {same}"
        )
    return passed


def host_function_speed(runner: str, work: Path) -> bool:
    wasm = build(WORKLOADS, work / "host.wasm", WASI, "-DHOST_KERNELS")
    for name, rounds in HOST_CALLS.items():
        print(f"{name}: {fuel_rate(fastest([execute(runner, wasm, name, rounds) for _ in range(RUNS)]))}")
    wasm, passed = build(MATMUL, work / "matmul.wasm", WASI), True
    for size, repeats in PRODUCTS.items():
        ours, native = [], []
        for _ in range(RUNS):
            ours.append(execute(runner, wasm, size, repeats))
            native.append(execute(runner, "--native-matmul", size, repeats))
        best = fastest(ours)
        ratio = min(result["seconds"] for result in native) / best["seconds"]
        same = text(best, "stdout").split()[-1] == native[0]["trace"]
        passed &= same and ratio >= PRODUCT_TARGET
        gflops = 2 * size**3 * repeats / best["seconds"] / 1e9
        print(f"f32 product of size {size}: {gflops:.0f} GFLOP/s, {ratio:.2f} of native, {fuel_rate(best)}, same output: {same}")
    return passed


def suite_tests(suite: Path) -> list[tuple[Path, list[str], dict[str, Any]]]:
    """Returns the module, the runner's arguments and the specification of every preview 1 test."""
    tests = []
    for wasm in sorted(suite.glob("tests/*/testsuite/wasm32-wasip1/*.wasm")):
        file = wasm.with_suffix(".json")
        specification = json.loads(file.read_text()) if file.exists() else {}
        if unknown := specification.keys() - {"root", "env", "args", "exit_code", "stdout", "stderr"}:
            sys.exit(f"{file} has keys that this script does not implement: {sorted(unknown)}")
        options = ["--directory", str(wasm.parent / specification["root"])] if "root" in specification else []
        for name, value in specification.get("env", {}).items():
            options += ["--env", f"{name}={value}"]
        tests.append((wasm, [*options, str(wasm), *specification.get("args", [])], specification))
    if not tests:
        sys.exit(f"{suite} has no compiled tests. Check out the branch prod/testsuite-base.")
    return tests


def conformance(runner: str, suite: Path) -> bool:
    tests, passed, known = suite_tests(suite), 0, 0
    for wasm, arguments, specification in tests:
        result = execute(runner, *arguments)
        streams = specification.keys() & {"stdout", "stderr"}
        printed = all(text(result, stream) == specification[stream] for stream in streams)
        if printed and result["ending"] == f"Exit({specification.get('exit_code', 0)})":
            passed += 1
        elif wasm.stem in KNOWN_FAILURES:
            known += 1
            print(f"KNOWN FAILURE {wasm.stem}: {KNOWN_FAILURES[wasm.stem]}")
        else:
            print(f"FAILED {wasm.stem}: {result['ending']}\n{text(result, 'stderr')}")
    print(f"{passed} of {len(tests)} tests passed.")
    return passed + known == len(tests)


def agree(runners: list[str], cases: list[list[str]], work: Path) -> bool:
    wasm = build(WORKLOADS, work / "host.wasm", WASI, "-DHOST_KERNELS")
    cases = [
        *cases,
        *([wasm, name, "1"] for name in INTERPRETED | HOST_CALLS),
        [build("deploy/examples/pi.c", work / "pi.wasm", WASI), "100000"],
        [build(MATMUL, work / "matmul.wasm", WASI), "300"],
        [build("compute/vm/tests/programs/products.c", work / "products.wasm", WASI)],
    ]
    same = 0
    for case in cases:
        results = [execute(runner, *case) | {"seconds": 0} for runner in runners]
        if all(result == results[0] for result in results):
            same += 1
        else:
            print(f"DIFFERENT {shlex.join(case)}: {results}")
    print(f"{same} of {len(cases)} programs had the same ending, fuel, output, files and memory on {len(runners)} builds.")
    return same == len(cases)


def main() -> bool:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("command", choices=["speed", "conformance", "agree"])
    parser.add_argument("runners", nargs="+", metavar="RUNNER")
    parser.add_argument("--suite", type=Path, metavar="DIRECTORY", help="the WASI test suite")
    parser.add_argument("--module", action="append", default=[], metavar="FILE", help="another module for `agree` to run")
    options = parser.parse_args()
    if (len(options.runners) > 1) != (options.command == "agree"):
        parser.error("`agree` needs at least two runners, and the other commands need exactly one")
    runner = options.runners[0]
    if options.command == "conformance":
        return conformance(runner, options.suite or parser.error("`conformance` needs --suite"))
    with tempfile.TemporaryDirectory() as work:
        if options.command == "speed":
            return interpreter_speed(runner, Path(work)) & host_function_speed(runner, Path(work))
        cases = [arguments for _, arguments, _ in suite_tests(options.suite)] if options.suite else []
        return agree(options.runners, cases + [[module] for module in options.module], Path(work))


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
