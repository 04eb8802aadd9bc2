#!/usr/bin/env python3
"""Compares DPO and GRPO with those of trl on the same CPU cores, for SmolLM2-135M-Instruct.

    python3 bench/peers/post_training.py reward MATRIXAI [SEED...]
    python3 bench/peers/post_training.py gain MATRIXAI [SEED...]
    python3 bench/peers/post_training.py speed MATRIXAI
    python3 bench/peers/post_training.py dpo MATRIXAI QUESTIONS

`reward` trains on the questions of deploy/examples/rewards/orders.py with both programs. peft then loads each adapter, and transformers
samples one answer to each of 200 other questions. The exit status is 1 if a seed ends more than 0.05 below trl. `gain` trains
on three times as many prompts without trl, and fails if a seed's reward rises by less than 0.25. `speed` times the first steps of the same training.

`dpo` builds pairs from QUESTIONS, a JSON Lines file with `prompt` and `completion`: the rejected answer is that of another question. Both
programs start from one adapter and take 12 steps on one batch of 4 pairs. The exit status is 1 if a loss differs by more than 1 %.

trl runs without gradient checkpointing, in f32 and, if the CPU has it, in bf16, and the faster one counts. The
script needs torch, peft, datasets and trl.
"""

import importlib
import json
import pathlib
import re
import subprocess
import sys
import tempfile
import time
from typing import Any

from lora import DTYPES, SMALL, peft, torch, train, transformers

trl, datasets = map(importlib.import_module, ["trl", "datasets"])

ORDERS = pathlib.Path(__file__).parents[2] / "deploy/examples/rewards/orders.py"
STEPS, TIMED_STEPS, PROMPTS, GROUP, MAX_TOKENS, GRPO_RATE = 16, 3, 4, 8, 12, 5e-4
DPO_STEPS, PAIRS, DPO_RATE = 12, 4, 1e-5


def orders(count: int, seed: int) -> list[Any]:
    return [json.loads(line) for line in subprocess.check_output([sys.executable, ORDERS, str(count), str(seed)]).splitlines()]


def written(path: pathlib.Path, rows: list[Any]) -> pathlib.Path:
    path.write_text("".join(json.dumps(row) + "\n" for row in rows))
    return path


def turn(role: str, text: str) -> list[dict[str, str]]:
    return [{"role": role, "content": text}]


def is_right(text: str, answer: str) -> float:
    """Works like the built-in reward `number` for whole numbers."""
    return float(re.findall(r"\d+(?:\.\d+)?", text)[-1:] == [answer])


def number(completions: list[Any], answer: list[str], **_: object) -> list[float]:
    return [is_right(completion[0]["content"], wanted) for completion, wanted in zip(completions, answer, strict=True)]


def base(dtype: str) -> Any:
    return transformers.AutoModelForCausalLM.from_pretrained(SMALL, dtype=getattr(torch, dtype))


def lora_config() -> Any:
    return peft.LoraConfig(r=16, lora_alpha=32, target_modules="all-linear", task_type="CAUSAL_LM")


def settings(work: pathlib.Path, steps: int, rate: float) -> dict[str, object]:
    return {"output_dir": work / "trl", "max_steps": steps, "learning_rate": rate, "lr_scheduler_type": "constant", "weight_decay": 0.01,
            "max_grad_norm": 0.0, "use_cpu": True, "bf16": False, "gradient_checkpointing": False, "logging_steps": 1,
            "save_strategy": "no", "report_to": "none", "disable_tqdm": True}


def timed(trainer: Any) -> float:
    trainer.remove_callback(transformers.PrinterCallback)
    began = time.perf_counter()
    trainer.train()
    return time.perf_counter() - began


def trl_grpo(work: pathlib.Path, dtype: str, steps: int, seed: int) -> tuple[Any, float]:
    rows = [{**row, "prompt": turn("user", row["prompt"])} for row in orders(400, 0)]
    config = trl.GRPOConfig(**settings(work, steps, GRPO_RATE), per_device_train_batch_size=PROMPTS * GROUP, num_generations=GROUP,
                            max_completion_length=MAX_TOKENS, seed=seed)
    transformers.set_seed(seed)
    trainer = trl.GRPOTrainer(base(dtype), number, config, datasets.Dataset.from_list(rows), peft_config=lora_config())
    return trainer.model, timed(trainer)


def own_grpo(work: pathlib.Path, program: str, precision: str, steps: int, seed: int, prompts: int = PROMPTS) -> Any:
    return train(program, work / "own", model=SMALL, data=written(work / "orders.jsonl", orders(400, 0)), objective="grpo",
                 reward="number", group=GROUP, max_tokens=MAX_TOKENS, batch=prompts, steps=steps, learning_rate=GRPO_RATE,
                 schedule="constant", precision=precision, seed=seed, validation_fraction=0.01)


def held_out_reward(model: Any) -> float:
    tokenizer, rows, rewards = transformers.AutoTokenizer.from_pretrained(SMALL, padding_side="left"), orders(200, 1), []
    torch.manual_seed(0)
    for first in range(0, len(rows), 50):
        part = rows[first:first + 50]
        inputs = tokenizer.apply_chat_template([turn("user", row["prompt"]) for row in part], add_generation_prompt=True, padding=True,
                                               return_tensors="pt", return_dict=True)
        ids = model.eval().generate(**inputs, do_sample=True, temperature=1.0, top_k=0, top_p=1.0, max_new_tokens=MAX_TOKENS)
        texts = tokenizer.batch_decode(ids[:, inputs["input_ids"].shape[1]:], skip_special_tokens=True)
        rewards += [is_right(text, row["answer"]) for text, row in zip(texts, part, strict=True)]
    return sum(rewards) / len(rewards)


