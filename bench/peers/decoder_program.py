"""Reads log-probabilities, losses and gradients out of `matrixai serve --here` and `matrixai train --here`, for decoders.py."""

import contextlib
import dataclasses
import importlib
import json
import pathlib
import subprocess
import tempfile
import urllib.error
import urllib.request
from collections.abc import Iterator
from typing import Any

# The packages are imported dynamically, so that this file can be type-checked without installing them.
families, safetensors, torch = map(importlib.import_module, ["families", "safetensors.torch", "torch"])

ADAPTER_FILE = "adapter_model.safetensors"
ADAM_EPSILON = 1e-8
# This norm brings the elements of a tiny adapter's gradient close to AdamW's epsilon.
CLIP_NORM = 1e-6
PROBE_SCALE = 2.0**-14
TIMEOUT_S = 300


class ProgramError(Exception):
    """MatrixAI has refused a command or a request, or has crashed."""


@dataclasses.dataclass
class Server:
    base_url: str
    # The names of the base model and of its adapters.
    models: list[str]

    def complete(self, model: int, **fields: Any) -> list[list[float]]:
        """Returns the log-probabilities of each choice."""
        body = json.dumps({"model": self.models[model], "logprobs": 0} | fields).encode()
        request = urllib.request.Request(f"{self.base_url}/completions", body, {"Content-Type": "application/json"})
        try:
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=TIMEOUT_S) as response:
                return [choice["logprobs"]["token_logprobs"] for choice in json.load(response)["choices"]]
        except urllib.error.HTTPError as error:
            raise ProgramError(error.read().decode()) from error

    def scores(self, rows: Any, model: int = 0) -> Any:
        """Returns the log-probability of every token but the first in each row."""
        return torch.tensor([row[1:] for row in self.complete(model, prompt=rows.tolist(), max_tokens=0, echo=True)], dtype=torch.float64)

    def greedy_scores(self, prompt: Any, tokens: int) -> Any:
        """Returns the log-probabilities of the most likely continuation, which may end early."""
        return torch.tensor(self.complete(0, prompt=prompt.tolist(), max_tokens=tokens, temperature=0)[0], dtype=torch.float64)


@dataclasses.dataclass
class Program:
    binary: pathlib.Path
    # The working directory of the commands.
    home: pathlib.Path

    @contextlib.contextmanager
    def serve(self, options: str) -> Iterator[Server]:
        command = [str(self.binary), *f"serve --here --device cpu {options} --listen 127.0.0.1:0 --output json".split()]
        with tempfile.TemporaryFile("w+") as log, subprocess.Popen(command, cwd=self.home, stdout=subprocess.PIPE, stderr=log, text=True) as server:
            try:
                ready = families.first_json(server)
                if "base_url" not in ready:
                    raise ProgramError(json.dumps(ready))
                yield Server(ready["base_url"], ready["models"])
            except (SystemExit, OSError, ProgramError) as error:
                log.seek(0)
                raise ProgramError(f"serve {options}: {error} {log.read()}") from error
            finally:
                server.terminate()

    def train(self, options: str, out: str) -> Any:
        command = [str(self.binary), *f"train {options} --out {out} --output json".split()]
        done = subprocess.run(command, cwd=self.home, capture_output=True, text=True, check=False, timeout=TIMEOUT_S)
        if done.returncode:
            raise ProgramError(f"train {options}: {done.stdout} {done.stderr}")
        return json.loads(done.stdout)

    def adapter(self, directory: str) -> dict[str, Any]:
        return {name: tensor.double() for name, tensor in safetensors.load_file(self.home / directory / ADAPTER_FILE).items()}

    def gradient(self, options: str, adapter: str) -> tuple[float, dict[str, Any], bool]:
        """Returns the loss and the gradient of an adapter, and whether `--recompute` gives the same bits.

        With a learning rate of 1, AdamW's first step subtracts u = g / (|g| + ε), which can be solved for g unless |g| is much larger than ε.
        A step that clips the gradient to a tiny norm therefore reveals its direction. A step without clipping reveals its smallest
        elements, which `add_probe` provides, and thus its length.
        """
        start = self.adapter(adapter)
        step = f"--here --device cpu {options} --adapter {adapter} --steps 1 --learning-rate 1 --schedule constant --weight-decay 0 --betas 0,0"

        def run(more: str) -> tuple[Any, dict[str, Any]]:
            result, trained = self.train(f"{step} {more}", "step"), self.adapter("step")
            if renamed := trained.keys() - start.keys():
                raise ProgramError(f"the trained adapter has new names, such as {min(renamed)}")
            return result, {name: start[name] - weight for name, weight in trained.items()}

        def solved(update: Any) -> Any:
            return ADAM_EPSILON * update / (1 - update.abs())

        result, clipped = run(f"--clip {CLIP_NORM:f} --no-recompute")
        recomputed, _ = run(f"--clip {CLIP_NORM:f} --recompute")
        _, unclipped = run("--no-recompute")
        clipped_all, unclipped_all = (torch.cat([updates[name].flatten() for name in clipped]) for updates in (clipped, unclipped))
        is_small = unclipped_all.abs() < 0.998
        direction, small = solved(clipped_all[is_small]), solved(unclipped_all[is_small])
        length = small.square().sum() / (small * direction).sum()
        same_bits = all(result[field] == recomputed[field] for field in ("root", "losses"))
        return result["losses"][0], {name: length * solved(update) for name, update in clipped.items()}, same_bits


def add_probe(adapted: Any) -> None:
    """Gives the first row of each matrix A a gradient so small that `Program.gradient` can read it unclipped. The row is zero, so its update is exact."""
    with torch.no_grad():
        for name, weight in adapted.named_parameters():
            if "lora_A" in name:
                weight[0] = 0
            elif "lora_B" in name:
                weight[:, 0] *= PROBE_SCALE
