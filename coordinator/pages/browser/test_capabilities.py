"""A machine that cannot run containers: its owner learns why, and nobody pays for it without knowing."""

import shlex
from collections.abc import Callable
from pathlib import Path

from playwright.sync_api import expect

from network import Network
from visitor import Visitor


def test_a_machine_without_containers_is_offered_as_such(network: Network, visit: Callable[..., Visitor]) -> None:
    provider, laptop = visit(network.computer("lender").open()), network.computer("bare")
    provider.press("Open my account")
    provider.sees("Balance", "#who")
    provider.press("Share a device")
    provider.sees("./matrixai share")
    share = shlex.split(provider.page.locator(".command code").inner_text().split("./matrixai ")[1])
    # The worker finds this crun first. The users of containers must be able to reach it.
    (laptop.folder / "crun").write_text("#!/bin/sh\necho 'crun is broken' >&2\nexit 1\n")
    (laptop.folder / "crun").chmod(0o755)
    laptop.env |= {"MATRIXAI_NO_SERVICE": "1", "PATH": f"{laptop.folder}:{laptop.env['PATH']}"}
    network.children.callback(laptop.run, "share", "--remove")
    shared = laptop.run(*share, "--cpu-limit=0.5")
    machine = shared["machine"]
    assert shared["containers_missing"], shared
    provider.press("Yes, add it")
    provider.sees("Its worker reports: ", f"#m{machine}")
    provider.sees("crun", f"#m{machine} .notice")
    provider.looks("share-no-containers")
    provider.press("Offer")
    provider.sees("Offered for")

    desk = network.computer("renter")
    buyer = visit(desk.open())
    buyer.press("Open my account")
    buyer.sees("Balance", "#who")
    buyer.press("Market")
    buyer.sees("1 other machine can be used only for training or inference")
    buyer.sees("Train", f"#m{machine} .do")

    settings = Path(shared["settings"])
    settings.write_text(settings.read_text().replace('programs = "none"', 'programs = "renters"'))
    laptop.run(*share)
    buyer.sees("plain programs, training and inference, no containers", f"#m{machine}")
    buyer.field("Runs").select_option("containers")
    buyer.press("Show")
    buyer.sees("with these filters")
    expect(buyer.page.locator(f"#m{machine}")).to_have_count(0)
    buyer.press("Reset")
    buyer.press("Rent", f"#m{machine}")
    buyer.sees("This machine cannot run containers", "#terms")
    buyer.looks("rent-no-containers")
    buyer.press("Rent for at most")
    buyer.press("Run a program on it")
    buyer.sees("A folder", "#wish h2")
    expect(buyer.page.locator("[name=image]")).to_have_count(0)

    # The command line can still submit a job that the rented machine cannot run.
    job = desk.run("run", "--detach", f"--image={desk.image()}", "--no-folder", "--", "sh", "-c", "true")["job"]
    buyer.page.goto(buyer.page.url.split("/jobs")[0] + f"/jobs/{job}")
    buyer.sees("Your rental is billed while the job waits")
    buyer.unfold("End this rental")
    buyer.looks("job-unused-rent")
    buyer.press("End the rental")
    expect(buyer.page.locator("#unused")).to_have_count(0)
    desk.run("job", "cancel", job)
