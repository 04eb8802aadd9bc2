"""Compares the validation loss of `train --here --sync step` with that of plain AdamW in PyTorch: step_loss.py MATRIXAI DATA [CASE...]

DATA has one JSON object with a `completion` per line. The examples are the first words of the completions, and the last fifth of them
is the validation set, on which PyTorch evaluates both models. For each of three seeds, both sides start from the same weights and see
the same batches, so they differ only in the rounding of the gradients. The cases are scratch, lora and full. The script needs torch,
transformers and peft, and downloads one model. The exit status is 1 if a case's mean losses differ by more than 1 %."""

import dataclasses
import hashlib
import importlib
import itertools
import json
import math
import pathlib
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from typing import Any

# The packages are imported dynamically, so that this file can be type-checked without installing them.
torch, transformers, peft, tokenizers = map(importlib.import_module, ["torch", "transformers", "peft", "tokenizers"])

SMOLLM2 = "HuggingFaceTB/SmolLM2-135M-Instruct"
SEEDS, BATCH, DECAY, DIFFERENCE_MAX = (1, 2, 3), 16, 0.01, 0.01


@dataclasses.dataclass
class Case:
    options: list[str]
    steps: int
    rate: float
    # The number of characters of a completion that an example keeps.
    characters: int


CASES = {
    "scratch": Case(["--layers=3", "--width=128", "--vocabulary=512"], 100, 3e-3, 120),
    "lora": Case([f"--model={SMOLLM2}", "--method=lora"], 12, 1e-3, 60),
    "full": Case([f"--model={SMOLLM2}", "--method=full"], 12, 5e-5, 60),
}


def philox(seed: bytes) -> Iterator[int]:
    """Yields the 64-bit numbers of stream 0 of Philox4x32-10 (docs/design/protocol.md §1.3)."""
    mask = (1 << 32) - 1
    for block in itertools.count():
        words, keys = [block, 0, 0, 0], [int.from_bytes(seed[at:at + 4], "little") for at in (0, 4)]
        for _ in range(10):
            low, high = 0xD2511F53 * words[0], 0xCD9E8D57 * words[2]
            words = [high >> 32 ^ words[1] ^ keys[0], high & mask, low >> 32 ^ words[3] ^ keys[1], low & mask]
            keys = [keys[0] + 0x9E3779B9 & mask, keys[1] + 0xBB67AE85 & mask]
        yield from (words[0] | words[1] << 32, words[2] | words[3] << 32)


def example_order(seed: int, count: int) -> Iterator[int]:
    """Yields the examples in the order of a seeded job (compute/language/src/rounds/run.rs). The first loss confirms the order."""
    root = hashlib.sha256(b"MatrixAI/PoT/language/v1" + bytes(32) + seed.to_bytes(8, "little")).digest()
    for epoch in itertools.count():
        numbers, order = philox(hashlib.sha256(root + epoch.to_bytes(8, "little") + b"pass").digest()), list(range(count))
        for last in reversed(range(1, count)):
            other = next(numbers) * (last + 1) >> 64
            order[last], order[other] = order[other], order[last]
        yield from order


