"""The pages with the keys of a team's members, and in a closed network."""

import copy
import csv
import json
import re
from collections.abc import Callable
from pathlib import Path
from urllib.request import ProxyHandler, Request, build_opener

from playwright.sync_api import expect

from network import DEADLINE_S, Computer, Network, get
from visitor import Visitor

# A name that would be markup in a page and a formula in a spreadsheet.
HOSTILE = "=1+<b>1"


def add_member(owner: Computer, name: str, role: str, file: str, *options: str) -> Path:
    owner.run("access", "add", f"--role={role}", f"--out={file}", *options, "--", name)
    return owner.folder / file


def sign_in(visitor: Visitor, key: Path) -> Visitor:
    visitor.field("Your key file").set_input_files(key)
    visitor.press("Use this key")
    return visitor


def test_members_act_within_their_roles_until_they_are_revoked(network: Network, visit: Callable[..., Visitor]) -> None:
    team = network.buyer
    key = add_member(team, HOSTILE, "submit", "submitter.key", "--daily-budget=2", "--expires=1h")
    admin_key = add_member(team, "lead", "admin", "lead.key")
    team.run("volume", "create", "team-notes")
    others = team.run("run", "--detach", "--name=not mine", "--", "sleep", "600")["job"]

    member = sign_in(visit(f"{network.web}/sign-in"), key)
    member.sees(f"{HOSTILE} (submit)", "#who")
    member.sees("of 2.00 MAI", "#member")
    member.sees("Only the account's own key can move money")
    member.looks("account-member")
    member.page.goto(f"{network.web}/jobs/{others}")
    member.sees("Only the member that has started this job", "#actions")
    team.run("job", "cancel", others)

    desk = network.computer("member")
    desk.env |= {"MATRIXAI_KEY": str(key), "MATRIXAI_PROJECT": "default project"}
    local = visit(desk.open())
    for link in ["Jobs", "New job", "A folder"]:
        local.press(link)
    expect(local.field("Project")).to_have_value("default project")
    (desk.folder / "work").mkdir()
    (desk.folder / "work/note").write_text("for the team\n")
    fields = {"Or its path": "work", "Command": "cat note", "Image": "", "Spending limit": "", "Project": HOSTILE}
    for label, value in fields.items():
        local.field(label).fill(value)
    local.press("Show the plan")
    local.press("Start", "#plan")
    local.sees("The job is complete")
    job = local.page.url.rpartition("/")[2]

    member.page.goto(f"{network.web}/jobs/{job}")
    member.sees("for the team", "#output")
    member.sees(f"Project\n{HOSTILE}", "#times")
    member.press(HOSTILE, "#times")
    expect(member.field("Member")).to_have_value(HOSTILE)
    expect(member.page.locator("#jobs tbody tr")).to_have_count(1)
    member.looks("jobs-member")

    member.press("My account")
    member.press("Usage")
    member.sees(HOSTILE, "#by-project")
    expect(member.page.locator("#cores rect")).not_to_have_count(0)
    member.looks("usage")
    with member.saves("Download the usage by member").open() as file:
        jobs = {row["member"]: row["jobs"] for row in csv.DictReader(file)}
    assert jobs[f"'{HOSTILE}"] == "1"
    member.field("First day").fill("2999-01-01")
    member.press("Show")
    member.sees("cannot end before it begins")

    member.press("My account")
    member.press("Storage")
    member.sees("team-notes", "#volumes")
    member.sees("not mine", "#stored")
    member.looks("storage")
    member.press("Members")
    member.sees("Only a member with the role admin can add and revoke members")
    expect(member.page.get_by_role("button", name="Revoke")).to_have_count(0)

    admin = sign_in(visit(f"{network.web}/sign-in?next=/account/members"), admin_key)
    admin.sees(HOSTILE, "#members")
    admin.looks("members")
    admin.press(f"Revoke {HOSTILE}")
    admin.signs(f"Revoke the member “{HOSTILE}”, and all members that it has added")
    member.sees("Your key was revoked")
    member.sees("Sign in", "#who")
    local.page.reload()
    local.sees("Your key was revoked")

    owner = visit(team.open())
    owner.press("Members")
    owner.press("Revoke lead")
    owner.press("Yes, revoke")
    owner.sees("This account has no members")


def test_the_wallet_names_the_project_that_it_signs(network: Network, visit: Callable[..., Visitor]) -> None:
    buyer = visit(f"{network.web}/account?next=/rent")
    buyer.makes_account()
    buyer.field("Project").fill("thesis\u202e")
    buyer.press("Rent for")
    buyer.sees("Usage reports list this under the project “thesis\ufffd”.", "dialog")


