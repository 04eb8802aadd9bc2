"""The tiny random models on which decoders.py compares MatrixAI with transformers."""

import copy
import dataclasses
import importlib
import json
import pathlib
from typing import Any

# The packages are imported dynamically, so that this file can be type-checked without installing them.
experts, families, peft, safetensors, tokenizers, torch, transformers = map(
    importlib.import_module, ["experts", "families", "peft", "safetensors.torch", "tokenizers", "torch", "transformers"])

# The vocabulary has the EOS token, the 256 bytes, and one merged token, because a GGUF file needs a merge.
VOCABULARY = 258
# Training divides a sequence into chunks of at most 256 tokens, between which recurrent states must be saved and restored.
LONG_TOKENS = 300
ATTENTION_TARGETS = ["q_proj", "k_proj", "v_proj", "o_proj", "qkv_proj", "in_proj_qkv", "in_proj_z", "in_proj_b", "in_proj_a", "out_proj"]
OTHER_TARGETS = ["gate_proj", "up_proj", "down_proj", "gate_up_proj", "c_attn", "c_proj", "c_fc"]
# GGUF does not record these settings, so a model that is to be converted needs the values of its family's published models.
GGUF_SETTINGS: dict[str, dict[str, Any]] = {
    "qwen2": {"use_sliding_window": False},
    "mistral": {"sliding_window": None},
    "gemma3_text": {"num_hidden_layers": 7, "sliding_window_pattern": 6, "query_pre_attn_scalar": 12, "rope_local_base_freq": 10_000.0},
    "smollm3": {"num_hidden_layers": 5, "no_rope_layer_interval": 4},
    "gpt_oss": {"swiglu_limit": 7.0},
}


@dataclasses.dataclass(frozen=True)
class Case:
    """A model's `config.json` entries, and the type in which its weights are stored."""

    entries: dict[str, Any]
    dtype: str = "float32"

    @property
    def text(self) -> dict[str, Any]:
        """Returns the entries of the decoder."""
        text: dict[str, Any] = self.entries.get("text_config", self.entries)
        return text

    @property
    def has_experts(self) -> bool:
        return "num_experts" in self.text or "num_local_experts" in self.text

    @property
    def is_quantised(self) -> bool:
        return "quantization_config" in self.entries

    @property
    def has_extended_layers(self) -> bool:
        return bool(self.text["model_type"].startswith(("qwen3_5", "gemma4")))

    @property
    def keeps_names_in_gguf(self) -> bool:
        """Returns whether an adapter of the GGUF file has this model's names. GGUF does not record whether its source was multimodal."""
        if "text_config" in self.entries:
            return bool(self.entries["model_type"] != "gemma3")
        return not self.has_extended_layers and self.entries["model_type"] != "ministral3"

    @property
    def tokens(self) -> int:
        """Returns the length of the texts. LongRoPE limits the context to the original one."""
        return LONG_TOKENS if self.has_extended_layers else 24 if self.text["model_type"] == "phi3" else 100

    def with_text(self, changes: dict[str, Any]) -> "Case":
        entries = copy.deepcopy(self.entries)
        entries.get("text_config", entries).update(changes)
        return dataclasses.replace(self, entries=entries)


def new_case(family: dict[str, Any], **changes: Any) -> Case:
    case = Case(family if "text_config" in family else families.SHAPE | family).with_text({"vocab_size": VOCABULARY})
    if case.has_extended_layers:
        # A scale in front of a norm has a visible effect only if the norm's epsilon is large.
        case = case.with_text({"max_position_embeddings": 512, "rms_norm_eps": 0.01})
    if "vocab_size_per_layer_input" in case.text:
        case = case.with_text({"vocab_size_per_layer_input": VOCABULARY})
    if "linear_num_key_heads" in case.text:
        # With two value heads for each of two key heads, the converter's permutation would be its own inverse.
        case = case.with_text({"linear_num_value_heads": 3 * case.text["linear_num_key_heads"]})
    if case.entries["model_type"] == "gemma4":
        audio = families.TOWER | {"subsampling_conv_channels": [8, 4], "output_proj_dims": 8}
        case = Case(case.entries | {"audio_config": audio})
    return case.with_text(changes)


