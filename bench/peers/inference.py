#!/usr/bin/env python3
"""Compares `matrixai serve --here` with llama.cpp on the same GGUF files and threads.

    python3 bench/peers/inference.py MATRIXAI TEXT_FILE FILE.gguf... [--threads N] [--repeats N]

`gguf_files.py` writes suitable files. The script needs numpy, and llama-cpp-python compiled for this CPU, as `pip install` does.

MatrixAI is measured through its HTTP API, including sampling. llama.cpp is measured through `llama_decode` alone, which favours it. The two take
turns, and each speed is the best of the repeats, in tokens per second. Each file prints one JSON object:

    prefill       one prompt of 512 tokens
    decode        one stream of 64 tokens after a prompt of 16
    streams       16 streams of 16 tokens each, in total
    perplexity    of the first 4,096 tokens of TEXT_FILE, in eight parts
    memory        MatrixAI's peak resident memory in MB after one stream and one prefill, which includes their KV cache, and the file's size
    first_token   the seconds that `matrixai generate` takes for one token, from its start to its end
"""

import argparse
import importlib
import json
import math
import os
import pathlib
import random
import subprocess
import time
import urllib.request
from collections.abc import Callable
from typing import Any

from local_server import LocalServer

# The packages are imported dynamically, so that this file can be type-checked without installing them.
llama_cpp, np = map(importlib.import_module, ["llama_cpp", "numpy"])

PREFILL_TOKENS = 512
PROMPT_TOKENS = 16
DECODED_TOKENS = 64
STREAMS = 16
STREAM_TOKENS = 16
PERPLEXITY_PARTS = 8


def random_prompt(tokens: int) -> list[int]:
    """Returns a new prompt every time, so that no prefix is reused."""
    return [random.randrange(100, 10_000) for _ in range(tokens)]


def seconds(action: Callable[[], object]) -> float:
    started = time.perf_counter()
    action()
    return time.perf_counter() - started


class Peer:
    """llama.cpp with its default settings, which repack some weight formats when they are loaded."""

    def __init__(self, path: str, threads: int) -> None:
        self.model = llama_cpp.llama_model_load_from_file(path.encode(), llama_cpp.llama_model_default_params())
        self.vocabulary = llama_cpp.llama_model_get_vocab(self.model)
        self.contexts = {streams: self.context(streams, threads) for streams in (1, STREAMS)}
        self.batch = llama_cpp.llama_batch_init(PREFILL_TOKENS, 0, 1)

    def context(self, streams: int, threads: int) -> Any:
        parameters = llama_cpp.llama_context_default_params()
        parameters.n_ctx, parameters.n_seq_max = max(PREFILL_TOKENS, 256 * streams), streams
        parameters.n_threads = parameters.n_threads_batch = threads
        return llama_cpp.llama_init_from_model(self.model, parameters)

    def run(self, rows: list[list[int]], position: int, all_logits: bool = False) -> float:
        """Appends one row of tokens to each stream, and returns the seconds that `llama_decode` took."""
        context, batch = self.contexts[len(rows)], self.batch
        if position == 0:
            llama_cpp.llama_memory_clear(llama_cpp.llama_get_memory(context), False)
        entries = [(stream, offset, token) for stream, row in enumerate(rows) for offset, token in enumerate(row)]
        batch.n_tokens = len(entries)
        for index, (stream, offset, token) in enumerate(entries):
            batch.token[index], batch.pos[index], batch.n_seq_id[index], batch.seq_id[index][0] = token, position + offset, 1, stream
            batch.logits[index] = all_logits or offset == len(rows[stream]) - 1
        started = time.perf_counter()
        if llama_cpp.llama_decode(context, batch):
            raise RuntimeError("llama_decode failed")
        llama_cpp.llama_synchronize(context)
        return time.perf_counter() - started

    def prefill(self) -> float:
        return PREFILL_TOKENS / self.run([random_prompt(PREFILL_TOKENS)], 0)

    def decode(self, streams: int, tokens: int) -> float:
        self.run([random_prompt(PROMPT_TOKENS) for _ in range(streams)], 0)
        return streams * tokens / sum(self.run([random_prompt(1) for _ in range(streams)], PROMPT_TOKENS + step) for step in range(tokens))

    def tokenize(self, text: str) -> list[int]:
        data = text.encode()
        ids = (llama_cpp.llama_token * len(data))()
        return list(ids[:llama_cpp.llama_tokenize(self.vocabulary, data, len(data), ids, len(ids), False, False)])

    def log_probabilities(self, ids: list[int]) -> list[float]:
        self.run([ids], 0, all_logits=True)
        shape = (len(ids), llama_cpp.llama_vocab_n_tokens(self.vocabulary))
        logits = np.ctypeslib.as_array(llama_cpp.llama_get_logits(self.contexts[1]), shape)[:-1]
        logits = logits - logits.max(axis=1, keepdims=True)
        return [float(value) for value in logits[np.arange(len(logits)), ids[1:]] - np.log(np.exp(logits).sum(axis=1))]

    def close(self) -> None:
        for context in self.contexts.values():
            llama_cpp.llama_free(context)
        llama_cpp.llama_model_free(self.model)