def test_a_receipt_without_reserved_money_is_not_called_valid(network: Network, visit: Callable[..., Visitor]) -> None:
    receipt = copy.deepcopy(network.receipt)
    receipt["escrow"] = dict.fromkeys(receipt["escrow"], "0")
    for share in receipt["shares"]:
        share |= {"account": receipt["owner"], "price_per_hour": "0", "paid": "0"}
    reader = visit(f"{network.web}/check")

    def check() -> None:
        reader.field("Receipt of a training job").fill(json.dumps(receipt))
        reader.press("Verify")

    # The signed record contradicts this receipt, so only its own consistency can be judged without the record.
    check()
    reader.sees("Do not trust this receipt", "#findings")
    reader.page.route("**/evidence", lambda route: route.fulfill(status=404, json={"error": "There is no record."}))
    check()
    reader.sees("ran on the organisation's own machines", "#findings h3")
    reader.sees("not checked The organisation's own machines replayed", "#findings")


def test_a_closed_network_shows_its_data_only_to_members(network: Network, visit: Callable[..., Visitor]) -> None:
    operator = network.computer("closed")
    _, ready = operator.serve("coordinator", "--data=node", "--grpc=127.0.0.1:0", "--web=127.0.0.1:0")
    operator.env["MATRIXAI_CLUSTER"], web = ready["grpc"], f"http://{ready['web']}"
    admin, node = operator.run("account", "key")["key"], f"{ready['node_key']}@{ready['grpc']}@{ready['web']}"
    operator.run("cluster", "init", "--test", f"--admin={admin}", f"--node={node}")
    account = operator.run("account", "show")["account"]
    key = add_member(operator, "reader", "read", "reader.key")
    operator.run("admin", "membership", "required")

    stranger = visit(f"{web}/machines")
    stranger.sees("This network is closed")
    stranger.looks("sign-in")
    request, job = stranger.page.request, "ab" * 20
    api = [f"/api/{name}" for name in ["accounts", "machines", "offers", "power", "jobs", "drilling"]]
    pages = ["/", "/network", "/economy", "/jobs", f"/accounts/{account}", "/account/usage/csv?by=day"]
    of_jobs = [f"/api/jobs/{job}", f"/api/jobs/{job}/evidence", f"/jobs/{job}/result", f"/jobs/{job}/tasks/0/stdout"]
    for path in [*api, *pages, *of_jobs, f"/api/power/{account}", "/live", "/changes"]:
        # A public key in the cookie only selects an account, and proves nothing.
        answer = request.get(web + path, headers={"cookie": f"key{web.rpartition(':')[2]}={admin}"})
        assert (answer.status, answer.headers["www-authenticate"]) == (401, "Bearer"), path
        assert "Balance" not in answer.text(), path
    assert [request.head(web + path).status for path in ["/sign-in", "/metrics", "/download/matrixai"]] == [200] * 3
    assert get(f"{web}/api/status")["role"] == "leader"

    member = sign_in(visit(f"{web}/account/members"), key)
    member.sees("reader (read)", "#who")
    # A browser whose claim has lapsed signs a new one by itself.
    member.context.clear_cookies()
    member.page.reload()
    member.sees("reader", "#members")
    (cookie,) = (cookie for cookie in member.context.cookies() if cookie["name"].startswith("member"))
    assert cookie["sameSite"] == "Lax"
    bearer = {"authorization": f"Bearer {cookie['value']}"}
    assert [request.get(web + path, headers=bearer).status for path in api + pages] == [200] * len(api + pages)
    forged = {"authorization": f"Bearer {cookie['value'][:-8]}00000000"}
    assert [request.get(web + path, headers=forged).status for path in [api[0], "/"]] == [401, 401]

    local = visit(operator.open())
    local.press("Members")
    add_member(operator, "newcomer", "read", "newcomer.key")
    for visitor in (member, local):
        visitor.sees("newcomer", "#members")

    with build_opener(ProxyHandler({})).open(Request(f"{web}/live", headers=bearer), timeout=DEADLINE_S) as feed:
        operator.run("access", "revoke", "reader")
        # The response ends because of the revocation. Otherwise reading it would time out.
        assert feed.read().startswith(b"retry")
    member.sees("Your key was revoked")
    assert [request.get(web + path, headers=bearer).status for path in [api[0], "/", "/live"]] == [401] * 3

    stranger.unfold("Create a key")
    stranger.field("Password for your key").fill("long enough")
    stranger.field("Confirm password").fill("long enough")
    stranger.press("Create my key")
    stranger.saves("Save my key")
    stranger.press("I have saved it")
    stranger.sees("admit the account id", "#new > p")
    (admitted,) = re.findall("[0-9a-f]{40}", stranger.page.inner_text("#new"))
    operator.run("admin", "admit", admitted)
    stranger.press("Open my account")
    stranger.sees("Balance", "#who")
