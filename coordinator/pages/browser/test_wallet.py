"""The browser wallet on a coordinator's pages."""

import hashlib
import json
import re
from collections.abc import Callable

from playwright.sync_api import Route, expect

from network import Network
from visitor import PASSWORD, Visitor


def send(visitor: Visitor, to: str, mai: str) -> None:
    visitor.page.reload()
    visitor.unfold("Send money")
    visitor.field("Recipient account").fill(to)
    visitor.page.locator("#send [name=amount]").fill(mai)
    visitor.press("Send", "#send")


def test_from_an_empty_browser_to_a_rent_by_keyboard(network: Network, visit: Callable[..., Visitor]) -> None:
    buyer = visit(f"{network.web}/rent")
    buyer.press("Open an account to rent")
    buyer.makes_account()
    buyer.field("Maximum MAI/h").fill("0.000001")
    buyer.page.keyboard.press("Enter")
    buyer.sees("Rent for at most 0.00000101 MAI")
    expect(buyer.field("Must support")).to_have_value("containers")
    for _ in range(20):
        buyer.page.keyboard.press("Tab")
        if buyer.page.evaluate("document.activeElement.textContent").startswith("Rent for"):
            break
    buyer.page.keyboard.press("Enter")
    buyer.sees("Rent a machine for 1 h, at up to 0.000001 MAI per hour.\n\nThis costs at most 0.00000101 MAI", "dialog")
    buyer.looks("wallet-question")
    expect(buyer.page.get_by_role("button", name="Cancel")).to_be_focused()
    buyer.page.keyboard.press("Shift+Tab")
    buyer.page.keyboard.press("Enter")
    buyer.sees(re.compile(r"0 of \d+ open offers match"))
    buyer.press("Cancel the order")
    buyer.sees("You have no active rentals")
    buyer.sees("Balance 25.00 MAI", "#who")


def test_money_moves_once_and_only_as_the_wallet_says(network: Network, visit: Callable[..., Visitor]) -> None:
    payer, payee = visit(f"{network.web}/account"), network.buyer.run("account", "show")["account"]
    payer.makes_account()

    def lose_the_answer(route: Route) -> None:
        route.fetch()
        route.abort()

    payer.page.route("**/api/submit", lose_the_answer, times=1)
    send(payer, payee, "2")
    payer.signs(f"Send 2 MAI to account {payee}")
    payer.sees("Press the button again")
    with payer.page.expect_event("load"):
        payer.press("Send", "#send")
    payer.sees("Balance 23.00 MAI", "#who")

    payer.page.route("**/api/submit", lose_the_answer, times=1)
    send(payer, payee, "0.5")
    payer.signs("Send 0.5 MAI")
    payer.sees("Press the button again")
    payer.page.reload()
    payer.sees(f"arrived: Send 0.5 MAI to account {payee}. A payment cannot be undone. The action succeeded.")
    payer.sees("Balance 22.50 MAI", "#who")

    payer.unfold("Spending limit of this browser")
    payer.field("MAI per 24 hours").fill("3")
    with payer.page.expect_event("load"):
        payer.press("Set", "#limit")
    send(payer, payee, "1.5")
    payer.sees("at most 3 MAI in 24 hours")

    payer.unfold("Payout account")
    payer.field("Pay earnings to").fill(payee)
    payer.press("Set", "#payout")
    with payer.page.expect_event("load"):
        payer.signs(f"paid to account {payee}")
    expect(payer.page.locator("#payout [name=account]")).to_have_value(payee)

    # Simulate a coordinator that drafts a different command than requested: BurnFunds of "9" (see ledger.proto).
    burning = json.dumps({"payload": "0a068a04030a0139", "expires_ms": 1, "next": "/"})
    payer.page.route("**/do/draw", lambda route: route.fulfill(content_type="application/json", body=burning))
    payer.press("Get 25 MAI")
    payer.sees("Nothing was signed")
    readable = (
        "import(document.scripts[0].src.replace('site', 'vault')).then(v => v.own()).then(k => k.secret.extractable)"
    )
    assert payer.page.evaluate(readable) is False


