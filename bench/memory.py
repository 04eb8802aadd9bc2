#!/usr/bin/env python3
"""Measures what fine-tuning a large model demands of the machines that take part.

    python3 bench/memory.py peak MATRIXAI MODEL [OPTION...]
    python3 bench/memory.py limited MATRIXAI MODEL
    python3 bench/memory.py plan MATRIXAI GGUF
    python3 bench/memory.py pairs MATRIXAI MODEL

`peak` takes one LoRA step of 4,096 tokens with `train --here` and the given options, and compares the peak resident memory, which
includes the mapped weights, with the planner's estimate. `limited` trains on two workers, of which one is in a control group of 4 GiB
without swap, and needs root. `plan` serves a file from a mock of the Hugging Face Hub, and counts what `train --plan` downloads.
`pairs` takes one step of DPO and one of GRPO on a generated file of 400 MB in the layout of UltraFeedback Binarized.
bench/peers/random_gguf.py writes suitable models. The last line of output is a JSON object.
"""

import contextlib
import http.server
import json
import os
import pathlib
import random
import resource
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from typing import Any

from language import SlowCluster

TOKENS, GIB, LIMIT_BYTES = 4096, 1 << 30, 4 << 30
PAIRS_BYTES = 400_000_000


def write_ids(work: pathlib.Path, count: int) -> pathlib.Path:
    generator = random.Random(1)
    (work / "ids").write_text("".join(f"{generator.randrange(32000)}\n" for _ in range(count + 1)))
    return work / "ids"


def peak(work: pathlib.Path, program: str, model: str, *options: str) -> dict[str, Any]:
    line = f"train --here --output json --model {model} --tokens {write_ids(work, TOKENS)} --batch 1 --sequence {TOKENS} --steps 1"
    done = subprocess.run([program, *line.split(), "--out", work / "out", *options], check=False, capture_output=True, text=True)
    if done.returncode:
        sys.exit(done.stdout + done.stderr)
    result, peak_bytes = json.loads(done.stdout), resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss * 1024
    return {"peak_gib": round(peak_bytes / GIB, 2), "estimate_over_peak": round(result["memory_bytes"] / peak_bytes, 2),
            "step_s": round(TOKENS / result["tokens_per_s"], 1), **{key: result[key] for key in ("precision", "recompute", "root")}}


@contextlib.contextmanager
def limited_program(work: pathlib.Path, program: str) -> Iterator[tuple[str, pathlib.Path]]:
    """Yields a launcher that confines the first worker of a cluster, and the file that lists the confined processes."""
    is_unified = os.path.exists("/sys/fs/cgroup/cgroup.controllers")
    group = pathlib.Path("/sys/fs/cgroup", "" if is_unified else "memory", f"matrixai-bench-{os.getpid()}")
    group.mkdir()
    try:
        limits = {"memory.max": LIMIT_BYTES, "memory.swap.max": 0}
        for name, value in (limits if is_unified else {"memory.limit_in_bytes": LIMIT_BYTES, "memory.swappiness": 0}).items():
            (group / name).write_text(str(value))
        launcher = work / "matrixai"
        launcher.write_text(f'#!/bin/sh\ncase "$*" in worker*"--data 0 "*) echo $$ > {group}/cgroup.procs;; esac\n'
                            f'exec {os.path.abspath(program)} "$@"\n')
        launcher.chmod(0o755)
        yield str(launcher), group / "cgroup.procs"
    finally:
        group.rmdir()


def limited(work: pathlib.Path, program: str, model: str) -> dict[str, Any]:
    with limited_program(work, program) as (launcher, processes):
        cluster = SlowCluster(launcher, str(work), limits=(1, 1), throttled=False)
        try:
            machine, worker = next(iter(cluster.workers.items()))
            assert str(worker.pid) in processes.read_text().split(), "the worker is not in its control group"
            line = (f"train --model {os.path.abspath(model)} --tokens {write_ids(work, 2 * TOKENS)} --batch 2 --sequence {TOKENS} "
                    "--steps 1 --precision int8 --sync step --machines 2 --link 1000 --yes")
            plan = cluster.run(f"{line} --plan")
            began = time.monotonic()
            receipt = cluster.run(f"{line} --out out")
            status = pathlib.Path(f"/proc/{worker.pid}/status").read_text()
            peak_kib = int(status.split("VmHWM:")[1].split()[0])
        finally:
            cluster.stop()
    return {"seconds": round(time.monotonic() - began), "planned_s": plan["expected_s"], "recompute": plan["recompute"],
            "planned_gib": round(plan["memory_bytes"] / GIB, 2), "peak_gib": round(peak_kib * 1024 / GIB, 2), "limited": machine,
            "receipt": receipt}


