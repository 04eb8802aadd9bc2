"""Checks the training and inference of every model family against transformers and peft.

    pip install torch transformers peft
    python bench/peers/families.py target/release/matrixai

Each model is tiny and has random weights, including those of its norms, and its sliding window is shorter than the texts. Each line of
output gives one family's largest differences in nats, and the exit status is 1 if any of them exceeds the tolerance.

    python bench/peers/families.py --expected cli/texts/tests/data/families.json

This form writes the logits of transformers for weights that follow a formula. The tests of matrixai-texts compare with that file.
"""

import copy
import json
import pathlib
import subprocess
import sys
import tempfile
import urllib.request
from typing import Any

import peft  # type: ignore
import tokenizers  # type: ignore
import torch  # type: ignore
import transformers  # type: ignore

GAP_MAX = 5e-4
STEPS, RATE, BATCH, TOKENS = 3, 1e-3, 2, 24
EOS = "<|endoftext|>"
SHAPE: dict[str, Any] = {
    "hidden_size": 32,
    "intermediate_size": 24,
    "num_hidden_layers": 3,
    "num_attention_heads": 4,
}
SHAPE |= {"num_key_value_heads": 2, "max_position_embeddings": 128, "rope_theta": 100.0}
SHAPE |= {"bos_token_id": 0, "eos_token_id": 0, "pad_token_id": None}
LLAMA3 = {
    "rope_type": "llama3",
    "factor": 8.0,
    "low_freq_factor": 0.5,
    "high_freq_factor": 2.0,
    "original_max_position_embeddings": 16,
}
YARN = {"rope_type": "yarn", "factor": 4.0, "original_max_position_embeddings": 32}
LONGROPE = {
    "type": "longrope",
    "short_factor": [1.1, 1.7, 2.9],
    "long_factor": [2.0, 9.0, 30.0],
}
GEMMA = {
    "head_dim": 12,
    "query_pre_attn_scalar": 7,
    "sliding_window": 5,
    "sliding_window_pattern": 2,
    "rope_local_base_freq": 20.0,
}
PHI = {
    "sliding_window": 9,
    "partial_rotary_factor": 0.75,
    "original_max_position_embeddings": 32,
}
# The entries have the format of transformers 4, and the saved models have that of the installed version.
FAMILIES: dict[str, dict[str, Any]] = {
    "llama3": {
        "model_type": "llama",
        "rope_scaling": LLAMA3,
        "tie_word_embeddings": True,
    },
    "qwen2": {
        "model_type": "qwen2",
        "use_sliding_window": True,
        "sliding_window": 5,
        "max_window_layers": 1,
    },
    "qwen3": {"model_type": "qwen3", "head_dim": 12, "rope_scaling": YARN},
    "mistral": {"model_type": "mistral", "sliding_window": 5},
    "gemma3": {
        "model_type": "gemma3_text",
        **GEMMA,
        "rope_scaling": {"rope_type": "linear", "factor": 8.0},
    },
    "phi3": {"model_type": "phi3", **PHI, "rope_scaling": LONGROPE},
    "smollm3": {"model_type": "smollm3", "no_rope_layer_interval": 2},
}


def new_model(entries: dict[str, Any]) -> Any:
    config = transformers.AutoConfig.for_model(**copy.deepcopy(entries))
    return (
        transformers.AutoModelForCausalLM.from_config(
            config, attn_implementation="eager"
        )
        .float()
        .eval()
    )


