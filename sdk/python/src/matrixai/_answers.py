"""Typed records of an inference batch: its plan, its answers and the findings on its proof."""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from typing import Any


@dataclass(frozen=True)
class InputSummary:
    """A description of how the input of a batch was read."""

    format: str
    """The name of the format, such as "CSV" or "JSON Lines"."""
    columns: tuple[str, ...]
    """The columns or fields from which the requests are built."""
    ignored_columns: tuple[str, ...]
    """The columns or fields that have values but are not read."""
    first_prompt: str | None
    """The first prompt. Long messages are shortened, and those of a chat have their roles."""
    notes: tuple[str, ...]
    first_answers: tuple[str, ...] = ()
    """The correct answers of the first prompt, if a reward of GRPO reads them."""


@dataclass(frozen=True)
class InferencePlan:
    """The expected machines, time and cost of a batch. Amounts are in MAI and include fees."""

    machines: int
    stages: int
    """The number of machines over which the model's layers are split. With 1, each machine holds the whole model."""
    tokens: int
    """The expected number of tokens of all prompts and answers."""
    tokens_per_s: float
    expected_time: timedelta
    expected_cost: Decimal
    price_per_million_tokens: Decimal
    budget: Decimal
    """The given budget, or the one that the program recommends."""
    input: InputSummary | None = None
    """How the input was read, or None with a program of an earlier release."""


@dataclass(frozen=True)
class Answer:
    """The outcome of one request of a batch."""

    custom_id: str | None
    """The request's id, which for an item of a list defaults to its index. A malformed line of a file has none."""
    body: Mapping[str, Any]
    """The response in OpenAI's format. It is empty unless the request has succeeded."""
    error: str
    """The reason why there is no response, or an empty string."""
    error_code: str
    """The name of that reason. With "not_answered", `Batch.resume` can still get the answer."""

    @property
    def succeeded(self) -> bool:
        """Whether the request has a response."""
        return not self.error_code

    @property
    def text(self) -> str | None:
        """The text of the first choice, or None after a failure, for an embedding, and for tool calls without text."""
        choice = self.body.get("choices", [{}])[0]
        text: str | None = choice["message"].get("content") if "message" in choice else choice.get("text")
        return text

    @property
    def reasoning(self) -> str | None:
        """The reasoning that preceded the first choice's text, or None if there was none."""
        reasoning: str | None = self.body.get("choices", [{}])[0].get("message", {}).get("reasoning_content")
        return reasoning

    @property
    def embedding(self) -> list[float] | None:
        """The embedding of the request's first input, or None if the response has none as a list of numbers."""
        embedding = self.body.get("data", [{}])[0].get("embedding")
        return embedding if isinstance(embedding, list) else None


@dataclass(frozen=True)
class Verification:
    """The findings on a proof that holds."""

    cluster_id: str | None
    """The id of the cluster that signed the jobs' records, or None if the batch had no job."""
    confirmed: Mapping[str, str]
    """A description of each check that passed, by the check's name."""
    not_checked: Mapping[str, str]
    """The reason for each check that was skipped, by the check's name."""


def plan_of(value: Any) -> InferencePlan:
    """Converts the output of `infer --plan`."""
    return InferencePlan(
        machines=value["machines"],
        stages=value["stages"],
        tokens=value["tokens"],
        tokens_per_s=value["tokens_per_s"],
        expected_time=timedelta(seconds=value["expected_s"]),
        expected_cost=Decimal(value["expected_cost"]),
        price_per_million_tokens=Decimal(value["price_per_million_tokens"]),
        budget=Decimal(value["budget"]),
        input=input_of(value),
    )


def input_of(value: Any) -> InputSummary | None:
    """Converts the `input` in the output of `infer`."""
    found = value.get("input")
    if found is None:
        return None
    columns, ignored, notes = (tuple(found[name]) for name in ("columns", "ignored_columns", "notes"))
    answers = tuple(found.get("first_answers", ()))
    return InputSummary(found["format"], columns, ignored, found["first_prompt"], notes, answers)


def answer_of(value: Any) -> Answer:
    """Converts one line of `output.jsonl` or `errors.jsonl`."""
    error = value["error"]
    if error is None:
        return Answer(value["custom_id"], value["response"]["body"], "", "")
    return Answer(value["custom_id"], {}, error["message"], error["code"])


def verification_of(value: Any) -> Verification:
    """Converts the output of `proof verify`."""
    return Verification(value["cluster_id"], value["confirmed"], value["not_checked"])