def ours(program: str, case: Case, seed: int, data: pathlib.Path, out: pathlib.Path, trains: bool) -> Any:
    """Trains with integer gradients or, unless `trains`, saves the initial weights by taking one vanishingly small step."""
    steps, rate = (case.steps, case.rate) if trains else (1, 1e-12)
    options = {"data": data, "out": out, "seed": seed, "steps": steps, "learning-rate": rate, "batch": BATCH if trains else 1,
               "warmup": steps // 20, "weight-decay": DECAY, "validation-fraction": 0, "sync": "step", "output": "json"}
    command = [program, "train", "--here", *case.options, *(f"--{name}={value}" for name, value in options.items())]
    done = subprocess.run(command, check=False, capture_output=True, text=True)
    if done.returncode:
        sys.exit(done.stdout + done.stderr)
    return json.loads(done.stdout)


def load(directory: pathlib.Path) -> Any:
    if (directory / "adapter_config.json").exists():
        base = transformers.AutoModelForCausalLM.from_pretrained(SMOLLM2).float()
        return peft.PeftModel.from_pretrained(base, directory, is_trainable=True).eval()
    model = transformers.AutoModelForCausalLM.from_pretrained(directory).float().eval()
    # MatrixAI trains the padding token's embedding like any other.
    model.get_input_embeddings().padding_idx = None
    return model


def mean_loss(model: Any, examples: list[list[int]]) -> Any:
    # Attention is causal, so padding at the end of a row changes nothing before it.
    labels = torch.nn.utils.rnn.pad_sequence([torch.tensor(ids) for ids in examples], batch_first=True, padding_value=-100)
    logits = model(input_ids=labels[:, :-1].clamp(min=0), use_cache=False).logits
    return torch.nn.functional.cross_entropy(logits.flatten(0, 1), labels[:, 1:].flatten())


def theirs(model: Any, case: Case, seed: int, examples: list[list[int]]) -> list[float]:
    """Trains with exact gradients, and returns the loss before each step."""
    optimiser = torch.optim.AdamW([tensor for tensor in model.parameters() if tensor.requires_grad], weight_decay=DECAY, fused=True)
    order, warmup, losses = example_order(seed, len(examples)), case.steps // 20, []
    for step in range(case.steps):
        decay = (1 + math.cos(math.pi * max(0, step - warmup) / (case.steps - warmup))) / 2
        optimiser.param_groups[0]["lr"] = case.rate * decay * min(1, (step + 1) / max(1, warmup))
        loss = mean_loss(model, [examples[index] for index in itertools.islice(order, BATCH)])
        optimiser.zero_grad()
        loss.backward()
        optimiser.step()
        losses.append(loss.item())
    return losses


def compare(program: str, case: Case, seed: int, texts: list[str], work: pathlib.Path) -> tuple[float, float, float]:
    """Returns the validation loss before the training, after PyTorch's and after ours."""
    count, data = len(texts) * 4 // 5, work / "data.jsonl"
    data.write_text("".join(json.dumps({"text": text}) + "\n" for text in texts[:count]))
    ours(program, case, seed, data, work / "first", trains=False)
    own = ours(program, case, seed, data, work / "last", trains=True)
    tokenizer = tokenizers.Tokenizer.from_file(str(work / "first/tokenizer.json"))
    end = transformers.AutoTokenizer.from_pretrained(work / "first").eos_token_id
    examples = [[*tokenizer.encode(text).ids, end] for text in texts]

    def validation_loss(model: Any) -> float:
        with torch.no_grad():
            return float(mean_loss(model, examples[count:]))

    model = load(work / "first")
    before = validation_loss(model)
    first_loss = theirs(model, case, seed, examples[:count])[0]
    if abs(first_loss - own["losses"][0]) > 1e-3:
        sys.exit(f"the first losses are {first_loss} and {own['losses'][0]}, so the weights or the batches differ")
    return before, validation_loss(model), validation_loss(load(work / "last"))


def main() -> None:
    if len(sys.argv) < 3 or not set(sys.argv[3:]) <= set(CASES):
        sys.exit(__doc__)
    transformers.logging.disable_progress_bar()
    completions = [json.loads(line)["completion"] for line in pathlib.Path(sys.argv[2]).read_text().splitlines()]
    print(f"PyTorch {torch.__version__}\n| case | seed | before | plain AdamW | integer gradients | difference |\n" + "|---" * 6 + "|")
    is_close = True
    for name in sys.argv[3:] or CASES:
        texts, rows = [" ".join(text[:CASES[name].characters].split()) for text in completions], []
        for seed in SEEDS:
            with tempfile.TemporaryDirectory() as work:
                rows.append(compare(sys.argv[1], CASES[name], seed, texts, pathlib.Path(work)))
            before, plain, integer = rows[-1]
            print(f"| {name} | {seed} | {before:.4f} | {plain:.4f} | {integer:.4f} | {integer / plain - 1:+.2%} |", flush=True)
        before, plain, integer = map(statistics.mean, zip(*rows, strict=True))
        print(f"| {name} | mean | {before:.4f} | {plain:.4f} | {integer:.4f} | {integer / plain - 1:+.2%} |", flush=True)
        is_close &= abs(integer / plain - 1) <= DIFFERENCE_MAX
    sys.exit(0 if is_close else 1)


main()