def plan(work: pathlib.Path, program: str, gguf_file: str) -> dict[str, Any]:
    size, sent = os.path.getsize(gguf_file), []

    class MockHub(http.server.BaseHTTPRequestHandler):
        def do_HEAD(self) -> None:
            self.send_response(302 if self.path.endswith("/model.gguf") else 404)
            # The hash is not that of the file, which only a worker would notice.
            for name, value in {"x-linked-etag": "5" * 64, "x-linked-size": str(size), "x-repo-commit": "5" * 40}.items():
                self.send_header(name, value)
            self.end_headers()

        def do_GET(self) -> None:
            if not self.path.endswith("/model.gguf") or "Range" not in self.headers:
                self.send_error(404)
                return
            first, last = map(int, self.headers["Range"].removeprefix("bytes=").split("-"))
            with open(gguf_file, "rb") as file:
                body = os.pread(file.fileno(), last + 1 - first, first)
            sent.append(len(body))
            self.send_response(206)
            self.send_header("content-length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    hub = http.server.ThreadingHTTPServer(("127.0.0.1", 0), MockHub)
    threading.Thread(target=hub.serve_forever, daemon=True).start()
    cluster = SlowCluster(program, str(work), limits=(1, 1), throttled=False)
    try:
        os.environ.update(HF_ENDPOINT=f"http://127.0.0.1:{hub.server_port}", HF_HUB_CACHE=str(work / "hub"))
        (work / "texts.txt").write_text("".join(f"This is example {number}.\n" for number in range(100)))
        began = time.monotonic()
        result = cluster.run("train --model some/model/model.gguf --data texts.txt --precision int8 --plan")
        seconds = time.monotonic() - began
    finally:
        cluster.stop()
    return {"model_gb": round(size / 1e9, 1), "downloaded_mb": round(sum(sent) / 1e6, 1), "seconds": round(seconds, 1),
            "planned_gib": round(result["memory_bytes"] / GIB, 2)}


def write_pairs(path: pathlib.Path) -> None:
    """Writes preference pairs of random words until the file has PAIRS_BYTES. Each row also has an answer for GRPO."""
    generator, words = random.Random(1), pathlib.Path("/usr/share/common-licenses/GPL-3").read_text().split()
    with path.open("w") as file:
        while file.tell() < PAIRS_BYTES:
            prompt, *answers = (" ".join(generator.choices(words, k=generator.randrange(20, 2 * mean))) for mean in (100, 250, 250))
            chosen, rejected = ([{"role": "user", "content": prompt}, {"role": "assistant", "content": text}] for text in answers)
            print(json.dumps({"prompt": prompt, "chosen": chosen, "rejected": rejected, "messages": chosen, "solution": "4"}), file=file)


def pairs(work: pathlib.Path, program: str, model: str) -> dict[str, Any]:
    write_pairs(work / "pairs.jsonl")
    figures: dict[str, float] = {}
    for objective, options in [("dpo", ""), ("grpo", "--reward number --max-tokens 4")]:
        line = f"train --here --model {model} --data pairs.jsonl --objective {objective} {options} --out {objective}"
        # Evaluating the default validation set would take much longer than reading the data.
        line += " --batch 1 --steps 1 --validation-fraction 0.0001"
        began = time.monotonic()
        training = subprocess.Popen([os.path.abspath(program), *line.split()], cwd=work, stdout=sys.stderr)
        _, status, usage = os.wait4(training.pid, 0)
        if status:
            sys.exit(f"The training with {objective} has failed.")
        figures |= {f"{objective}_s": round(time.monotonic() - began), f"{objective}_peak_gib": round(usage.ru_maxrss * 1024 / GIB, 2)}
    return figures


def main() -> None:
    mode, *arguments = sys.argv[1:] or [""]
    if mode not in ("peak", "limited", "plan", "pairs") or len(arguments) < 2 or (mode != "peak" and len(arguments) > 2):
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory() as work:
        measure = peak if mode == "peak" else {"limited": limited, "plan": plan, "pairs": pairs}[mode]
        print(json.dumps(measure(pathlib.Path(work), *arguments)))


if __name__ == "__main__":
    main()