class Server(LocalServer):
    """MatrixAI, measured through its Completions API."""

    def complete(self, prompt: Any, tokens: int, **more: Any) -> Any:
        # The bias keeps the special tokens of SmolLM2 and of the random models from ending an answer early. A greedy answer would
        # repeat itself, so that speculation would make it faster than llama.cpp's random tokens can be.
        bias = dict.fromkeys(["0", "1", "2", "256"], -100)
        body = {"model": self.model, "prompt": prompt, "max_tokens": tokens, "temperature": 2, "logit_bias": bias, **more}
        request = urllib.request.Request(f"{self.url}/completions", json.dumps(body).encode(), {"Content-Type": "application/json"})
        with urllib.request.urlopen(request) as response:
            answer = json.load(response)
        if answer["usage"]["completion_tokens"] != tokens * len(answer["choices"]):
            raise RuntimeError("an answer ended early")
        return answer

    def prefill(self) -> float:
        return PREFILL_TOKENS / seconds(lambda: self.complete(random_prompt(PREFILL_TOKENS), 1))

    def decode(self, streams: int, tokens: int) -> float:
        def timed(count: int) -> float:
            return seconds(lambda: self.complete([random_prompt(PROMPT_TOKENS) for _ in range(streams)], count))

        # The shorter of two prefills is subtracted, so that noise cannot raise the result.
        return streams * tokens / (timed(1 + tokens) - min(timed(1), timed(1)))

    def log_probabilities(self, ids: list[int]) -> list[float]:
        return list(self.complete(ids, 0, echo=True, logprobs=0)["choices"][0]["logprobs"]["token_logprobs"][1:])

    def peak_megabytes(self) -> int:
        status = pathlib.Path(f"/proc/{self.process.pid}/status").read_text()
        return round(int(status.partition("VmHWM:")[2].split()[0]) * 1024 / 1e6)


def compare(arguments: argparse.Namespace, path: str) -> dict[str, Any]:
    generate = [arguments.binary, "generate", path, "Hello", "--max-tokens", "1", "--threads", str(arguments.threads)]
    first_token_s = min(seconds(lambda: subprocess.run(generate, check=True, stdin=subprocess.DEVNULL, capture_output=True)) for _ in range(3))
    figures: dict[str, Any] = {"file": os.path.basename(path), "first_token_s": round(first_token_s, 2)}
    ours, peer = Server(arguments.binary, path, arguments.threads), Peer(path, arguments.threads)
    try:
        cases: dict[str, Callable[[Server | Peer], float]] = {
            "prefill": lambda engine: engine.prefill(),
            "decode": lambda engine: engine.decode(1, DECODED_TOKENS),
            "streams": lambda engine: engine.decode(STREAMS, STREAM_TOKENS),
        }
        ours.complete(random_prompt(PREFILL_TOKENS), PROMPT_TOKENS)
        figures["memory_mb"], figures["file_mb"] = ours.peak_megabytes(), round(os.path.getsize(path) / 1e6)
        peer.run([random_prompt(PROMPT_TOKENS)], 0)
        for name, case in cases.items():
            own, other = map(max, zip(*((case(ours), case(peer)) for _ in range(arguments.repeats)), strict=True))
            figures[name] = {"matrixai": round(own, 1), "llama.cpp": round(other, 1), "ratio": round(own / other, 2)}
        if "random" not in os.path.basename(path):
            ids = peer.tokenize(pathlib.Path(arguments.text).read_text()[:40_000])
            parts = [ids[part * PREFILL_TOKENS:][:PREFILL_TOKENS] for part in range(PERPLEXITY_PARTS)]
            own, other = (math.exp(-float(np.mean([engine.log_probabilities(part) for part in parts]))) for engine in (ours, peer))
            figures["perplexity"] = {"matrixai": round(own, 3), "llama.cpp": round(other, 3), "ratio": round(own / other, 4)}
    finally:
        ours.close()
        peer.close()
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("text")
    parser.add_argument("files", nargs="+")
    parser.add_argument("--threads", type=int, default=os.cpu_count())
    parser.add_argument("--repeats", type=int, default=3)
    arguments = parser.parse_args()
    silent = llama_cpp.llama_log_callback(lambda _level, _text, _data: None)
    llama_cpp.llama_log_set(silent, None)
    llama_cpp.llama_backend_init()
    for path in arguments.files:
        print(json.dumps(compare(arguments, os.path.abspath(path))), flush=True)


if __name__ == "__main__":
    main()
