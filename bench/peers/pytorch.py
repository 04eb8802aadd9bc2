"""Trains three models with `matrixai train --here` and with PyTorch (f32, CPU, peft for LoRA): pytorch.py MATRIXAI [CASE...]

Both use the same weights, batch and number of threads. The cases are gpt2, lora and full. The case `smollm2` runs only when named and
checks a second known hash. The script needs torch, transformers and peft, and downloads two models. PyTorch's rate is that of its
median step with fused AdamW, whereas ours includes all steps, even the slower first one. The exit status is 1 if a hash or a loss is wrong."""

import dataclasses
import hashlib
import importlib
import json
import pathlib
import statistics
import subprocess
import sys
import tempfile
import time
from typing import Any

# The packages are imported dynamically, so that this file can be type-checked without installing them.
torch, transformers, peft, hub = map(importlib.import_module, ["torch", "transformers", "peft", "huggingface_hub"])

BATCH, RATE, DECAY, LOSS_DIFFERENCE_MAX = 4, 1e-4, 0.01, 1e-3
SMOLLM2 = "HuggingFaceTB/SmolLM2-135M-Instruct"
# The opening of Shakespeare's Coriolanus, as the data set "tiny Shakespeare" of Karpathy's char-rnn has it.
SPEECHES = """First Citizen:\nBefore we proceed any further, hear me speak.

All:\nSpeak, speak.

First Citizen:\nYou are all resolved rather to die than to famish?

All:\nResolved. resolved.

First Citizen:\nFirst, you know Caius Marcius is chief enemy to the people.

All:\nWe know't, we know't.

First Citizen:\nLet us kill him, and we'll have corn at our own price.\nIs't a verdict?

All:\nNo more talking on't; let it be done: away, away!

Second Citizen:\nOne word, good citizens.

First Citizen:\nWe are accounted poor citizens, the patricians good.
What authority surfeits on would relieve us: if they\nwould yield us but the superfluity, while it were
wholesome, we might guess they relieved us humanely;\nbut they think we are too dear: the leanness that
afflicts us, the object of our misery, is as an\ninventory to particularise their abundance; our
sufferance is a gain to them Let us revenge this with\nour pikes, ere we become rakes: for the gods know I
speak this in hunger for bread, not in thirst for revenge."""


@dataclasses.dataclass
class Case:
    title: str
    # The model's name on the hub, or None for a randomly initialised Llama model.
    model: str | None
    method: str
    sequence: int
    steps: int
    # The number of steps for PyTorch, which may be lower to keep the run short.
    peer_steps: int
    # The SHA-256 hash of the trained weights according to the reference implementation.
    known: str | None = None


CASES = {
    "gpt2": Case("GPT-2 124M, full", "openai-community/gpt2", "full", 64, 10, 3,
                 "61ba499d1d768711f80db5a201722baa1310f30af9a79008aa4a0ebf277d16f3"),
    "lora": Case("SmolLM2-135M, LoRA", SMOLLM2, "lora", 64, 5, 5),
    "full": Case("10.8 M, full", None, "full", 128, 10, 10),
    "smollm2": Case("SmolLM2-135M, full", SMOLLM2, "full", 64, 10, 3,
                    "9eecef361f49984815e1b111e5079720778ccda3d91544fdde41657471af946f"),
}


def prepare(case: Case, work: pathlib.Path) -> tuple[pathlib.Path, list[int]]:
    """Returns the model's directory and the token ids of the batch."""
    count = BATCH * case.sequence + 1
    if case.model is None:
        config = transformers.LlamaConfig(vocab_size=512, hidden_size=384, intermediate_size=1024, num_hidden_layers=6,
                                          num_attention_heads=6, tie_word_embeddings=True)
        transformers.LlamaForCausalLM(config).save_pretrained(work / "base")
        return work / "base", torch.randint(512, (count,)).tolist()
    folder = hub.snapshot_download(case.model, allow_patterns=["model.safetensors", "*.json", "merges.txt"], ignore_patterns="*/*")
    tokenizer = transformers.AutoTokenizer.from_pretrained(folder)
    ids = [one for speech in SPEECHES.split("\n\n") for one in [tokenizer.eos_token_id, *tokenizer.encode(speech + "\n\n")]]
    return pathlib.Path(folder), ids[:count]


