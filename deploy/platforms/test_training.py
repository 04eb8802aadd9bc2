"""Fine-tunes across platforms give the adapter of `--here` on Linux, with a proof that needs no cluster."""

import json
from pathlib import Path

from network import Network
from programs import Program

CHATS = [{"prompt": f"What is {number} and one?", "completion": str(number + 1)} for number in range(48)]


def write_chats(program: Program, line_end: str) -> None:
    (program.home / "chats.jsonl").write_bytes("".join(json.dumps(chat) + line_end for chat in CHATS).encode())


def adapter(directory: Path) -> bytes:
    return (directory / "adapter_model.safetensors").read_bytes()


def fine_tune(network: Network, linux: Program, other: Program, workers: list[Program]) -> None:
    """Trains on all of the workers, from the other platform's client."""
    write_chats(linux, "\n")
    write_chats(other, "\r\n" if other.is_windows else "\n")
    size = ["--layers=2", "--width=32", "--vocabulary=257", "--sequence=96", "--steps=10", "--batch=2"]
    linux.json("train", "--here", "--threads=1", "--data=chats.jsonl", "--out=base", *size)
    base = linux.home / "base"
    training = ["train", "--data=chats.jsonl", "--steps=6", "--batch=6", "--seed=1", "--sync=step"]
    linux.json(*training, f"--model={base}", "--here", "--out=here")

    machines = {f"owner{number}": network.add_worker(f"owner{number}", program) for number, program in enumerate(workers)}
    network.offer(machines)
    rented = [f"--model={other.path(base)}", f"--machines={len(workers)}", "--budget=20", "--yes", "--out=rented"]
    network.run("buyer", *training, *rented, program=other)
    assert adapter(other.home / "rented") == adapter(linux.home / "here")

    receipt = json.loads((other.home / "rented" / "receipt.json").read_text())
    paid = {row["machine"] for row in receipt["shares"] if row["tasks"] > 0}
    assert paid == set(machines.values())

    for process in network.processes.values():
        process.kill()
        process.wait()
    other.text("proof", "verify", "--all", "rented")
    linux.text("proof", "verify", "--all", str(other.home / "rented"))
    damaged = bytearray(adapter(other.home / "rented"))
    damaged[-1] ^= 1
    (other.home / "rented" / "adapter_model.safetensors").write_bytes(damaged)
    assert other.attempt("proof", "verify", "rented").returncode != 0


def test_a_windows_client_fine_tunes_on_windows_and_linux(network: Network, linux: Program, windows: Program) -> None:
    fine_tune(network, linux, windows, [windows, linux, linux])


def test_arm_workers_fine_tune_the_adapter_of_x86(network: Network, linux: Program, arm: Program) -> None:
    # An emulated worker is about thirty times slower than a native one, so it would get no share of a step beside one.
    fine_tune(network, linux, arm, [arm, arm])
