"""The programs for Windows and Arm compute the bits of the program for Linux on x86-64, and no worker starts with other bits."""

import dataclasses
import json
import os
import subprocess
from pathlib import Path

import bits
import pytest
from network import Network
from programs import Program
from tiny_models import TinyModel, tiny_models, write_tokenizer

MOCK_SOURCES = Path(__file__).parents[2] / "kernels/cuda/host"
MODELS = {model.name: model for model in tiny_models()}
# This library makes the CPU flush subnormal numbers to zero, as one that an older GCC has built with -ffast-math does.
FLUSHING_LIBRARY = "__attribute__((constructor)) static void flush(void) { __builtin_ia32_ldmxcsr(__builtin_ia32_stmxcsr() | 0x8040); }"

on_each_platform = pytest.mark.parametrize("other", ["windows", "arm"], indirect=True)


@pytest.fixture
def other(request: pytest.FixtureRequest) -> Program:
    program: Program = request.getfixturevalue(request.param)
    return program


@pytest.fixture(scope="module")
def tokenizer(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("tokenizer")
    return write_tokenizer(Program([os.path.abspath(os.environ["MATRIXAI_BIN"])], directory), directory)


@pytest.fixture(scope="module")
def mock_dll(wine: None, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Builds the mock driver for Windows as `kernels/src/gpu/mock/build.rs` does, because Wine has no compiler."""
    directory = tmp_path_factory.mktemp("mock driver")
    compiler = ["x86_64-w64-mingw32-g++", f"@{MOCK_SOURCES / 'flags'}", f"@{MOCK_SOURCES / 'flags-dll'}"]
    parts = {"machine": "-O3", "ptx": "-O1", "driver": "-O0", "system": "-O0"}
    for part, level in parts.items():
        (directory / f"{part}.cpp").write_text("".join(f'#include "{file}"\n' for file in sorted((MOCK_SOURCES / part).glob("*.cpp"))))
        subprocess.run([*compiler, level, "-c", f"{part}.cpp"], cwd=directory, check=True)
    subprocess.run([*compiler, "-shared", *(f"{part}.o" for part in parts), "-o", "nvcuda.dll"], cwd=directory, check=True)
    return directory / "nvcuda.dll"


def with_variables(program: Program, **variables: str) -> Program:
    return dataclasses.replace(program, variables=variables)


@on_each_platform
def test_every_code_path_gives_the_known_answers(linux: Program, other: Program) -> None:
    other.text("drill", "selftest")
    expected, found = bits.known_answers(linux), bits.known_answers(other)
    assert found.keys() == expected.keys()
    for test, paths in found.items():
        assert len({*paths.values(), *expected[test].values()}) == 1, (test, paths, expected[test])
    fast = set(expected["row-wise functions"]) - {"avx512-amx"} if other.is_windows else {"neon", "portable"}
    assert set(found["row-wise functions"]) == fast


@on_each_platform
def test_work_units_have_the_same_digests(linux: Program, other: Program) -> None:
    assert bits.work_units(other) == bits.work_units(linux)


@on_each_platform
@pytest.mark.parametrize("model", MODELS.values(), ids=MODELS.keys())
def test_a_family_answers_and_trains_alike(linux: Program, other: Program, model: TinyModel, tokenizer: Path, tmp_path: Path) -> None:
    model.write(tmp_path / "model", tokenizer)
    expected = bits.family(linux, model, tmp_path / "model")
    assert bits.family(other, model, tmp_path / "model") == expected
    assert len(set(expected.values())) == len(expected), "each precision and each request has results of its own"


def test_a_worker_with_wrong_arithmetic_refuses_to_start(linux: Program, network: Network) -> None:
    library = linux.home / "flushing.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-", "-o", library], input=FLUSHING_LIBRARY.encode(), check=True)
    faulty = with_variables(linux, LD_PRELOAD=str(library))
    tested = faulty.attempt("drill", "selftest")
    assert tested.returncode != 0 and b"WRONG" in tested.stdout
    with pytest.raises(AssertionError, match="this machine computes wrong results"):
        network.add_worker("owner", faulty)
    assert network.processes["worker-owner"].wait() != 0
    assert network.market() == []


def test_the_driver_is_loaded_only_from_the_system_directory(windows: Program, mock_dll: Path) -> None:
    (windows.home / "nvcuda.dll").symlink_to(mock_dll)
    planted = with_variables(windows, WINEPATH=windows.path(mock_dll.parent)).attempt("drill", "selftest", "--gpu")
    assert planted.returncode != 0 and b"no GPU found" in planted.stderr

    installed = Path(os.environ["WINEPREFIX"], "drive_c/windows/system32/nvcuda.dll")
    installed.symlink_to(mock_dll)
    try:
        unit = ["drill", "digest", "igemm", "--params=64,64,64,1", f"--seed={'5a' * 32}"]
        assert windows.json(*unit, "--device=gpu")["digest"] == windows.json(*unit, "--device=reference")["digest"]
    finally:
        installed.unlink()


def test_the_mock_gpu_passes_its_self_test(windows: Program, mock_dll: Path) -> None:
    with_variables(windows, MATRIXAI_MOCK_GPU=windows.path(mock_dll)).text("drill", "selftest", "--gpu", "--mock", "--report=report.json")
    devices = json.loads((windows.home / "report.json").read_text())["devices"]
    assert [device["capability"] for device in devices] == ["7.5", "8.6"]
    assert all(device["models"] and all(test["agrees"] for test in device["models"] + device["agreement"]) for device in devices)


def test_the_mock_gpu_answers_and_trains_like_a_linux_cpu(linux: Program, windows: Program, mock_dll: Path, tokenizer: Path, tmp_path: Path) -> None:
    model, with_gpu = tmp_path / "model", with_variables(windows, MATRIXAI_MOCK_GPU=windows.path(mock_dll))
    MODELS["llama3"].write(model, tokenizer)
    assert bits.answers(with_gpu, model, "cuda:1") == bits.answers(linux, model)
    assert bits.training(with_gpu, model, "--precision=int8", "cuda:1") == bits.training(linux, model, "--precision=int8")
