#!/usr/bin/env python3
"""Compares LoRA in int8 with LoRA in f32, and with PyTorch and peft on the same CPU cores.

    python3 bench/peers/lora.py speed MATRIXAI OLDER_MATRIXAI GGUF
    python3 bench/peers/lora.py tuning MATRIXAI OLDER_MATRIXAI
    python3 bench/peers/lora.py loss MATRIXAI TEXTS [MODEL...]

`speed` trains SmolLM2-135M and GGUF, which is the 1.1b file of random_gguf.py. PyTorch trains a model of the same shape in f32 and, if
the CPU has it, in bf16. It runs the long sequences in whichever was faster on the short ones. Every rate covers all steps, including
the first.

`tuning` trains SmolLM2-135M in the same way with both programs in both precisions, and compares the faster precision of each with PyTorch's
fastest type. The runs alternate, and the best of two counts. It prints a JSON object for each length, and fails if the programs' weights differ.

`loss` trains for 200 steps on one line of the file TEXTS each, with three seeds. peft then loads each adapter onto the original weights
and computes the loss of the file's last 48 lines, which are not trained on. The exit status is 1 if int8 is more than 1 % worse.

The script needs torch, transformers, peft and gguf.
"""

import importlib
import json
import pathlib
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from typing import Any

from random_gguf import SHAPES

# The packages are imported dynamically, so that this file can be type-checked without installing them.
torch, transformers, peft = map(importlib.import_module, ["torch", "transformers", "peft"])

SMALL, MEDIUM = "HuggingFaceTB/SmolLM2-135M-Instruct", "HuggingFaceTB/SmolLM2-360M-Instruct"
STEPS, SEEDS, VALIDATION_LINES, LOSS_RATIO_MAX = 200, (1, 2, 3), 48, 1.01
TUNING_RUNS = 2
# PyTorch emulates bf16 on other CPUs, which is many times slower than f32.
HAS_BF16 = any(flag in pathlib.Path("/proc/cpuinfo").read_text() for flag in ("_bf16", " bf16"))
DTYPES = ("float32", "bfloat16") if HAS_BF16 else ("float32",)


def train(program: str, out: pathlib.Path, **options: object) -> Any:
    flags = [f"--{name.replace('_', '-')}={value}" for name, value in options.items()]
    command = [program, "train", "--here", "--output=json", f"--threads={torch.get_num_threads()}", f"--out={out}", *flags]
    done = subprocess.run(command, check=False, capture_output=True, text=True)
    if done.returncode:
        sys.exit(done.stdout + done.stderr)
    return json.loads(done.stdout)


def pytorch_rate(config: Any, dtype: str, ids: Any, steps: int) -> float:
    """Returns the tokens per second. The adapters stay in f32, as peft keeps them by default."""
    with torch.device("meta"):
        model = transformers.LlamaForCausalLM(config).to(getattr(torch, dtype))
    model.to_empty(device="cpu").tie_weights()
    # The default initialisation of a billion weights would take longer than the measurement.
    pattern = 0.02 * torch.randn(max(config.hidden_size, config.intermediate_size))
    for tensor in [*model.parameters(), *model.buffers()]:
        tensor.data.copy_(pattern[:tensor.shape[-1]] if tensor.dim() == 2 else torch.ones(tensor.shape))
    model = peft.get_peft_model(model, peft.LoraConfig(r=16, lora_alpha=32, target_modules="all-linear", task_type="CAUSAL_LM"))
    optimiser = torch.optim.AdamW([tensor for tensor in model.parameters() if tensor.requires_grad], lr=2e-4, fused=True)
    began = time.perf_counter()
    for _ in range(steps):
        model(input_ids=ids, labels=ids, use_cache=False).loss.backward()
        optimiser.step()
        optimiser.zero_grad()
    return float(steps * ids.numel() / (time.perf_counter() - began))


def speed(work: pathlib.Path, program: str, older: str, gguf_file: str) -> bool:
    print("| model | steps | int8 | f32, older | PyTorch | over older | over PyTorch |\n" + "|---" * 7 + "|")
    small, large = transformers.AutoConfig.from_pretrained(SMALL), transformers.LlamaConfig(**SHAPES["1.1b"])
    for title, model, config, short_steps, long_steps in [("135M", SMALL, small, 6, 2), ("1.1B", gguf_file, large, 2, 1)]:
        dtypes = list(DTYPES)
        for batch, sequence, steps in [(2, 256, short_steps), (1, 2048, long_steps)]:
            ids = torch.randint(config.vocab_size, (batch * sequence + 1,))
            (work / "ids").write_text("".join(f"{one}\n" for one in ids.tolist()))
            options = {"model": model, "tokens": work / "ids", "batch": batch, "sequence": sequence, "steps": steps}
            own = train(program, work / "new", precision="int8", **options)["tokens_per_s"]
            before = train(older, work / "old", **options)["tokens_per_s"]
            rates = {dtype: pytorch_rate(config, dtype, ids[1:].view(batch, -1), steps) for dtype in dtypes}
            dtypes = [max(rates, key=rates.__getitem__)]
            peer = ", ".join(f"{rate:.1f} in {dtype}" for dtype, rate in rates.items())
            print(f"| {title} | {steps} of {batch} x {sequence} | {own:.1f} | {before:.1f} | {peer} | {own / before:.2f} "
                  f"| {own / rates[dtypes[0]]:.2f} |", flush=True)
    return True


