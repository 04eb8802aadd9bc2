#!/usr/bin/env python3
"""Measures training and decoding on a GPU beside PyTorch and llama.cpp. `bench/gpu.sh` runs this script.

    python3 bench/peers/gpu.py MATRIXAI [--device cuda:N] [--gguf FILE] [--width N] [--layers N] [--tokens N]

Each case prints one JSON object, with speeds in tokens per second. A peer that is not installed, or a PyTorch without CUDA, is null.
The exit status is 1 if the device's result differs from the CPU's. With `--device cpu`, all three programs use the CPU.

    training   Steps of AdamW on a Llama from scratch, in f32. The peer needs `torch` and `transformers`, and is also measured with BF16 autocast,
               which MatrixAI cannot use. The weights after two steps are compared with the CPU's.
    decoding   One stream from FILE, as the difference between a long and a short answer. The peer is `llama-bench` on the PATH. The short
               answer is compared with the CPU's.
"""

import argparse
import importlib
import json
import pathlib
import shutil
import subprocess
import sys
import tempfile
import time
import urllib.request
from typing import Any

STEPS = 10
BATCH = 8
SHORT_TOKENS = 4


def train(args: argparse.Namespace, device: str, steps: int, directory: str) -> Any:
    options = f"--layers {args.layers} --width {args.width} --steps {steps} --batch {BATCH} --seed 1 --validation-fraction 0 --device {device}"
    command = [args.matrixai, "train", "--here", "--data", "example:stories", *options.split(), "--out", directory, "--output", "json"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(f"The training on {device} has failed:\n{done.stderr}")
    return json.loads(done.stdout.splitlines()[-1])


def pytorch_training(directory: str, device: str, length: int) -> dict[str, float] | None:
    """Trains the model in a directory on random sequences of the same mean length."""
    try:
        torch, transformers = map(importlib.import_module, ["torch", "transformers"])
    except ImportError:
        return None
    if device != "cpu" and not torch.cuda.is_available():
        return None
    model = transformers.AutoModelForCausalLM.from_pretrained(directory).to(device).train()
    optimiser = torch.optim.AdamW(model.parameters())
    ids = torch.randint(model.config.vocab_size, (BATCH, length), device=device)
    speeds = {}
    for name in ("f32", "bf16"):
        times = []
        for _ in range(STEPS + 1):
            with torch.autocast(device.split(":")[0], torch.bfloat16, enabled=name == "bf16"):
                loss = model(input_ids=ids, labels=ids).loss
            loss.backward()
            optimiser.step()
            optimiser.zero_grad()
            # Reading the loss waits for the device.
            loss.item()
            times.append(time.perf_counter())
        speeds[name] = round(STEPS * BATCH * length / (times[-1] - times[0]), 1)
    return speeds


def training(args: argparse.Namespace) -> dict[str, Any]:
    with tempfile.TemporaryDirectory() as home:
        directory = str(pathlib.Path(home, "model"))
        roots = [train(args, device, 2, directory)["root"] for device in ("cpu", args.device)]
        result = train(args, args.device, STEPS, directory)
        peer = pytorch_training(directory, args.device, result["tokens"] // (STEPS * BATCH))
    return {"parameters": result["parameters"], "matrixai": round(result["tokens_per_s"], 1), "pytorch": peer, "agrees": roots[0] == roots[1]}


def answers(args: argparse.Namespace, device: str, lengths: list[int]) -> list[tuple[float, Any]]:
    """Returns the time in seconds and the response for an answer of each length."""
    command = [args.matrixai, "serve", "--here", "--model", args.gguf, "--name", "m", "--listen", "127.0.0.1:0", "--device", device, "--output", "json"]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as server:
        assert server.stdout
        try:
            url, results = json.loads(server.stdout.readline())["base_url"], []
            for tokens in lengths:
                body = json.dumps({"model": "m", "prompt": "Once upon a time", "max_tokens": tokens, "temperature": 0, "logprobs": 1}).encode()
                started = time.perf_counter()
                response = json.load(urllib.request.urlopen(urllib.request.Request(f"{url}/completions", body, {"content-type": "application/json"})))
                results.append((time.perf_counter() - started, response))
            return results
        finally:
            server.terminate()


def llama_cpp_decoding(args: argparse.Namespace) -> float | None:
    if not shutil.which("llama-bench"):
        return None
    place = ["-ngl", "0"] if args.device == "cpu" else ["-ngl", "999", "-sm", "none", "-mg", args.device.partition(":")[2] or "0"]
    command = ["llama-bench", "-m", args.gguf, "-p", "0", "-n", str(args.tokens), "-o", "json", *place]
    return round(float(json.loads(subprocess.run(command, check=True, capture_output=True).stdout)[0]["avg_ts"]), 1)


def decoding(args: argparse.Namespace) -> dict[str, Any]:
    [(_, expected)] = answers(args, "cpu", [SHORT_TOKENS])
    # The first answer warms the server up.
    _, (short_s, short), (long_s, long) = answers(args, args.device, [SHORT_TOKENS, SHORT_TOKENS, SHORT_TOKENS + args.tokens])
    tokens = long["usage"]["completion_tokens"] - short["usage"]["completion_tokens"]
    return {"matrixai": round(tokens / (long_s - short_s), 1), "llama_cpp": llama_cpp_decoding(args), "agrees": short["choices"] == expected["choices"]}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("matrixai")
    parser.add_argument("--device", default="cuda:0")
    parser.add_argument("--gguf")
    for name, default in (("--width", 768), ("--layers", 12), ("--tokens", 128)):
        parser.add_argument(name, type=int, default=default)
    args, agrees = parser.parse_args(), True
    for case in [training, *([decoding] if args.gguf else [])]:
        figures = case(args)
        agrees &= figures["agrees"]
        print(json.dumps({"case": case.__name__, "device": args.device, **figures}), flush=True)
    sys.exit(not agrees)


if __name__ == "__main__":
    main()
