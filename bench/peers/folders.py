"""Checks `matrixai train --here` and `matrixai generate` against transformers and peft.

    pip install torch transformers peft
    python bench/peers/folders.py target/release/matrixai

The models are small and randomly initialised, and use the tokenizers of GPT-2 and SmolLM2 from the hub. With --real, the script also
fine-tunes SmolLM2-135M-Instruct. Each line of output is one comparison, and the exit status is 1 if any comparison fails.
"""

import json
import pathlib
import subprocess
import sys
import tempfile
from typing import Any

import peft  # type: ignore
import torch  # type: ignore
import transformers  # type: ignore

GPT2, SMOL = "openai-community/gpt2", "HuggingFaceTB/SmolLM2-135M-Instruct"
LOSS_GAP_MAX = 2e-4
STEPS, RATE = 3, 1e-3
QUESTION = "Wie groß sind  1234 Äpfel,  don't you know? 🍎"
TURNS = [
    [("user", QUESTION), ("assistant", "About 7 cm each.\n\n\tÜber 語!")],
    [("system", "Be brief."), ("user", "Hi"), ("assistant", "Hello."), ("user", "2+2?"), ("assistant", "4")],
]
CHATS = [[{"role": role, "content": content} for role, content in turns] for turns in TURNS]
TEXTS = ["Mia was a small fox who lived near the river.", "One day, Mia found 12 keys near the river!"]
IGNORED = -100


class Comparison:
    """Runs the binary in a directory and records whether all comparisons agreed."""

    def __init__(self, binary: pathlib.Path, home: pathlib.Path) -> None:
        self.binary, self.home, self.agreed = binary, home, True
        (home / "chats.jsonl").write_text("".join(json.dumps({"messages": chat}) + "\n" for chat in CHATS))
        (home / "texts.txt").write_text("\n".join(TEXTS))

    def matrixai(self, *words: str) -> Any:
        done = subprocess.run([self.binary, *words, "--output", "json"], cwd=self.home, capture_output=True, text=True, check=False)
        if done.returncode:
            sys.exit(done.stderr)
        return json.loads(done.stdout)

    def train(self, options: str, steps: int, out: str) -> list[float]:
        line = f"train --here {options} --batch 2 --steps {steps} --learning-rate {RATE} --schedule constant --out {out}"
        return self.matrixai(*line.split())["losses"]

    def report(self, what: str, agrees: bool) -> None:
        print("ok  " if agrees else "FAIL", what, flush=True)
        self.agreed &= agrees

    def close(self, what: str, ours: list[float], theirs: list[float]) -> None:
        gap = max(abs(a - b) for a, b in zip(ours, theirs, strict=True))
        self.report(f"{what}, within {gap:.1e}", gap <= LOSS_GAP_MAX)

    def folder(self, name: str, options: str, start: Any = None) -> None:
        """Trains a model and loads its output directory. If `start` is given, PyTorch takes the same steps from that model."""
        losses = self.train(options, STEPS, name)
        path = str(self.home / name)
        tokenizer = transformers.AutoTokenizer.from_pretrained(path)
        if (self.home / name / "adapter_config.json").exists():
            model = peft.AutoPeftModelForCausalLM.from_pretrained(path).float()
        else:
            model, odd = transformers.AutoModelForCausalLM.from_pretrained(path, output_loading_info=True)
            self.report(f"{name}: opens with every tensor, in f32", not any(odd.values()) and model.dtype == torch.float32)
        chats = "chats.jsonl" in options
        rows = [of_chat(tokenizer, chat) for chat in CHATS] if chats else [of_text(tokenizer, text) for text in TEXTS]
        if start is None:
            after = self.train(options, STEPS + 1, "further")[-1]
        else:
            *theirs, after = trained(start, rows)
            self.close(f"{name}: each step's loss", losses, theirs)
        self.close(f"{name}: the saved model's loss", [after], [loss(model, rows).item()])

        prompt = templated(tokenizer, CHATS[0][:1], True) if chats else tokenizer(QUESTION)["input_ids"]
        ours = self.matrixai("generate", name, QUESTION, "--temperature", "0", "--max-tokens", "8")
        ids = torch.tensor([prompt])
        written = model.generate(input_ids=ids, attention_mask=torch.ones_like(ids), do_sample=False, max_new_tokens=8)
        text = tokenizer.decode(written[0, len(prompt) :], skip_special_tokens=True)
        self.report(f"{name}: the prompt's ids", ours["prompt_ids"] == prompt)
        self.report(f"{name}: the greedy text", ours["text"].strip() == text.strip())

    def base(self, name: str, config: Any, words: str, dtype: Any) -> Any:
        """Saves a random model in shards and loads it again in f32."""
        path = str(self.home / name)
        transformers.AutoModelForCausalLM.from_config(config).to(dtype).save_pretrained(path, max_shard_size="2MB")
        transformers.AutoTokenizer.from_pretrained(words).save_pretrained(path)
        return transformers.AutoModelForCausalLM.from_pretrained(path).float()


