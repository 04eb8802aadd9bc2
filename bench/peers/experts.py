#!/usr/bin/env python3
"""Checks mixtures of experts against transformers.

    pip install torch transformers peft gguf
    python bench/peers/experts.py target/release/matrixai

Each model is tiny and has random weights. It is served from the files that transformers saves, from a GGUF file that the `gguf` package
writes with its own tensor names, and from that file in parts. Each line gives the largest difference in nats over 16 texts, and says
whether batches of 1 and of 16 have the same bits. The exit status is 1 if a difference exceeds 1e-5 or any bit differs.

    python bench/peers/experts.py --expected cli/texts/tests/data/experts.json

This form writes the log-probabilities of transformers for weights that follow a formula, with which the tests of matrixai-texts compare.
"""

import importlib
import json
import pathlib
import subprocess
import sys
import tempfile
import urllib.request
from typing import Any

# The packages are imported dynamically, so that this file can be type-checked without installing them.
families, gguf, random_gguf, safetensors, torch = map(importlib.import_module, ["families", "gguf", "random_gguf", "safetensors.torch", "torch"])

GAP_MAX = 1e-5
VOCABULARY = 258
MIXTURES: dict[str, dict[str, Any]] = {
    "qwen3moe": {"model_type": "qwen3_moe", "head_dim": 12, "num_experts": 19, "num_experts_per_tok": 4, "moe_intermediate_size": 16,
                 "norm_topk_prob": True},
    "llama": {"model_type": "mixtral", "num_local_experts": 4, "num_experts_per_tok": 2},
    "olmoe": {"model_type": "olmoe", "num_experts": 8, "num_experts_per_tok": 3},
}


def usual_name(name: str) -> str:
    for old, new in [("block_sparse_moe", "mlp"), (".w1.", ".gate_proj."), (".w2.", ".down_proj."), (".w3.", ".up_proj.")]:
        name = name.replace(old, new)
    return name


def write_gguf(directory: pathlib.Path, architecture: str, config: Any, path: pathlib.Path, tensors_per_part: int) -> None:
    """Converts a saved model in the way of llama.cpp's converter."""
    writer = gguf.GGUFWriter(path, architecture, split_max_tensors=tensors_per_part)
    head_width = getattr(config, "head_dim", None) or config.hidden_size // config.num_attention_heads
    count = getattr(config, "num_experts", None) or config.num_local_experts
    shape = {entry: getattr(config, entry) for entry in ["vocab_size", *random_gguf.GGUF_KEYS.values()]}
    shape |= {"head_dim": head_width, "num_experts": count, "num_experts_per_tok": config.num_experts_per_tok}
    shape |= {"moe_intermediate_size": config.moe_intermediate_size} if architecture == "qwen3moe" else {}
    random_gguf.add_settings(writer, shape, architecture, (config.rms_norm_eps, families.SHAPE["rope_theta"]))
    names = gguf.get_tensor_name_map(next(key for key, name in gguf.MODEL_ARCH_NAMES.items() if name == architecture), config.num_hidden_layers)
    tensors = safetensors.load_file(directory / "model.safetensors")
    for name, values in tensors.items():
        if ".experts.0." in name:
            values = torch.stack([tensors[name.replace("experts.0.", f"experts.{index}.")] for index in range(count)])
            name = name.replace("experts.0.", "experts.")
        elif ".experts." in name:
            continue
        if architecture == "llama" and name.endswith(("q_proj.weight", "k_proj.weight")):
            values = values.reshape(-1, 2, head_width // 2, config.hidden_size).swapaxes(1, 2).reshape(values.shape)
        writer.add_tensor(names.get_name(usual_name(name), try_suffixes=(".weight",)), values.contiguous().numpy())
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()


def served(binary: str, path: pathlib.Path, rows: Any, batch: int) -> list[list[float]]:
    """Returns the log-probabilities of all tokens but the first of each row."""
    command = [binary, "serve", "--here", "--model", str(path), "--batch", str(batch), "--listen", "127.0.0.1:0", "--output", "json"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        try:
            ready = families.first_json(server)
            body = {"model": ready["models"][0], "prompt": rows.tolist(), "max_tokens": 0, "echo": True, "logprobs": 0}
            request = urllib.request.Request(f"{ready['base_url']}/completions", json.dumps(body).encode(), {"Content-Type": "application/json"})
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60) as response:
                return [choice["logprobs"]["token_logprobs"][1:] for choice in json.load(response)["choices"]]
        finally:
            server.terminate()


def compare(binary: str, home: pathlib.Path, architecture: str) -> bool:
    model = families.new_model(families.SHAPE | MIXTURES[architecture] | {"vocab_size": VOCABULARY})
    rows = torch.randint(0, 256, (16, 40))
    with torch.no_grad():
        for name, weight in model.named_parameters():
            weight.normal_(float("norm" in name), 0.2)
        expected = families.log_probabilities(model, rows).tolist()
    model.save_pretrained(home / "saved")
    families.save_tokenizer(home / "saved")
    write_gguf(home / "saved", architecture, model.config, home / "whole.gguf", 0)
    write_gguf(home / "saved", architecture, model.config, home / "split.gguf", 9)
    agrees = True
    for path in [home / "saved", home / "whole.gguf", min(home.glob("split-*.gguf"))]:
        alone, together = (served(binary, path, rows, batch) for batch in (1, 16))
        gap = families.gap(alone, expected)
        print(f"{model.config.model_type} from {path.name}: within {gap:.1e} nats; the same bits: {alone == together}", flush=True)
        agrees &= gap <= GAP_MAX and alone == together
    return agrees


def write_expected(path: pathlib.Path) -> None:
    """Writes each model's config and log-probabilities. `cli/texts/src/tests/experts.rs` has the same formulas."""
    lines = []
    for mixture in MIXTURES.values():
        entries = families.SHAPE | mixture | {"vocab_size": 11}
        model = families.new_model(entries)
        with tempfile.TemporaryDirectory() as home, torch.no_grad():
            model.save_pretrained(home)
            tensors = safetensors.load_file(f"{home}/model.safetensors")
            for name, values in tensors.items():
                seed, index = sum(place * byte for place, byte in enumerate(usual_name(name).encode())), torch.arange(values.numel())
                tensors[name] = (((31 * index * index + 17 * index + seed) % 1009 - 504) / 2048 + ("norm" in name)).reshape(values.shape)
            safetensors.save_file(tensors, f"{home}/model.safetensors", {"format": "pt"})
            rows = torch.tensor([[(i * i + i // 3) % 11 for i in range(24)]])
            scores = families.log_probabilities(type(model).from_pretrained(home), rows)[0].tolist()
        lines.append(json.dumps({"config": entries, "saved": json.loads(model.config.to_json_string()), "scores": [round(x, 6) for x in scores]}))
    path.write_text("[\n" + ",\n".join(lines) + "\n]\n")


def main() -> None:
    torch.manual_seed(1)
    families.transformers.logging.disable_progress_bar()
    if len(sys.argv) == 3 and sys.argv[1] == "--expected":
        write_expected(pathlib.Path(sys.argv[2]))
        return
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    print(f"transformers {families.transformers.__version__}")
    agreed = True
    for architecture in MIXTURES:
        with tempfile.TemporaryDirectory() as home:
            agreed &= compare(sys.argv[1], pathlib.Path(home), architecture)
    sys.exit(0 if agreed else 1)


if __name__ == "__main__":
    main()
