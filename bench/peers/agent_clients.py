#!/usr/bin/env python3
"""Runs streamed tool loops of OpenAI's Agents SDK and of Anthropic's client against `matrixai serve --here`.

    pip install openai-agents anthropic
    python3 bench/peers/agent_clients.py MATRIXAI

The server runs SmolLM2-135M-Instruct, which is too small to choose a tool by itself, so the first request of each loop demands a call.
Both clients validate every response strictly. The exit status is 1 if a check fails.
"""

import asyncio
import importlib
import json
import subprocess
import sys
from typing import Any, Literal

agents, anthropic, openai, pydantic = map(importlib.import_module, ["agents", "anthropic", "openai", "pydantic"])

MODEL, KEY, QUESTION = "HuggingFaceTB/SmolLM2-135M-Instruct", "test-key", "What is the weather in Oslo?"
STRICT = {"api_key": KEY, "max_retries": 0, "_strict_response_validation": True}
calls: list[str] = []


def weather(city: Literal["Oslo", "Rome"]) -> str:
    """Gets the weather in a city.

    Args:
        city: The name of the city.
    """
    calls.append(city)
    return f"It is raining in {city}."


async def agents_sdk(url: str, model: str) -> str:
    agents.set_tracing_disabled(True)
    settings = agents.ModelSettings(tool_choice="required", temperature=0, max_tokens=40)
    served = agents.OpenAIResponsesModel(model, openai.AsyncOpenAI(base_url=url, **STRICT))
    agent = agents.Agent(name="Forecaster", model=served, model_settings=settings, tools=[agents.function_tool(weather)])
    run = agents.Runner.run_streamed(agent, QUESTION)
    events = [event.data async for event in run.stream_events() if event.type == "raw_response_event"]
    streamed = "".join(event.delta for event in events if event.type == "response.output_text.delta")
    assert streamed == run.final_output, (streamed, run.final_output)
    return streamed


def anthropic_client(url: str, model: str) -> str:
    client, tool = anthropic.Anthropic(base_url=url.removesuffix("/v1"), **STRICT), anthropic.beta_tool(weather).to_dict()
    messages: list[Any] = [{"role": "user", "content": QUESTION}]
    common = {"model": model, "max_tokens": 40, "tools": [tool], "extra_body": {"temperature": 0}}
    with client.messages.stream(messages=messages, tool_choice={"type": "any"}, **common) as stream:
        first = stream.get_final_message()
    assert first.stop_reason == "tool_use", first
    results = [{"type": "tool_result", "tool_use_id": call.id, "content": weather(**call.input)} for call in first.content]
    messages += [{"role": "assistant", "content": first.content}, {"role": "user", "content": results}]
    with client.messages.stream(messages=messages, **common) as stream:
        return "".join(stream.text_stream)


def anthropic_runner(url: str, model: str) -> str:
    """The runner first asks for a thread on the server, and must fall back to sending the conversation."""
    client, messages = anthropic.Anthropic(base_url=url.removesuffix("/v1"), **STRICT), [{"role": "user", "content": QUESTION}]
    runner = client.beta.messages.tool_runner(model=model, max_tokens=40, tools=[anthropic.beta_tool(weather)], messages=messages,
                                              tool_choice={"type": "any"}, max_iterations=2, extra_body={"temperature": 0})
    return str(runner.until_done().stop_reason)


def typed_responses(url: str, model: str) -> str:
    client, city = openai.OpenAI(base_url=url, **STRICT), pydantic.create_model("City", city=(Literal["Oslo", "Rome"], ...))
    first = client.responses.parse(model=model, input=QUESTION, text_format=city, temperature=0)
    weather(first.output_parsed.city)
    assert client.responses.retrieve(first.id).output_text == first.output_text
    options = {"model": model, "temperature": 0, "max_output_tokens": 16}
    again = {"role": "user", "content": "Which city was that?"}
    continued = client.responses.create(previous_response_id=first.id, input=[again], **options).output_text
    assert continued == client.responses.create(input=[{"role": "user", "content": QUESTION}, *first.output, again], **options).output_text
    return str(continued)


def main(program: str) -> None:
    command = [program, "serve", "--here", "--model", MODEL, "--listen", "127.0.0.1:0", "--api-key", KEY, "--output", "json"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        try:
            assert server.stdout
            ready = json.loads(server.stdout.readline())
            url, model = ready["base_url"], ready["models"][0]
            for name, check in [
                (f"openai-agents {agents.__version__}", lambda: asyncio.run(agents_sdk(url, model))),
                (f"anthropic {anthropic.__version__}", lambda: anthropic_client(url, model)),
                ("its tool runner", lambda: anthropic_runner(url, model)),
                (f"openai {openai.__version__}", lambda: typed_responses(url, model)),
            ]:
                calls.clear()
                answer = check()
                assert calls and answer, name
                print(f"{name}: weather({calls[0]!r}), and then {answer!r}")
        finally:
            server.terminate()


if __name__ == "__main__":
    main(sys.argv[1] if len(sys.argv) == 2 else sys.exit(__doc__))