def all_cases() -> dict[str, Case]:
    extended = families.EXTENDED_FAMILIES
    gpt2 = {"model_type": "gpt2", "n_embd": 32, "n_layer": 3, "n_head": 4, "n_positions": 128, "vocab_size": VOCABULARY, "bos_token_id": 0,
            "eos_token_id": 0, "attn_pdrop": 0.0, "embd_pdrop": 0.0, "resid_pdrop": 0.0}
    mixtures = {mixture["model_type"]: mixture for mixture in experts.MIXTURES.values()}
    cases = {"gpt2": Case(gpt2)} | {name: new_case(family) for name, family in (families.FAMILIES | mixtures | extended).items()}
    # Each row of an expert's matrices has several blocks of 32 weights.
    cases["gpt_oss in MXFP4"] = new_case(extended["gpt_oss in MXFP4"], hidden_size=64, intermediate_size=96)
    cases["gemma4 E2B"] = new_case(families.GEMMA4_E2B)
    for name, text in [("gemma4 31B", families.GEMMA4_31B), ("gemma4 26B-A4B", families.GEMMA4_26B)]:
        cases[f"{name} nested"] = new_case(families.nested("gemma4", text, extended["gemma4 E2B nested"]["vision_config"]))
    # Heads of the published widths fill whole vector registers, and so take other paths through the kernels.
    wide_qwen = new_case(extended["qwen3_5 nested"], head_dim=256, linear_key_head_dim=128, linear_value_head_dim=128,
                         rope_parameters=families.MROPE | {"mrope_section": [11, 11, 10]})
    wide_gemma = new_case(extended["gemma4 E2B nested"], head_dim=256, global_head_dim=512, num_key_value_heads=1, sliding_window=70)
    for name, case in [("qwen3_5 wide", wide_qwen), ("gemma4 E2B wide", wide_gemma), ("gpt_oss", cases["gpt_oss"])]:
        cases[f"{name} in BF16"] = dataclasses.replace(case, dtype="bfloat16")
    return cases


def random_weight(case: Case, name: str, shape: Any) -> Any:
    if name.endswith("A_log"):
        # The slowest heads remember hundreds of tokens.
        return torch.linspace(-6, 0, shape[0])[torch.randperm(shape[0])]
    if name.endswith(("q_norm.weight", "k_norm.weight")) and case.text["model_type"] == "gemma4_text":
        # Gemma 4 does not scale its scores, so these weights keep the softmax from saturating.
        return torch.normal(1.0, 0.2, shape) * shape[0] ** -0.25
    # These families add 1 to the weights of their norms.
    has_offset = case.text["model_type"].startswith(("gemma3", "qwen3_5")) and "linear_attn" not in name
    return torch.normal(float(not has_offset and any(part in name for part in ("norm", "scal", "ln_"))), 0.2, shape)


