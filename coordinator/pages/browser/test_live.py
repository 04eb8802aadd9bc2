"""A page that shows "Live" must really be up to date."""

import re
from collections.abc import Callable

from playwright.sync_api import expect

from network import Network
from visitor import Visitor


def submit(network: Network, name: str) -> None:
    network.buyer.run("run", "--detach", f"--name={name}", "--", "true")


def test_more_tabs_than_a_browser_has_connections(network: Network, visit: Callable[..., Visitor]) -> None:
    reader = visit(f"{network.web}/jobs")
    tabs = [reader.context.new_page() for _ in range(7)]
    for tab in tabs:
        tab.goto(f"{network.web}/jobs")
    # The first tab held the event stream for all tabs.
    reader.page.close()
    submit(network, "seen-by-all")
    for tab in tabs:
        # This timeout is shorter than the periodic refresh, so only a change event can satisfy it.
        expect(tab.locator("#jobs")).to_contain_text("seen-by-all", timeout=45_000)


def test_reading_and_typing_are_not_disturbed(network: Network, visit: Callable[..., Visitor]) -> None:
    reader = visit(f"{network.web}/jobs")
    reader.page.get_by_role("cell", name="completed").first.click()
    submit(network, "after-a-click")
    reader.sees("after-a-click")
    reader.field("Name").fill("half a wo")
    submit(network, "while-typing")
    reader.sees("while-typing")
    expect(reader.field("Name")).to_have_value("half a wo")
    expect(reader.field("Name")).to_be_focused()
    reader.page.get_by_role("heading", name="Jobs").select_text()
    reader.sees("Paused", "#live")
    reader.page.evaluate("getSelection().removeAllRanges()")
    reader.sees("Live", "#live")


def test_a_coordinator_that_hangs_is_not_live(network: Network, visit: Callable[..., Visitor]) -> None:
    reader = visit(f"{network.web}/network")
    reader.sees("Live", "#live")
    with network.hanging():
        reader.sees(re.compile(r"Last contact \d+ s ago"), "#live")
        expect(reader.page.locator("#lost").get_by_role("link")).to_have_count(2)
    reader.sees("Live", "#live")
    expect(reader.page.locator("#lost")).to_be_hidden()