def reward(work: pathlib.Path, program: str, *seeds: str) -> bool:
    before, rewards = held_out_reward(base("float32")), []
    print(f"before: {before:.3f}\n\n| seed | MatrixAI | seconds | equal log-probabilities | trl | seconds |\n" + "|---" * 6 + "|", flush=True)
    for seed in map(int, seeds or "123"):
        result = own_grpo(work, program, "int8", STEPS, seed)
        seconds, compared = result["seconds"], result["objective"]["compared_tokens"]
        own = held_out_reward(peft.PeftModel.from_pretrained(base("float32"), work / "own"))
        model, peer_seconds = trl_grpo(work, "float32", STEPS, seed)
        peer = held_out_reward(model)
        print(f"| {seed} | {own:.3f} | {seconds:.0f} | {compared} | {peer:.3f} | {peer_seconds:.0f} |", flush=True)
        rewards.append((own, peer))
    return all(own >= peer - 0.05 for own, peer in rewards)


def gain(work: pathlib.Path, program: str, *seeds: str) -> bool:
    before, rewards = held_out_reward(base("float32")), []
    for seed in map(int, seeds or "123"):
        result = own_grpo(work, program, "int8", STEPS, seed, 3 * PROMPTS)
        rewards.append(held_out_reward(peft.PeftModel.from_pretrained(base("float32"), work / "own")))
        print(f"seed {seed}: from {before:.3f} to {rewards[-1]:.3f} in {result['seconds']:.0f} s, with "
              f"{result['objective']['compared_tokens']} equal log-probabilities", flush=True)
    return min(rewards) >= before + 0.25


def report_times(own: dict[str, float], peer: dict[str, float]) -> None:
    print("trl: " + ", ".join(f"{seconds:.1f} s in {dtype}" for dtype, seconds in peer.items()))
    for precision, seconds in own.items():
        print(f"MatrixAI in {precision}: {seconds:.1f} s, {min(peer.values()) / seconds:.2f} times as fast")


def speed(work: pathlib.Path, program: str) -> bool:
    own = {precision: own_grpo(work, program, precision, TIMED_STEPS, 1)["seconds"] for precision in ("f32", "int8")}
    report_times(own, {dtype: trl_grpo(work, dtype, TIMED_STEPS, 1)[1] for dtype in DTYPES})
    return True


def dpo(work: pathlib.Path, program: str, questions: str) -> bool:
    rows = [json.loads(line) for line in pathlib.Path(questions).read_text().splitlines()[:2 * PAIRS]]
    pairs = [{"prompt": turn("user", row["prompt"]), "chosen": turn("assistant", row["completion"]),
              "rejected": turn("assistant", other["completion"])} for row, other in zip(rows[:PAIRS], rows[PAIRS:], strict=True)]
    torch.manual_seed(0)
    peft.get_peft_model(base("float32"), lora_config()).save_pretrained(work / "start")
    options = {"model": SMALL, "adapter": work / "start", "data": written(work / "pairs.jsonl", pairs), "batch": PAIRS, "steps": DPO_STEPS,
               "learning_rate": DPO_RATE, "schedule": "constant", "validation_fraction": 0, "seed": 1}
    own = {precision: train(program, work / "own", precision=precision, **options) for precision in ("f32", "int8")}
    # Training ends an answer at its EOS token, whereas trl would also count the template's line break after it.
    tokenizer, peer, losses = transformers.AutoTokenizer.from_pretrained(SMALL), {}, {}
    texts = [{"prompt": tokenizer.apply_chat_template(pair["prompt"], add_generation_prompt=True, tokenize=False),
              "chosen": pair["chosen"][0]["content"], "rejected": pair["rejected"][0]["content"]} for pair in pairs]
    for dtype in DTYPES:
        model = peft.PeftModel.from_pretrained(base(dtype), work / "start", is_trainable=True)
        config = trl.DPOConfig(**settings(work, DPO_STEPS, DPO_RATE), per_device_train_batch_size=PAIRS, beta=0.1)
        trainer = trl.DPOTrainer(model, args=config, train_dataset=datasets.Dataset.from_list(texts), processing_class=tokenizer)
        peer[dtype] = timed(trainer)
        losses[dtype] = [entry["loss"] for entry in trainer.state.log_history if "loss" in entry]
    curves = {**{name: result["losses"] for name, result in own.items()}, **{f"trl in {dtype}": losses[dtype] for dtype in DTYPES[1:]}}
    errors = {name: max(abs(a / b - 1) for a, b in zip(curve, losses["float32"], strict=True)) for name, curve in curves.items()}
    print(f"loss of trl in float32: {losses['float32'][0]:.4f} to {losses['float32'][-1]:.4f}")
    print("largest difference from it: " + ", ".join(f"{100 * error:.2f} % for {name}" for name, error in errors.items()))
    report_times({precision: result["seconds"] for precision, result in own.items()}, peer)
    return bool(errors["f32"] <= 0.01)


if __name__ == "__main__":
    comparisons: dict[str, Any] = {"reward": reward, "gain": gain, "speed": speed, "dpo": dpo}
    if len(sys.argv) < 3 or sys.argv[1] not in comparisons:
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory() as directory:
        sys.exit(0 if comparisons[sys.argv[1]](pathlib.Path(directory), *sys.argv[2:]) else 1)