def tuning(work: pathlib.Path, program: str, older: str) -> bool:
    config, dtypes, has_same_bits = transformers.AutoConfig.from_pretrained(SMALL), list(DTYPES), True
    for batch, sequence, steps in [(2, 256, 6), (1, 2048, 2)]:
        ids = torch.randint(config.vocab_size, (batch * sequence + 1,))
        (work / "ids").write_text("".join(f"{one}\n" for one in ids.tolist()))
        options = {"model": SMALL, "tokens": work / "ids", "batch": batch, "sequence": sequence, "steps": steps, "seed": 1}
        rates: dict[str, dict[str, float]] = {"new": {}, "older": {}, "pytorch": {}}
        for _ in range(TUNING_RUNS):
            for precision in ("f32", "int8"):
                for name, executable in [("older", older), ("new", program)]:
                    rate = train(executable, work / name, precision=precision, **options)["tokens_per_s"]
                    rates[name][precision] = max(rate, rates[name].get(precision, 0))
                has_same_bits &= len({(work / name / "adapter_model.safetensors").read_bytes() for name in ("older", "new")}) == 1
            for dtype in dtypes:
                rates["pytorch"][dtype] = max(pytorch_rate(config, dtype, ids[1:].view(batch, -1), steps), rates["pytorch"].get(dtype, 0))
            dtypes = [max(rates["pytorch"], key=rates["pytorch"].__getitem__)]
        best = {name: max(each.values()) for name, each in rates.items()}
        print(json.dumps({"sequence": sequence, "tokens_per_s": rates, "over_older": best["new"] / best["older"],
                          "over_pytorch": best["new"] / best["pytorch"], "has_same_bits": has_same_bits}), flush=True)
    return has_same_bits


def validation_loss(model: Any, examples: list[Any]) -> float:
    with torch.no_grad():
        total = sum(model(input_ids=ids, labels=ids).loss.item() * (ids.numel() - 1) for ids in examples)
    return float(total / sum(ids.numel() - 1 for ids in examples))


def loss(work: pathlib.Path, program: str, texts: str, *models: str) -> bool:
    lines = pathlib.Path(texts).read_text().splitlines()
    (work / "train.txt").write_text("\n".join(lines[:-VALIDATION_LINES]))
    print("| model | seed | before | f32 | int8 | ratio |\n" + "|---" * 6 + "|")
    is_close = True
    for name in models or (SMALL, MEDIUM):
        tokenizer = transformers.AutoTokenizer.from_pretrained(name)
        examples = [tokenizer(line, return_tensors="pt").input_ids for line in lines[-VALIDATION_LINES:]]
        base = transformers.AutoModelForCausalLM.from_pretrained(name).float()
        before, ratios = validation_loss(base, examples), []
        for seed in SEEDS:
            after = []
            for precision in ("f32", "int8"):
                train(program, work / "out", model=name, data=work / "train.txt", batch=1, steps=STEPS, seed=seed,
                      validation_fraction=0, precision=precision)
                adapted = peft.PeftModel.from_pretrained(base, work / "out")
                after.append(validation_loss(adapted, examples))
                base = adapted.unload()
            ratios.append(after[1] / after[0])
            print(f"| {name} | {seed} | {before:.4f} | {after[0]:.4f} | {after[1]:.4f} | {ratios[-1]:.4f} |", flush=True)
        print(f"| {name} | mean | | | | {statistics.mean(ratios):.4f} |", flush=True)
        is_close &= max(ratios) <= LOSS_RATIO_MAX
    return is_close


def main() -> None:
    mode, *arguments = sys.argv[1:] or [""]
    if not ((mode == "speed" and len(arguments) == 3) or (mode == "tuning" and len(arguments) == 2) or (mode == "loss" and len(arguments) >= 2)):
        sys.exit(__doc__)
    transformers.logging.disable_progress_bar()
    torch.manual_seed(1)
    print(f"PyTorch {torch.__version__}, peft {peft.__version__}, {torch.get_num_threads()} threads")
    modes: dict[str, Callable[..., bool]] = {"speed": speed, "tuning": tuning, "loss": loss}
    with tempfile.TemporaryDirectory() as work:
        succeeded = modes[mode](pathlib.Path(work), *arguments)
    sys.exit(0 if succeeded else 1)


if __name__ == "__main__":
    main()