def quantise_experts(weights: dict[str, Any]) -> dict[str, Any]:
    """Returns the tensors with random experts in the published MXFP4 layout, and puts those experts' values into `weights`."""
    stored = dict(weights)
    for name in [name for name in weights if ".experts." in name and name.endswith("_proj")]:
        count, inputs, outputs = stored.pop(name).shape
        blocks = stored[f"{name}_blocks"] = torch.randint(0, 256, (count, outputs, inputs // 32, 16), dtype=torch.uint8)
        scales = stored[f"{name}_scales"] = torch.randint(122, 125, (count, outputs, inputs // 32), dtype=torch.uint8)
        weights[name] = transformers.integrations.convert_moe_packed_tensors(blocks, scales, dtype=torch.float32).contiguous()
    return stored


def round_expert_inputs(model: Any) -> None:
    """Makes gpt-oss's experts round their inputs to 8 bits, as every product with quantised weights does (docs/design/protocol.md)."""
    def rounded(values: Any) -> Any:
        groups = values.unflatten(-1, (-1, 32))
        largest = groups.abs().amax(-1, keepdim=True)
        return ((groups * (127 / largest)).round() * (largest / 127)).flatten(-2)

    for layer in model.model.layers:
        module = layer.mlp.experts
        module.register_forward_pre_hook(lambda _, inputs: (rounded(inputs[0]), *inputs[1:]))
        module._apply_gate = lambda values, gate=module._apply_gate: rounded(gate(values))


def prediction_tensors(case: Case, weights: dict[str, Any]) -> dict[str, Any]:
    """Returns the block for multi-token prediction, which the published checkpoints of Qwen3.5 have and transformers ignores."""
    layer, width = ".layers.1.", case.text["hidden_size"]
    block = {f"mtp.layers.0.{name.partition(layer)[2]}": tensor.clone() for name, tensor in weights.items() if layer in name}
    norms = {f"mtp.{name}.weight": torch.ones(width) for name in ("norm", "pre_fc_norm_embedding", "pre_fc_norm_hidden")}
    return block | norms | {"mtp.fc.weight": torch.ones(width, 2 * width)}


def save_tokenizer(directory: pathlib.Path) -> None:
    tokens = [families.EOS, *sorted(tokenizers.pre_tokenizers.ByteLevel.alphabet()), "~~"]
    tokenizer = tokenizers.Tokenizer(tokenizers.models.BPE({token: index for index, token in enumerate(tokens)}, [("~", "~")]))
    tokenizer.pre_tokenizer = tokenizers.pre_tokenizers.ByteLevel(add_prefix_space=False)
    tokenizer.decoder = tokenizers.decoders.ByteLevel()
    transformers.PreTrainedTokenizerFast(tokenizer_object=tokenizer, eos_token=families.EOS).save_pretrained(directory)


def load(model_class: Any, directory: pathlib.Path) -> Any:
    """Loads a checkpoint in f32, and fails unless it has exactly the model's tensors."""
    model, report = model_class.from_pretrained(directory, attn_implementation="eager", dtype=torch.float32, output_loading_info=True)
    if any(report.values()):
        raise ValueError(f"transformers does not load {directory.name} cleanly: {report}")
    # MatrixAI trains the padding token's embedding like any other.
    model.get_input_embeddings().padding_idx = None
    return model.eval()


def save_checkpoint(case: Case, directory: pathlib.Path) -> Any:
    """Saves a model with random weights in the layout of transformers, and returns it as transformers loads it."""
    model = families.new_model({name: value for name, value in case.entries.items() if name != "quantization_config"})
    model.to(getattr(torch, case.dtype)).save_pretrained(directory)
    save_tokenizer(directory)
    file, config = directory / "model.safetensors", json.loads((directory / "config.json").read_text())
    weights = {name: random_weight(case, name, tensor.shape).to(tensor.dtype) for name, tensor in sorted(safetensors.load_file(file).items())}
    stored = weights
    if case.is_quantised:
        # Without a GPU, transformers would round the experts to bf16, so it loads their values in f32 instead.
        stored, config["quantization_config"] = quantise_experts(weights), case.entries["quantization_config"]
    if case.text["model_type"].startswith("qwen3_5"):
        stored, config.get("text_config", config)["mtp_num_hidden_layers"] = weights | prediction_tensors(case, weights), 1
    safetensors.save_file(weights, file, {"format": "pt"})
    loaded = load(type(model), directory)
    if case.is_quantised:
        round_expert_inputs(loaded)
    # The loaded model may map the file, so it is replaced instead of being overwritten.
    file.unlink()
    safetensors.save_file(stored, file, {"format": "pt"})
    (directory / "config.json").write_text(json.dumps(config))
    return loaded


def add_older_entries(case: Case, directory: pathlib.Path) -> None:
    """Adds the entries that older converters read, and that transformers now saves in another form."""
    config = json.loads((directory / "config.json").read_text())
    text, names = config.get("text_config", config), ("full_attention_interval", "global_head_dim", "num_global_key_value_heads")
    text.update({name: case.text[name] for name in names if name in case.text})
    if case.text["model_type"] == "phi3":
        text.update(rope_scaling=text["rope_parameters"], partial_rotary_factor=case.text["partial_rotary_factor"])
    elif case.text.get("rope_scaling") == families.LLAMA3:
        text["original_max_position_embeddings"] = families.LLAMA3["original_max_position_embeddings"]
    (directory / "config.json").write_text(json.dumps(config))


def with_random_adapter(case: Case, model: Any) -> Any:
    """Returns a copy of the model with a nonzero adapter on every target that MatrixAI supports."""
    modules = {name.rpartition(".")[2] for name, _ in model.get_decoder().named_modules()}
    targets: Any = [name for name in ATTENTION_TARGETS + ([] if case.has_experts else OTHER_TARGETS) if name in modules]
    if case.entries["model_type"] == "gemma4":
        # peft cannot adapt the clipped linear layers of Gemma 4's towers. The towers of other models get adapters, which text never reaches.
        targets = rf".*language_model.*\.({'|'.join(targets)})"
    settings = peft.LoraConfig(task_type="CAUSAL_LM", r=5, lora_alpha=7, target_modules=targets, init_lora_weights=False,
                               fan_in_fan_out=case.entries["model_type"] == "gpt2")
    return peft.get_peft_model(copy.deepcopy(model), settings).eval()
