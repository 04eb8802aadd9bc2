#!/usr/bin/env python3
"""Measures how much of a long conversation a hybrid model recomputes in its second turn.

    python3 bench/peers/second_turn.py MATRIXAI [--tokens N] [--threads N]

The model has random weights and one period of Qwen3.5-0.8B's layers: three Gated DeltaNets and one layer of attention. Like Qwen3.5's, its
chat template opens `<think>` in the generation prompt and drops the reasoning of earlier turns. The second prompt thus differs from the first
one shortly before that prompt's end, and the server can continue only from a saved recurrent state.

Both turns go through Chat Completions of `matrixai serve --here`. A fresh server then answers the second turn again, and must return the same
text and log probabilities. The script needs the packages gguf and numpy. It prints one JSON object, and exits with status 1 if the answers
differ or the second turn takes more than 0.1 of the first turn's time to the first token.
"""

import argparse
import dataclasses
import json
import os
import random
import sys
import tempfile
import time
import urllib.request
from contextlib import closing
from typing import Any

import random_families
from family_shapes import SHAPES
from local_server import LocalServer

SHAPE = dataclasses.replace(SHAPES["qwen3.5-0.8b"], layers="DDDF")
TEMPLATE = (
    "{% for message in messages %}{{ message.role + ':\\n' }}"
    "{% if message.role == 'assistant' %}{{ message.content.split('</think>')[-1] }}{% else %}{{ message.content }}{% endif %}"
    "{{ '<|end|>\\n' }}{% endfor %}"
    "{% if add_generation_prompt %}{{ 'assistant:\\n<think>\\n' }}{% endif %}"
)
# The template adds this many tokens to a conversation of one message.
TEMPLATE_TOKENS = 27
END_TOKEN = 256
REASONING_TOKENS = 256
SECOND_ANSWER_TOKENS = 32
# The second prompt adds the first answer and a new question, which each have this length.
MESSAGE_TOKENS = 64
TARGET = 0.1


@dataclasses.dataclass
class Turn:
    first_token_s: float = 0.0
    reasoning: str = ""
    content: str = ""
    log_probabilities: list[float] = dataclasses.field(default_factory=list)
    prompt_tokens: int = 0
    cached_tokens: int = 0

    def answer(self) -> tuple[str, str, list[float]]:
        return self.reasoning, self.content, self.log_probabilities

    def summary(self) -> dict[str, float]:
        return {"first_token_s": round(self.first_token_s, 3), "prompt_tokens": self.prompt_tokens, "cached_tokens": self.cached_tokens}


def text(tokens: int, seed: int) -> str:
    """Returns random text with one token for each character. It has no `b`, because the tokenizer merges `ab`."""
    return "".join(random.Random(seed).choices("acdefghilmnoprstu   ", k=tokens))


def chat(server: LocalServer, messages: list[dict[str, str]], tokens: int) -> Turn:
    body = {"model": server.model, "messages": messages, "max_tokens": tokens, "temperature": 0, "logit_bias": {str(END_TOKEN): -100},
            "logprobs": True, "stream": True, "stream_options": {"include_usage": True}}
    request = urllib.request.Request(f"{server.url}/chat/completions", json.dumps(body).encode(), {"Content-Type": "application/json"})
    turn, started = Turn(), time.perf_counter()
    with urllib.request.urlopen(request) as response:
        for line in response:
            if line.startswith(b"data: {"):
                record(turn, json.loads(line.removeprefix(b"data: ")))
                if not turn.first_token_s and any(turn.answer()):
                    turn.first_token_s = time.perf_counter() - started
    if not (turn.first_token_s and turn.prompt_tokens):
        raise RuntimeError("The stream ended without a token or without its usage.")
    return turn


def record(turn: Turn, chunk: dict[str, Any]) -> None:
    if "error" in chunk:
        raise RuntimeError(f"The server reported an error: {chunk['error']}")
    for choice in chunk["choices"]:
        turn.reasoning += choice["delta"].get("reasoning_content") or ""
        turn.content += choice["delta"].get("content") or ""
        turn.log_probabilities += [token["logprob"] for token in (choice.get("logprobs") or {}).get("content") or []]
    if usage := chunk.get("usage"):
        turn.prompt_tokens, turn.cached_tokens = usage["prompt_tokens"], usage["prompt_tokens_details"]["cached_tokens"]


def measure(binary: str, path: str, tokens: int, threads: int) -> dict[str, Any]:
    messages = [{"role": "user", "content": text(tokens - TEMPLATE_TOKENS, seed=1)}]
    with closing(LocalServer(binary, path, threads)) as server:
        # This request maps the weights into memory, which would otherwise lengthen the first turn and improve the ratio.
        chat(server, [{"role": "user", "content": text(MESSAGE_TOKENS, seed=2)}], 4)
        first = chat(server, messages, REASONING_TOKENS)
        if not first.reasoning:
            raise RuntimeError("The server returned no reasoning in the first turn, so the template would have nothing to drop.")
        # A random model never closes its reasoning, so the script supplies the answer that follows it.
        messages += [{"role": "assistant", "reasoning_content": first.reasoning, "content": text(MESSAGE_TOKENS, seed=3)},
                     {"role": "user", "content": text(MESSAGE_TOKENS, seed=4)}]
        second = chat(server, messages, SECOND_ANSWER_TOKENS)
    with closing(LocalServer(binary, path, threads)) as server:
        fresh = chat(server, messages, SECOND_ANSWER_TOKENS)
    return {**SHAPE.summary(), "threads": threads, "first": first.summary(), "second": second.summary(), "fresh": fresh.summary(),
            "ratio": round(second.first_token_s / first.first_token_s, 4), "compared_log_probabilities": len(fresh.log_probabilities),
            "answers_differ": second.answer() != fresh.answer()}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--tokens", type=int, default=8000, help="the length of the first prompt")
    parser.add_argument("--threads", type=int, default=os.cpu_count())
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        path = os.path.join(folder, "hybrid.gguf")
        random_families.write(SHAPE, path, TEMPLATE)
        figures = measure(arguments.binary, path, arguments.tokens, arguments.threads)
    print(json.dumps(figures))
    return int(figures["answers_differ"] or figures["ratio"] > TARGET)


if __name__ == "__main__":
    sys.exit(main())