def templated(tokenizer: Any, chat: list[dict[str, str]], answer_next: bool) -> list[int]:
    return tokenizer.apply_chat_template(chat, add_generation_prompt=answer_next, return_dict=True)["input_ids"]


def of_chat(tokenizer: Any, chat: list[dict[str, str]]) -> tuple[list[int], list[int]]:
    """Returns token ids and labels. An answer is labelled from the end of its generation prompt to its EOS token."""
    ids = templated(tokenizer, chat, False)
    labels = [IGNORED] * len(ids)
    for place, message in enumerate(chat):
        if message["role"] == "assistant":
            start = len(templated(tokenizer, chat[:place], True))
            end = ids.index(tokenizer.eos_token_id, start) + 1
            labels[start:end] = ids[start:end]
    return ids, labels


def of_text(tokenizer: Any, text: str) -> tuple[list[int], list[int]]:
    ids = [*tokenizer(text)["input_ids"], tokenizer.eos_token_id]
    return ids, ids


def loss(model: Any, rows: list[tuple[list[int], list[int]]]) -> Any:
    """Returns the mean loss over all labelled tokens, without dropout."""
    logits = torch.cat([model.eval()(input_ids=torch.tensor([ids[:-1]])).logits[0] for ids, _ in rows])
    return torch.nn.functional.cross_entropy(logits, torch.tensor([label for _, labels in rows for label in labels[1:]]))


def trained(model: Any, rows: list[tuple[list[int], list[int]]]) -> list[float]:
    """Trains with PyTorch and returns the loss before each step and after the last."""
    adam, losses = torch.optim.AdamW([weight for weight in model.parameters() if weight.requires_grad], lr=RATE), []
    for _ in range(STEPS + 1):
        adam.zero_grad()
        now = loss(model, rows)
        now.backward()
        adam.step()
        losses.append(now.item())
    return losses


def compare(both: Comparison) -> None:
    both.folder("scratch-words", "--data texts.txt --width 32")
    both.folder("scratch-chats", "--data chats.jsonl --width 32 --vocabulary 280")

    gpt2 = both.base("gpt2", transformers.GPT2Config(n_embd=32, n_layer=2, n_head=2, initializer_range=0.2), GPT2, torch.float32)
    both.folder("gpt2-full", "--data chats.jsonl --model gpt2 --method full", gpt2)
    both.folder("gpt2-adapter", "--data texts.txt --model gpt2 --targets c_attn,mlp.c_proj")

    shape = {"vocab_size": 49152, "hidden_size": 32, "intermediate_size": 48, "num_hidden_layers": 2, "initializer_range": 0.2}
    shape |= {"num_attention_heads": 4, "num_key_value_heads": 2, "eos_token_id": 2}
    llama = both.base("llama", transformers.LlamaConfig(**shape), SMOL, torch.bfloat16)
    settings = peft.LoraConfig(task_type="CAUSAL_LM", r=4, target_modules="all-linear", init_lora_weights=False)
    adapted = peft.get_peft_model(llama, settings)
    adapted.save_pretrained(str(both.home / "of-peft"))
    both.folder("llama-adapter", "--data chats.jsonl --adapter of-peft", adapted)

    both.base("qwen", transformers.Qwen2Config(**shape), SMOL, torch.float16)
    # With this config, transformers uses Qwen's tokenizer class, so save the tokenizer again with Qwen's own split pattern.
    transformers.AutoTokenizer.from_pretrained(str(both.home / "qwen")).save_pretrained(str(both.home / "qwen"))
    both.folder("qwen-merged", "--data chats.jsonl --model qwen --merge")
    if "--real" in sys.argv:
        both.folder("smol-adapter", f"--data chats.jsonl --model {SMOL}")


def main() -> None:
    torch.manual_seed(1)
    transformers.logging.set_verbosity_error()
    transformers.logging.disable_progress_bar()
    print(f"transformers {transformers.__version__}, peft {peft.__version__}")
    with tempfile.TemporaryDirectory() as home:
        both = Comparison(pathlib.Path(sys.argv[1]).resolve(), pathlib.Path(home))
        compare(both)
    sys.exit(0 if both.agreed else 1)


if __name__ == "__main__":
    main()
