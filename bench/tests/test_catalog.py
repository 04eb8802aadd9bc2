"""Tests that the real catalog, the stored results and the documents agree."""

import re
from pathlib import Path

import pytest

from bench.figures import record, results, tables
from bench.figures.catalog import BENCHMARKS
from bench.figures.model import Output

ROOT = Path(__file__).resolve().parents[2]
LORA_SPEED = """| model | steps | int8 | f32, older | PyTorch | over older | over PyTorch |
| 135M | 6 of 2 x 256 | 406.0 | 224.0 | 126.0 in float32, 233.0 in bfloat16 | 1.81 | 1.74 |
| 135M | 2 of 1 x 2048 | 214.0 | 146.0 | 132.0 in bfloat16 | 1.46 | 1.62 |
| 1.1B | 2 of 2 x 256 | 67.3 | 34.7 | 49.9 in bfloat16 | 1.94 | 1.35 |"""
# These samples imitate the benchmarks that print text instead of JSON. Each has the values of its figures, in the catalog's order.
SAMPLES: dict[str, tuple[str, list[object]]] = {
    "tolerance": ("load-tolerant.per_s: 8,881 (8,000 to 9,000) -> 4,818 (4,000 to 5,000), ratio 0.54\njobs-tolerant.jobs_per_s: 3 (3 to 3) -> 2 (2 to 2), ratio 0.56",
                  [0.54, 0.56]),
    "shared-input": ("The coordinators sent 1.10 times the input.", [1.1]),
    "tables": ("iris 95.30 %  scikit-learn 95.50 %  difference -0.20\nmean difference -0.36 points over 25 seeds each", [-0.36]),
    "pytorch": ("""| GPT-2 124M, full | 10 of 4 x 64 | 21.3 | 120 | 63 | 1.90 | 0.000010 in 3 steps | 61ba499d, as defined |
| SmolLM2-135M, LoRA | 5 of 4 x 64 | 9.6 | 134 | 100 | 1.34 | 0.000010 in 5 steps |  |
| 10.8 M, full | 10 of 4 x 128 | 4.6 | 1105 | 1042 | 1.06 | 0.000010 in 10 steps |  |""", [1.34, 1.06, 21.3]),
    "round-losses": ("3,4,3,1,0,carried: 0.5940\n1,4,1,1,0: 0.3500\n3,4,3,1,0: 0.5830", [0.35, 0.583, 0.594]),
    "int8-vnni": (LORA_SPEED, [1.81, 1.46, 1.74]),
    "int8-loss": ("| a/b | 1 | 3.0 | 2.0 | 2.0 | 1.0010 |\n| a/b | 2 | 3.0 | 2.0 | 1.9 | 0.9820 |\n| a/b | mean | | | | 0.5 |", [[0.982, 1.001]]),
    "steps-simulated": ("""| LoRA, 135 M | 16 | 1.0 | 2.0 | 3.0 | 2.4 (12) | 1.1 (2) | 2.2 (2) | step |
| LoRA, 135 M | 64 | 1.0 | 2.0 | 3.0 | 4.5 (12) | 1.2 (2) | 2.2 (2) | step |
| full, 10 M | 64 | 1.0 | 2.0 | 3.0 | 0.9 (8) | 1.4 (8) | 2.2 (2) | rounds |""", [4.5, 0.9, 1.4]),
    "grpo-gain": ("seed 1: from 0.055 to 0.980 in 105 s, with 9 equal\nseed 2: from 0.055 to 0.380 in 119 s, with 9 equal", [[0.38, 0.98]]),
    "grpo-reward": ("| seed | MatrixAI |\n| 1 | 0.430 | 50 | 3000 | 0.450 | 300 |\n| 2 | 0.630 | 50 | 3000 | 0.640 | 300 |", [[0.43, 0.63]]),
    "grpo-speed": ("MatrixAI in f32: 13.6 s, 6.60 times as fast\nMatrixAI in int8: 10.2 s, 8.80 times as fast", [6.6]),
    "dpo": ("largest difference from it: 0.43 % for f32, 7.70 % for int8, 2.00 % for trl in bfloat16", [0.43, 7.7]),
    "gemm": ("""avx512, 1 threads, igemm: 91.0 Gop/s, oneDNN 100.0 saturated, ratio 0.91
avx512, 1 threads, fgemm fma=1: 94.0 Gop/s, OpenBLAS 100.0 , ratio 0.94
avx512, 2 threads, igemm: 97.0 Gop/s, oneDNN 100.0 saturated, ratio 0.97
avx2, 1 threads, igemm: 50.0 Gop/s, oneDNN 100.0 saturated, ratio 0.50""", [[0.91, 0.97], 0.94]),
    "campaign": ("1 of 300 honest trainings failed a check\n\n2 of 460 forged chains were accepted", [1, 2]),
    "vm": ("""mandelbrot: 1.00 s, 13.8 times native, 3.9 times wasmtime, 1.3 billion fuel/s, same output: True
sort: 1.00 s, 34.0 times native, 7.5 times wasmtime, 0.8 billion fuel/s, same output: True
files: 3.0 billion fuel/s
f32 product of size 64: 31 GFLOP/s, 0.76 of native, 1.7 billion fuel/s, same output: True""", [13.8, 34, [0.8, 1.3], 0.76]),
    "vm-agreement": ("82 of 83 programs had the same ending, fuel, output, files and memory on 4 builds.", [82]),
}


