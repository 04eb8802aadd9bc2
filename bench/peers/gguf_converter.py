"""Runs the converter of a llama.cpp checkout on several tiny models in one process: gguf_converter.py CHECKOUT

Each line of standard input is a JSON list of the converter's arguments. Each line of output is JSON too: null, or the reason why the
conversion failed. The converter recognises only published tokenizers, so every model's tokenizer is written as plain byte-level BPE.
Everything else is the converter's own work.
"""

import contextlib
import importlib
import json
import logging
import pathlib
import sys
from typing import Any


def accept_tiny_models(text_model: Any) -> None:
    initialise = text_model.__init__

    def patched(model: Any, *arguments: Any, **options: Any) -> None:
        initialise(model, *arguments, **options)
        # The installed transformers drops some entries of config.json that older converters read.
        config = json.loads((model.dir_model / "config.json").read_text())
        model.hparams = config.get("text_config", config) | model.hparams
        model.get_vocab_base_pre = lambda _: "gpt-2"
        model.set_vocab = model._set_vocab_gpt2

    text_model.__init__ = patched


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    # The checkout's own version of the package `gguf` must come before an installed one.
    sys.path[:0] = [sys.argv[1], str(pathlib.Path(sys.argv[1], "gguf-py"))]
    converter = importlib.import_module("convert_hf_to_gguf")
    accept_tiny_models(importlib.import_module("conversion.base").TextModel)
    logging.disable(logging.WARNING)
    for line in sys.stdin:
        sys.argv[1:], failure = json.loads(line), None
        try:
            with contextlib.redirect_stdout(sys.stderr):
                converter.main()
        except (Exception, SystemExit) as error:  # noqa: BLE001 - The caller reports every failure of the converter.
            failure = repr(error)
        print(json.dumps(failure), flush=True)


if __name__ == "__main__":
    main()
