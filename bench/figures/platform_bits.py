"""The figures that compare the Windows program's results and speed with Linux, which `bench/platform_bits.py` measures."""

from .model import Benchmark, Figure, Output

CODE = ("kernels", "compute", "proto/platform", "deploy/platforms")


def command(measure: str) -> str:
    script = f"PYTHONPATH=deploy/platforms python3 bench/platform_bits.py {measure} $MATRIXAI $MATRIXAI_WINDOWS_BIN"
    return f"bash -c '. deploy/platforms/wine.sh $SCRATCH/wine; {script}'"


def relative_speed(work: str, text: str) -> Figure:
    def rates(output: Output) -> str:
        speeds, (lowest, *_, highest) = output[work], output[work]["ratios"]
        return f"{speeds['windows']:.0f} and {speeds['linux']:.0f} tokens/s; single pairs {lowest:.2f} to {highest:.2f}"

    return Figure(work, f"Speed of {text} under Wine relative to Linux", lambda o: o[work]["ratio"], digits=2, at_least=0.9, note=rates)


PLATFORM_BITS_BENCHMARKS = [
    Benchmark("windows-hashes", "results-and-speed-on-windows", command("hashes"), CODE, [
        Figure("different", "Known answers and hashes that differ between Windows and Linux", lambda o: len(o["different"]), at_most=0,
               note=lambda o: f"of {o['compared']}"),
    ]),
    Benchmark("windows-speed", "results-and-speed-on-windows", command("speed"), CODE, [
        relative_speed("training", "LoRA fine-tuning"),
        relative_speed("decoding", "decoding"),
    ]),
]