def write_expected(path: pathlib.Path) -> None:
    """Writes each family's config in both formats, and its last logits. `cli/texts/src/tests/families.rs` has the same formulas."""
    lines = []
    for name, family in FAMILIES.items():
        entries = SHAPE | family | {"vocab_size": 11}
        model = new_model(entries)
        with torch.no_grad():
            for tensor, weight in model.named_parameters():
                seed, index = (
                    sum(place * byte for place, byte in enumerate(tensor.encode())),
                    torch.arange(weight.numel()),
                )
                values = (
                    (31 * index * index + 17 * index + seed) % 1009 - 504
                ) / 2048 + ("norm" in tensor)
                weight.copy_(values.reshape(weight.shape))
            logits = model(
                input_ids=torch.tensor([[(i * i + i // 3) % 11 for i in range(TOKENS)]])
            ).logits[0, -1]
        saved = json.loads(model.config.to_json_string())
        lines.append(
            json.dumps(
                {
                    "name": name,
                    "config": entries,
                    "saved": saved,
                    "logits": [round(x, 6) for x in logits.tolist()],
                }
            )
        )
    path.write_text("[\n" + ",\n".join(lines) + "\n]\n")


def save_tokenizer(directory: pathlib.Path) -> None:
    """Saves a tokenizer that has an EOS token and one token for each byte."""
    tokens = [EOS, *sorted(tokenizers.pre_tokenizers.ByteLevel.alphabet())]
    tokenizer = tokenizers.Tokenizer(
        tokenizers.models.BPE({token: index for index, token in enumerate(tokens)}, [])
    )
    tokenizer.pre_tokenizer = tokenizers.pre_tokenizers.ByteLevel(
        add_prefix_space=False
    )
    tokenizer.decoder = tokenizers.decoders.ByteLevel()
    transformers.PreTrainedTokenizerFast(
        tokenizer_object=tokenizer, eos_token=EOS
    ).save_pretrained(directory)


def log_probabilities(model: Any, rows: Any) -> Any:
    """Returns the log-probability of every token but the first in each row."""
    return (
        model.eval()(input_ids=rows[:, :-1])
        .logits.log_softmax(-1)
        .gather(-1, rows[:, 1:, None])[..., 0]
    )


def gap(ours: list[float], theirs: list[float]) -> float:
    return float((torch.tensor(ours) - torch.tensor(theirs)).abs().max())


def training_gap(
    binary: pathlib.Path, home: pathlib.Path, options: str, model: Any, rows: Any
) -> float:
    """Trains on both sides, and compares each step's loss and the loss of the model that MatrixAI saved."""
    line = f"train --here --tokens tokens.txt {options} --batch {BATCH} --steps {STEPS} --learning-rate {RATE}"
    line += " --schedule constant --out out --output json"
    done = subprocess.run(
        [binary, *line.split()], cwd=home, capture_output=True, text=True, check=False
    )
    if done.returncode:
        sys.exit(done.stderr)
    loader = (
        peft.AutoPeftModelForCausalLM
        if (home / "out" / "adapter_config.json").exists()
        else transformers.AutoModelForCausalLM
    )
    saved = loader.from_pretrained(str(home / "out")).float()
    ours = [
        *json.loads(done.stdout)["losses"],
        -log_probabilities(saved, rows).mean().item(),
    ]
    adam, theirs = (
        torch.optim.AdamW(
            [weight for weight in model.parameters() if weight.requires_grad], lr=RATE
        ),
        [],
    )
    for _ in range(STEPS + 1):
        adam.zero_grad()
        loss = -log_probabilities(model, rows).mean()
        loss.backward()
        adam.step()
        theirs.append(loss.item())
    return gap(ours, theirs)


def serving_gap(
    binary: pathlib.Path, base: pathlib.Path, model: Any, rows: Any
) -> float:
    """Compares the log-probabilities of a prompt."""
    command = [
        str(binary),
        "serve",
        "--here",
        "--model",
        str(base),
        "--listen",
        "127.0.0.1:0",
        "--output",
        "json",
    ]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        try:
            address = first_json(server)
            body = {
                "model": address["models"][0],
                "prompt": rows[0].tolist(),
                "max_tokens": 0,
                "echo": True,
                "logprobs": 1,
            }
            request = urllib.request.Request(
                f"{address['base_url']}/completions",
                json.dumps(body).encode(),
                {"Content-Type": "application/json"},
            )
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
                request, timeout=60
            ) as response:
                ours = json.load(response)["choices"][0]["logprobs"]["token_logprobs"]
        finally:
            server.terminate()
    return gap(ours[1:], log_probabilities(model, rows)[0].tolist())


def first_json(process: subprocess.Popen[str]) -> Any:
    """Reads a running process's output until it forms a JSON value, which may have several lines."""
    text = ""
    for line in process.stdout or []:
        text += line
        try:
            return json.loads(text)
        except json.JSONDecodeError:
            continue
    sys.exit("the server stopped before it printed its address")


def compare(
    binary: pathlib.Path, home: pathlib.Path, family: dict[str, Any]
) -> dict[str, float]:
    base, ids = home / "base", torch.randint(1, 257, (BATCH * TOKENS + 1,))
    (home / "tokens.txt").write_text("\n".join(map(str, ids.tolist())))
    # With `--tokens`, each example starts with the last token of the previous one.
    rows = ids.unfold(0, TOKENS + 1, TOKENS)
    model = new_model(SHAPE | family | {"vocab_size": 257})
    with torch.no_grad():
        for name, weight in model.named_parameters():
            weight.normal_(float("norm" in name), 0.2)
    model.save_pretrained(base)
    save_tokenizer(base)

    def load() -> Any:
        return transformers.AutoModelForCausalLM.from_pretrained(str(base))

    settings = peft.LoraConfig(
        task_type="CAUSAL_LM", r=4, target_modules="all-linear", init_lora_weights=False
    )
    adapted = peft.get_peft_model(load(), settings)
    adapted.save_pretrained(str(home / "adapter"))
    return {
        "full": training_gap(binary, home, "--model base --method full", load(), rows),
        "LoRA": training_gap(binary, home, "--adapter adapter", adapted, rows),
        "serving": serving_gap(binary, base, model, rows),
    }


def main() -> None:
    torch.manual_seed(1)
    transformers.logging.set_verbosity_error()
    transformers.logging.disable_progress_bar()
    if len(sys.argv) == 3 and sys.argv[1] == "--expected":
        write_expected(pathlib.Path(sys.argv[2]))
        return
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    print(f"transformers {transformers.__version__}, peft {peft.__version__}")
    agreed = True
    for name, family in FAMILIES.items():
        with tempfile.TemporaryDirectory() as home:
            gaps = compare(
                pathlib.Path(sys.argv[1]).resolve(), pathlib.Path(home), family
            )
        agrees = all(value <= GAP_MAX for value in gaps.values())
        print(
            "ok  " if agrees else "FAIL",
            f"{name}:",
            ", ".join(f"{what} within {value:.1e}" for what, value in gaps.items()),
            flush=True,
        )
        agreed &= agrees
    sys.exit(0 if agreed else 1)


if __name__ == "__main__":
    main()
