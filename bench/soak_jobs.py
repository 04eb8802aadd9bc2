"""The jobs of soak.py. Each kind has its own buyer, and raises WrongResult if its result differs from the reference."""

import hashlib
import json
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

from soak_cluster import ROOT, Cluster, call

TASKS = 4
TRAINING = "train --data example:stories --layers 1 --width 32 --heads 2 --inner 64 --steps 12 --batch 4 --sync step --seed 1"
INFERENCE = "infer --model model --input prompts.txt --max-tokens 8"
RENT = "--budget 1 --yes"


class WrongResult(Exception):
    pass


def expect(got: object, wanted: object) -> None:
    if got != wanted:
        raise WrongResult(f"expected {wanted!r}, got {got!r}")


def digest(path: Path) -> str:
    return hashlib.sha256(path.read_bytes()).hexdigest()


def answers(directory: Path) -> dict[str, Any]:
    lines = map(json.loads, (directory / "output.jsonl").read_text().splitlines())
    return {line["custom_id"]: line["response"]["body"]["choices"] for line in lines}


def outputs(job: Any) -> list[str]:
    return [task["stdout"] for task in sorted(job["results"], key=lambda task: int(task["task"]))]


class Jobs:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.home = cluster, cluster.home
        kinds = [self.array, self.verified, self.wasm, self.encrypted, self.training, self.inference, self.table]
        self.kinds: dict[str, Callable[[int], None]] = {kind.__name__: kind for kind in kinds}
        for buyer in self.kinds:
            cluster.run("account new", key=buyer)
            cluster.run("faucet 100", key=buyer)
        (self.home / "prompts.txt").write_text("Once upon a time\nThe little\nOne day\n")
        cluster.run(f"{TRAINING} --here --out model", key="training")
        cluster.run(f"{INFERENCE} --here --out answers", key="inference")
        source = '#include <stdio.h>\n#include <stdlib.h>\nint main(int n, char **a) { printf("%d\\n", atoi(a[1]) * atoi(a[2])); }'
        call("clang", "--target=wasm32-wasi", "-O2", "-x", "c", "-", "-o", self.home / "product.wasm", stdin=source.encode())
        shutil.copy(ROOT / "deploy/examples/digits.csv.gz", self.home)
        table = (ROOT / "deploy/examples/digits.toml").read_text()
        for old, new in [("[192, 64]", "[16]"), ("virtual_workers = 28", "virtual_workers = 4"), ("rounds = 12", "rounds = 3"), ("0.93", "0.5"), ("machines = 3", "machines = 2")]:
            table = table.replace(old, new)
        (self.home / "digits.toml").write_text(table)
        self.table_model: str | None = None

    def array(self, turn: int) -> None:
        job = self.cluster.run(f"run {RENT} --tasks {TASKS} -- sh -c", f"sleep 2; echo {turn} {{index}}", key="array")
        expect(outputs(job), [f"{turn} {index}\n" for index in range(TASKS)])

    def verified(self, turn: int) -> None:
        job = self.cluster.run(f"run {RENT} --verify 100% --require-check --tasks {TASKS} -- sh -c", f"echo {turn} {{index}} | sha1sum", key="verified")
        expect(outputs(job), [hashlib.sha1(f"{turn} {index}\n".encode()).hexdigest() + "  -\n" for index in range(TASKS)])

    def wasm(self, turn: int) -> None:
        job = self.cluster.run(f"run {RENT} --wasm product.wasm --tasks {TASKS} -- {turn} {{index}}", key="wasm")
        expect(outputs(job), [f"{turn * index}\n" for index in range(TASKS)])

    def encrypted(self, turn: int) -> None:
        data = hashlib.shake_128(str(turn).encode()).digest(1 << 20)
        (self.home / "secret").write_bytes(data)
        owners = ",".join(node.owner for node in self.cluster.workers)
        job = self.cluster.run(f"run {RENT} --trust {owners} --input secret -- sha256sum secret", key="encrypted")
        expect(outputs(job), [f"{hashlib.sha256(data).hexdigest()}  secret\n"])

    def training(self, turn: int) -> None:
        out = self.home / f"model-{turn}"
        self.cluster.run(f"{TRAINING} {RENT} --machines 2 --out {out}", key="training")
        expect(digest(out / "model.safetensors"), digest(self.home / "model/model.safetensors"))
        shutil.rmtree(out)

    def inference(self, turn: int) -> None:
        out = self.home / f"answers-{turn}"
        self.cluster.run(f"{INFERENCE} {RENT} --machines 2 --out {out}", key="inference")
        expect(answers(out), answers(self.home / "answers"))
        shutil.rmtree(out)

    def table(self, _: int) -> None:
        """The first result is the reference, because every run must give the same bits."""
        job = self.cluster.run("job submit digits.toml --wait", key="table")
        self.table_model = self.table_model or job["model"]
        expect(job["model"], self.table_model)
