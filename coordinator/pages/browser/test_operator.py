"""The pages with which an operator or auditor checks the network."""

import copy
import json
from collections.abc import Callable

from playwright.sync_api import expect

from network import Network
from visitor import Visitor


def test_the_pages_of_the_network(network: Network, visit: Callable[..., Visitor]) -> None:
    operator = visit(f"{network.web}/network")
    operator.sees("All coordinators hold the same state")
    operator.press("Jobs", "#events")
    job = network.buyer.run("run", "--wait", "--", "true")["job"]
    expect(operator.page.locator(f"#events a[href='/jobs/{job}']").first).to_be_visible()
    operator.looks("network")
    for tab, text in [
        ("Benchmarking", "accepted"),
        ("Contribution", "Total earned"),
        ("Blocks", "written"),
        ("Economy", "Fee"),
        ("Machines", "FLOPS"),
    ]:
        operator.press(tab, "main > nav")
        operator.sees(text)
        operator.looks(tab.lower())
    operator.page.locator("tbody th a").first.click()
    operator.sees("Measured by the network")
    operator.looks("machine")
    operator.page.goto(f"{network.web}/machines/{network.receipt['block']['machine']}")
    operator.sees("Network rewards so far")


def test_a_receipt_is_audited_in_the_browser(network: Network, visit: Callable[..., Visitor]) -> None:
    operator = visit(f"{network.web}/check")

    def failing(receipt: object) -> list[int]:
        operator.page.reload()
        operator.field("Receipt of a training job").fill(json.dumps(receipt))
        operator.press("Verify")
        expect(operator.page.locator("#findings .badge")).to_have_count(9)
        verdicts = operator.page.locator("#findings .badge").all_inner_texts()
        return [place for place, verdict in enumerate(verdicts) if verdict != "passed"]

    assert failing(network.receipt) == []
    flattered, robbed = copy.deepcopy(network.receipt), copy.deepcopy(network.receipt)
    flattered["accuracy"]["last"] = 0.999
    assert failing(flattered) == [2]
    first, second = robbed["shares"][:2]
    first["paid"], second["paid"] = second["paid"], first["paid"]
    assert failing(robbed) == [2, 4]
    operator.sees("Do not trust this receipt")
    operator.looks("check")
    operator.field("Receipt of a training job").fill("<img src=x>")
    operator.press("Verify")
    expect(operator.page.get_by_role("alert")).to_be_visible()


def test_without_scripts_everything_reads_and_ones_own_pages_act(
    network: Network, visit: Callable[..., Visitor]
) -> None:
    reader = visit(f"{network.web}/jobs/new", scripts=False)
    reader.field("Image").fill("python:3.12")
    reader.press("Show the command")
    reader.sees("matrixai run --image=python:3.12 --budget=1 --no-folder")
    reader.press("Market")
    reader.field("Maximum MAI/h").fill("0.000001")
    reader.press("Show")
    reader.sees("No machine matches these filters")
    reader.press("Reset")
    reader.sees("FLOPS")
    owner = visit(network.computer("plain").open(), scripts=False)
    owner.press("Open my account")
    owner.press("Get 25 MAI")
    owner.sees("Balance 50.00 MAI", "#who")
