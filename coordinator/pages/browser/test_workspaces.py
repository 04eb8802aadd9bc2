"""The page of a workspace, while it runs and after it has ended."""

import re
import shlex
from collections.abc import Callable

from playwright.sync_api import expect

from network import Network
from visitor import Visitor

NAME = "-<img src=x> '$(reboot)`"


def test_a_workspace_shows_its_save_its_end_and_its_commands(network: Network, visit: Callable[..., Visitor]) -> None:
    desk = network.computer("tenant")
    desk.run("account", "new")
    desk.run("faucet", "10")
    desk.image()
    job = desk.run("rent", "--detach", f"--name={NAME}", "--image=box.tar", "--keep=project", "--idle=2h")["job"]
    owner = visit(desk.open())
    try:
        owner.press("Jobs")
        owner.sees("workspace, nothing saved", "#jobs")
        owner.press(NAME)
        owner.sees("The workspace is running", ".lead")
        owner.sees(NAME, "h1")
        owner.sees(f"matrixai ssh {job[:10]}", "#commands")
        owner.sees(re.compile(r"ends with its rental at .+, in \d+ h.+idle for 2 h", re.DOTALL), "#end")
        desk.shell(desk.program, "ssh", job, "--", "echo precious > project/a")
        owner.sees(re.compile(r"last saved \d+ (s|min) ago \(9 B\)"), "#save")
        owner.looks("workspace")
        owner.unfold("Stop")
        owner.press("Stop the workspace")
        owner.sees("because its owner stopped it", ".lead")
    finally:
        desk.run("stop", job)
    expect(owner.page.locator("#save")).not_to_contain_text("in progress")
    assert [shlex.split(command) for command in owner.page.locator("#commands code").all_inner_texts()] == [
        ["matrixai", "fetch", job[:10]],
        ["matrixai", "rent", f"--name={NAME}", "--image", "box.tar", "--idle", "7200s", "--from", job[:10]],
    ]
    expect(owner.page.locator("main form, #actions a")).to_have_count(0)
    assert not re.search("fail|task", owner.page.inner_text("main"), re.IGNORECASE)
    owner.looks("workspace-ended")
    owner.press("Jobs")
    owner.sees(re.compile(r"workspace, saved .+ ago \(9 B\)"), "#jobs")
    owner.looks("jobs-workspace")

    stranger = visit(f"{network.web}/jobs/{job}")
    stranger.sees("(9 B)", "#save")
    stranger.sees("--image IMAGE", "#commands")
    assert "box.tar" not in stranger.page.content() and "project" not in stranger.page.inner_text("main")