def test_the_documents_show_the_stored_results() -> None:
    assert not list(tables.outdated(ROOT, BENCHMARKS)), "Run `python3 -m bench.figures generate`."


def test_names_are_unique_and_every_stored_result_has_a_figure() -> None:
    figures = [(benchmark.name, figure.name) for benchmark in BENCHMARKS for figure in benchmark.figures]
    assert len(set(figures)) == len(figures) and len({benchmark.name for benchmark in BENCHMARKS}) == len(BENCHMARKS)
    assert set((ROOT / results.DIRECTORY).iterdir()) <= {results.path(ROOT, benchmark) for benchmark in BENCHMARKS}
    assert {(benchmark.name, name) for benchmark in BENCHMARKS for name in results.load(ROOT, benchmark)} <= set(figures)


def test_every_result_names_its_origin() -> None:
    for row in tables.rows(ROOT, BENCHMARKS):
        if result := row.result:
            commit = r"[0-9a-f]{8}(\.\.[0-9a-f]{8})?" if result.get("transcribed") else "[0-9a-f]{8}"
            assert re.fullmatch(commit, result["commit"]) and result["command"], row.benchmark.name
            assert result["cpu"] or result.get("transcribed"), row.benchmark.name


def test_about_fifteen_figures_are_measured_for_each_release() -> None:
    assert 12 <= sum(figure.headline for benchmark in BENCHMARKS for figure in benchmark.figures) <= 18


def test_the_code_of_every_benchmark_exists() -> None:
    assert not [path for benchmark in BENCHMARKS for path in benchmark.code if not (ROOT / path).exists()]


def test_the_page_describes_every_variable() -> None:
    page = (ROOT / tables.PAGE).read_text(encoding="utf-8")
    assert not [name for benchmark in BENCHMARKS for name in record.variables(benchmark) - record.OWN_VARIABLES if f"`{name}`" not in page]


@pytest.mark.parametrize("name", SAMPLES)
def test_figures_are_read_from_text(name: str) -> None:
    text, expected = SAMPLES[name]
    figures = next(benchmark.figures for benchmark in BENCHMARKS if benchmark.name == name)
    assert [record.read(figure, [Output(text)]) for figure in figures] == [value if isinstance(value, list) else [value, value] for value in expected]
    assert all(figure.note(Output(text)) for figure in figures if figure.note)