def test_a_saved_key_works_everywhere_until_it_is_replaced(network: Network, visit: Callable[..., Visitor]) -> None:
    owner, desk = visit(f"{network.web}/account"), network.computer("owner")
    # Firefox 140 ESR cannot export an imported Ed25519 key.
    owner.page.evaluate("() => { crypto.subtle.exportKey = () => Promise.reject(new DOMException('OperationError')) }")
    key, recovery = owner.makes_account()
    account = key.stem.removeprefix("matrixai-")
    desk.env |= {"MATRIXAI_KEY": str(key), "MATRIXAI_PASSWORD": PASSWORD}
    assert desk.run("account", "show")["account"] == account

    # The program writes the backup, and a browser reads it.
    at_home = visit(desk.open())
    at_home.unfold("Save a backup")
    at_home.field("Password").fill("another one")
    at_home.field("Confirm password").fill("another one")
    backup = at_home.saves("Save")
    phone = visit(f"{network.web}/account")
    phone.field("Your key file").set_input_files(backup)
    phone.field("File password").fill(PASSWORD)
    phone.press("Use this key")
    phone.sees("The password is wrong for this key file")
    phone.field("File password").fill("another one")
    phone.press("Use this key")
    phone.sees(account)

    finder = visit(f"{network.web}/account")
    finder.unfold("My key is lost")
    finder.field("Your recovery file").set_input_files(recovery)
    finder.page.locator("#recovery [data-field=password]").fill(PASSWORD)
    finder.field("Account id").fill(recovery.name)
    finder.press("Recover my account")
    finder.saves("Save my key")
    finder.press("I have saved it")
    finder.signs("The previous key is revoked")
    finder.sees("Balance 25.00 MAI", "#who")
    phone.page.reload()
    phone.sees("another key has replaced this one")


def test_a_private_job_is_watched_stopped_and_fetched(network: Network, visit: Callable[..., Visitor]) -> None:
    script = "echo first; echo kept > note; trap 'exit 0' TERM; sleep 600 & wait"
    job = network.buyer.run("run", "--detach", "--keep=note", "--", "sh", "-c", script)["job"]
    owner = visit(f"{network.web}/account?next=/jobs/{job}")
    owner.field("Your key file").set_input_files(network.buyer.folder / network.buyer.env["MATRIXAI_KEY"])
    owner.press("Use this key")
    owner.sees(re.compile("running.*first", re.DOTALL), "#output")
    owner.unfold("Stop")
    owner.looks("job-running")
    owner.press("Stop the job")
    owner.signs(f"Stop job {job}")
    owner.sees("cancelled")

    made = [
        network.buyer.run("run", "--wait", "--keep=large", "--", "sh", "-c", f"seq {last} > large")["job"]
        for last in (99_999, 5)
    ]
    owner.page.goto(f"{network.web}/jobs/{made[0]}")
    assert owner.saves("large").read_text().split() == [str(number) for number in range(1, 100_000)]
    (claim,) = (cookie for cookie in owner.context.cookies(owner.page.url) if cookie["name"].startswith("claim"))
    stranger, cookie = visit(network.web).page.request, {"cookie": f"{claim['name']}={claim['value']}"}
    files = [f"{network.web}/jobs/{job}/tasks/0/0" for job in made]
    assert stranger.get(files[0]).status == 403
    # A claim for one job opens no other, not even of the same owner.
    assert [stranger.get(file, headers=cookie).status for file in files] == [200, 403]
    owner.page.goto(f"{network.web}/jobs/{network.receipt['job']}")
    assert hashlib.sha256(owner.saves("Download the weights").read_bytes()).hexdigest() == network.receipt["model"]