def theirs(case: Case, folder: pathlib.Path, ids: list[int], work: pathlib.Path) -> tuple[list[float], float]:
    """Returns PyTorch's losses and tokens per second. With LoRA, also saves the initial adapter so that our run can start from it."""
    model = transformers.AutoModelForCausalLM.from_pretrained(folder).float()
    # MatrixAI trains the padding token's embedding like any other.
    model.get_input_embeddings().padding_idx = None
    if case.method == "lora":
        model = peft.get_peft_model(model, peft.LoraConfig(r=16, lora_alpha=32, target_modules="all-linear", task_type="CAUSAL_LM"))
        model.save_pretrained(work / "adapter")
    model.eval()  # no dropout
    trained = [tensor for tensor in model.parameters() if tensor.requires_grad]
    optimiser = torch.optim.AdamW(trained, lr=RATE, weight_decay=DECAY, fused=True)
    inputs, targets = torch.tensor(ids[:-1]).view(BATCH, -1), torch.tensor(ids[1:])
    losses, seconds = [], []
    for _ in range(case.peer_steps):
        began = time.perf_counter()
        loss = torch.nn.functional.cross_entropy(model(input_ids=inputs, use_cache=False).logits.flatten(0, 1), targets)
        optimiser.zero_grad()
        loss.backward()
        optimiser.step()
        seconds.append(time.perf_counter() - began)
        losses.append(loss.item())
    return losses, len(targets) / statistics.median(seconds)


def ours(program: str, case: Case, folder: pathlib.Path, ids: list[int], work: pathlib.Path) -> Any:
    (work / "ids").write_text("".join(f"{one}\n" for one in ids))
    options = {"model": folder, "tokens": work / "ids", "batch": BATCH, "sequence": case.sequence, "steps": case.steps,
               "method": case.method, "learning-rate": RATE, "weight-decay": DECAY, "schedule": "constant",
               "threads": torch.get_num_threads(), "out": work / "out", "output": "json"}
    if case.method == "lora":
        options["adapter"] = work / "adapter"
    command = [program, "train", "--here", *(f"--{name}={value}" for name, value in options.items())]
    done = subprocess.run(command, check=False, capture_output=True, text=True)
    if done.returncode:
        sys.exit(done.stdout + done.stderr)
    return json.loads(done.stdout)


def weights_hash(path: pathlib.Path) -> str:
    """Returns the hash of the tensor data after the header. A saved model keeps its base model's tensor order."""
    file = memoryview(path.read_bytes())
    return hashlib.sha256(file[8 + int.from_bytes(file[:8], "little"):]).hexdigest()


def compare(program: str, case: Case, work: pathlib.Path) -> bool:
    """Prints a table row and returns whether the results are correct."""
    torch.manual_seed(1)
    folder, ids = prepare(case, work)
    losses, rate = theirs(case, folder, ids, work)
    own = ours(program, case, folder, ids, work)
    difference = max(abs(own["losses"][step] - loss) for step, loss in enumerate(losses))
    found = weights_hash(work / "out/model.safetensors") if case.known else None
    verdict = f"{found[:8]}, {'as defined' if found == case.known else 'WRONG'}" if found else ""
    print(f"| {case.title} | {case.steps} of {BATCH} x {case.sequence} | {own['seconds']:.1f} | {own['tokens_per_s']:.0f} | {rate:.0f} "
          f"| {own['tokens_per_s'] / rate:.2f} | {difference:.6f} in {len(losses)} steps | {verdict} |", flush=True)
    return found == case.known and difference <= LOSS_DIFFERENCE_MAX


def main() -> None:
    if len(sys.argv) < 2 or not set(sys.argv[2:]) <= set(CASES):
        sys.exit(__doc__)
    transformers.logging.disable_progress_bar()
    print(f"PyTorch {torch.__version__}, peft {peft.__version__}, {torch.get_num_threads()} threads")
    print("| model | steps | seconds | tokens/s | PyTorch | ratio | largest loss difference | hash |\n" + "|---" * 8 + "|")
    right = True
    for name in sys.argv[2:] or ["gpt2", "lora", "full"]:
        with tempfile.TemporaryDirectory() as work:
            right &= compare(sys.argv[1], CASES[name], pathlib.Path(work))
    sys.exit(0 if right else 1)


main()
