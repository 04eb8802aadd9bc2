"""The hashes by which the programs of two platforms are compared. Each function returns them by name."""

import hashlib
import json
import shutil
from pathlib import Path

from programs import Program
from tiny_models import TEXTS, TinyModel

# The sizes are multiples of no kernel's tile, and differ from those of the known answers.
WORK_UNITS = [("igemm", "70,130,300,2"), ("fgemm", "37,130,270,2,0"), ("fgemm", "37,130,270,2,1"), ("memwalk", "14,6,2"), ("qmlp", "35,130,2,8")]
# The requests are greedy and sampled, and their scores show the logits.
REQUESTS: list[dict[str, float]] = [{"temperature": 0}, {"temperature": 0.8, "top_p": 0.9, "seed": 3}]


def digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


def known_answers(program: Program) -> dict[str, dict[str, str]]:
    """Returns the outcomes of the self-test on each of the program's code paths, even if it fails."""
    done = program.attempt("--output=json", "drill", "selftest")
    assert done.stdout, done.stderr.decode(errors="replace")
    report = json.loads(done.stdout.splitlines()[0])
    found: dict[str, dict[str, str]] = {}
    for trial in report["trials"]:
        found.setdefault(trial["kernel"], {})[trial["path"]] = "right" if trial["right"] else "wrong"
    for answer in report["known_answers"]:
        found.setdefault(answer["test"], {})[answer["path"]] = answer["hash"]
    return found


def work_units(program: Program) -> dict[str, str]:
    return {
        f"{kernel} {sizes} on {device}": program.json("drill", "digest", kernel, f"--params={sizes}", f"--seed={'5a' * 32}", f"--device={device}")["digest"]
        for kernel, sizes in WORK_UNITS
        for device in ("cpu", "reference")
    }


def answers(program: Program, model: Path, device: str = "cpu") -> dict[str, str]:
    common = {"model": "m", "prompt": "One, two, three, four,", "max_tokens": 8, "logprobs": 3}
    lines = [{"custom_id": str(index), "method": "POST", "url": "/v1/completions", "body": common | body} for index, body in enumerate(REQUESTS)]
    (program.home / "requests.jsonl").write_text("".join(json.dumps(line) + "\n" for line in lines))
    program.json("infer", "--here", f"--device={device}", "--threads=2", f"--model={program.path(model)}", "--input=requests.jsonl", "--out=answers")
    replies = [json.loads(line) for line in (program.home / "answers/output.jsonl").read_bytes().splitlines()]
    shutil.rmtree(program.home / "answers")
    choices = {reply["custom_id"]: reply["response"]["body"]["choices"] for reply in replies}
    assert len(choices) == len(REQUESTS) and all(of[0]["logprobs"]["token_logprobs"] for of in choices.values())
    return {f"answer {name}": digest(json.dumps(of, sort_keys=True).encode()) for name, of in choices.items()}


def training(program: Program, model: Path, option: str, device: str = "cpu") -> dict[str, str]:
    (program.home / "texts.jsonl").write_text("".join(json.dumps(text) + "\n" for text in TEXTS))
    steps = ["--data=texts.jsonl", "--sequence=32", "--steps=2", "--batch=2", "--sync=step", "--seed=5", "--threads=2"]
    losses = program.json("train", "--here", f"--device={device}", f"--model={program.path(model)}", *steps, option, "--out=trained")["losses"]
    [weights] = (program.home / "trained").glob("*.safetensors")
    hashes = {f"weights with {option}": digest(weights.read_bytes()), f"losses with {option}": digest(json.dumps(losses).encode())}
    shutil.rmtree(program.home / "trained")
    return hashes


def family(program: Program, model: TinyModel, directory: Path) -> dict[str, str]:
    """Runs inference, and LoRA in both precisions if the family can be trained. Llama is also trained in full."""
    hashes = answers(program, directory)
    options = ["--precision=f32", "--precision=int8"] if model.is_trainable else []
    for option in options + (["--method=full"] if model.config["model_type"] == "llama" else []):
        hashes |= training(program, directory, option)
    return hashes
