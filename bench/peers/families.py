"""Defines a tiny model of every family of decoders, and records the results of transformers for the tests of matrixai-texts.

    pip install torch transformers
    python bench/peers/families.py --expected cli/texts/tests/data/families.json

The recorded models have weights that follow a formula. For FAMILIES, the file has the last logits of a text. For EXTENDED_FAMILIES, it has
the tensors that transformers saves, and the log-probabilities of a text. decoders.py compares the program itself with transformers on the
same families, with random weights.
"""

import copy
import json
import math
import pathlib
import subprocess
import sys
import tempfile
from typing import Any

import safetensors.torch  # type: ignore
import tokenizers  # type: ignore
import torch  # type: ignore
import transformers  # type: ignore

TOKENS = 24
EOS = "<|endoftext|>"
TEXT = [(i * i + i // 3) % 11 for i in range(TOKENS)]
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
# The periods, caps and limits below are so small that each of them affects a text of 24 tokens.
MROPE = {
    "rope_type": "default",
    "rope_theta": 100.0,
    "mrope_section": [1, 1, 1],
    "mrope_interleaved": True,
}
MINISTRAL_ROPE = YARN | {
    "rope_theta": 100.0,
    "original_max_position_embeddings": 8,
    "factor": 16.0,
}
MINISTRAL_ROPE |= {"mscale": 1.0, "mscale_all_dim": 1.0, "llama_4_scaling_beta": 0.5}
MINISTRAL = {
    "model_type": "ministral3",
    "head_dim": 8,
    "rope_parameters": MINISTRAL_ROPE,
}
QWEN3_VL = {"model_type": "qwen3_vl_text", "head_dim": 6, "rope_scaling": MROPE}
QWEN3_5: dict[str, Any] = {
    "model_type": "qwen3_5_text",
    "head_dim": 24,
    "full_attention_interval": 2,
    "rope_parameters": MROPE,
}
QWEN3_5 |= {
    "linear_num_key_heads": 2,
    "linear_num_value_heads": 4,
    "linear_key_head_dim": 8,
    "linear_value_head_dim": 12,
}
QWEN3_5_MOE = QWEN3_5 | {
    "model_type": "qwen3_5_moe_text",
    "num_experts": 3,
    "num_experts_per_tok": 2,
}
QWEN3_5_MOE |= {"moe_intermediate_size": 16, "shared_expert_intermediate_size": 20}
GEMMA4_ROPE = {
    "sliding_attention": {"rope_type": "default", "rope_theta": 20.0},
    "full_attention": {
        "rope_type": "proportional",
        "rope_theta": 100.0,
        "partial_rotary_factor": 0.25,
    },
}
GEMMA4: dict[str, Any] = {
    "model_type": "gemma4_text",
    "head_dim": 8,
    "global_head_dim": 16,
    "sliding_window": 5,
    "pad_token_id": 0,
}
GEMMA4 |= {
    "num_hidden_layers": 4,
    "layer_types": ["sliding_attention", "full_attention"] * 2,
    "rope_parameters": GEMMA4_ROPE,
}
GEMMA4 |= {"final_logit_softcapping": 2.0, "hidden_size_per_layer_input": 0}
GEMMA4_E2B = GEMMA4 | {"num_kv_shared_layers": 2, "use_double_wide_mlp": True}
GEMMA4_E2B |= {"hidden_size_per_layer_input": 8, "vocab_size_per_layer_input": 11}
GEMMA4_31B = GEMMA4 | {
    "attention_k_eq_v": True,
    "num_global_key_value_heads": 1,
    "use_bidirectional_attention": "vision",
}
GEMMA4_26B = GEMMA4_31B | {
    "enable_moe_block": True,
    "num_experts": 4,
    "top_k_experts": 2,
    "moe_intermediate_size": 16,
}
GPT_OSS: dict[str, Any] = {
    "model_type": "gpt_oss",
    "head_dim": 8,
    "intermediate_size": 32,
    "sliding_window": 5,
    "swiglu_limit": 0.5,
}
GPT_OSS |= {
    "num_local_experts": 4,
    "num_experts_per_tok": 2,
    "rope_scaling": YARN | {"truncate": False, "beta_fast": 2.0},
}
TOWER = {
    "hidden_size": 8,
    "intermediate_size": 8,
    "num_hidden_layers": 1,
    "num_attention_heads": 1,
}
QWEN_TOWER = {
    "hidden_size": 8,
    "intermediate_size": 8,
    "depth": 1,
    "num_heads": 1,
    "out_hidden_size": 32,
}


def nested(
    model_type: str, text: dict[str, Any], vision: dict[str, Any], **outer: Any
) -> dict[str, Any]:
    return {
        "model_type": model_type,
        "text_config": SHAPE | text | {"vocab_size": 11},
        "vision_config": vision,
        **outer,
    }


# These families are multimodal or have further kinds of layer, so only LoRA can train them.
EXTENDED_FAMILIES: dict[str, dict[str, Any]] = {
    "gemma3 nested": nested("gemma3", FAMILIES["gemma3"], TOWER),
    "mistral nested": nested(
        "mistral3", FAMILIES["mistral"], TOWER, tie_word_embeddings=False
    ),
    "ministral3": MINISTRAL,
    "ministral3 nested": nested(
        "mistral3", MINISTRAL | {"tie_word_embeddings": True}, TOWER
    ),
    "qwen3_vl": nested(
        "qwen3_vl",
        QWEN3_VL,
        QWEN_TOWER | {"deepstack_visual_indexes": []},
        tie_word_embeddings=True,
    ),
    "qwen3_5": QWEN3_5 | {"linear_num_value_heads": 6},
    "qwen3_5 nested": nested("qwen3_5", QWEN3_5, QWEN_TOWER),
    "qwen3_5_moe": QWEN3_5_MOE,
    "qwen3_5_moe nested": nested("qwen3_5_moe", QWEN3_5_MOE, QWEN_TOWER),
    "gemma4 E2B nested": nested(
        "gemma4", GEMMA4_E2B, TOWER | {"num_key_value_heads": 1}
    ),
    "gemma4 31B": GEMMA4_31B,
    "gemma4 26B-A4B": GEMMA4_26B,
    "gpt_oss": GPT_OSS,
    "gpt_oss in MXFP4": GPT_OSS | {"quantization_config": {"quant_method": "mxfp4"}},
}


def new_model(entries: dict[str, Any]) -> Any:
    config = transformers.AutoConfig.for_model(**copy.deepcopy(entries))
    loader = (
        transformers.AutoModelForImageTextToText
        if "text_config" in entries
        else transformers.AutoModelForCausalLM
    )
    return loader.from_config(config, attn_implementation="eager").float().eval()


def formula(name: str, shape: list[int]) -> Any:
    """Returns a tensor's values, which depend only on its name. `cli/texts/src/tests/experts.rs` has the same formula."""
    seed, index = (
        sum(place * byte for place, byte in enumerate(name.encode())),
        torch.arange(math.prod(shape)),
    )
    numbers = ((31 * index * index + 17 * index + seed) % 1009).reshape(shape)
    if name.endswith("_blocks"):
        return (numbers % 256).to(torch.uint8)
    if name.endswith("_scales"):
        return (121 + numbers % 3).to(torch.uint8)
    return (numbers - 504) / 2048 + ("norm" in name or "scal" in name)


def extended_record(family: dict[str, Any]) -> dict[str, Any]:
    """Fills a checkpoint that transformers has saved with the formula, loads it, and scores a text."""
    entries = family if "text_config" in family else SHAPE | family | {"vocab_size": 11}
    model = new_model(
        {
            name: value
            for name, value in entries.items()
            if name != "quantization_config"
        }
    )
    with tempfile.TemporaryDirectory() as home:
        model.save_pretrained(home)
        saved, file = (
            json.loads(pathlib.Path(home, "config.json").read_text()),
            pathlib.Path(home, "model.safetensors"),
        )
        shapes = {
            name: list(tensor.shape)
            for name, tensor in safetensors.torch.load_file(file).items()
        }
        weights = {name: formula(name, shape) for name, shape in shapes.items()}
        if "quantization_config" in entries:
            # Without a GPU, transformers would round the experts to bf16, so it gets their values in f32.
            saved["quantization_config"] = entries["quantization_config"]
            for name in [
                name
                for name in shapes
                if ".experts." in name and name.endswith("_proj")
            ]:
                count, inputs, outputs = shapes.pop(name)
                parts = {
                    f"{name}_blocks": [count, outputs, inputs // 32, 16],
                    f"{name}_scales": [count, outputs, inputs // 32],
                }
                shapes |= parts
                blocks, scales = (formula(*part) for part in parts.items())
                weights[name] = transformers.integrations.convert_moe_packed_tensors(
                    blocks, scales, dtype=torch.float32
                ).contiguous()
        safetensors.torch.save_file(weights, file, {"format": "pt"})
        loaded = type(model).from_pretrained(
            home, attn_implementation="eager", dtype=torch.float32
        )
        with torch.no_grad():
            scores = log_probabilities(loaded, torch.tensor([TEXT]))[0].tolist()
    # The smallest tensor of each tower is enough to show that towers are skipped.
    towers = [
        name
        for name in shapes
        if "text_config" in entries
        and "language_model" not in name
        and "lm_head" not in name
    ]
    by_size = sorted(towers, key=lambda name: -math.prod(shapes[name]))
    smallest = {name.removeprefix("model.").split(".")[0]: name for name in by_size}
    for name in set(towers) - set(smallest.values()):
        del shapes[name]
    return {
        "config": entries,
        "saved": saved,
        "tensors": shapes,
        "scores": [round(x, 6) for x in scores],
    }


def write_expected(path: pathlib.Path) -> None:
    """Writes each family's config in both formats, and its last logits or its log-probabilities."""
    lines = []
    for name, family in FAMILIES.items():
        entries = SHAPE | family | {"vocab_size": 11}
        model = new_model(entries)
        with torch.no_grad():
            for tensor, weight in model.named_parameters():
                weight.copy_(formula(tensor, list(weight.shape)))
            logits = model(input_ids=torch.tensor([TEXT])).logits[0, -1]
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
    for name, family in EXTENDED_FAMILIES.items():
        lines.append(
            json.dumps({"name": name} | extended_record(family), separators=(",", ":"))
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


def main() -> None:
    if len(sys.argv) != 3 or sys.argv[1] != "--expected":
        sys.exit(__doc__)
    torch.manual_seed(1)
    transformers.logging.set_verbosity_error()
    transformers.logging.disable_progress_bar()
    write_expected(pathlib.Path(sys.argv[2]))


if __name__ == "__main__":
    main()
