"""Pools, the catalog and verified programs, with sellers who write hostile text."""

import json
import re
from collections.abc import Callable, Iterator
from contextlib import ExitStack

import pytest
from playwright.sync_api import expect

from network import Network
from visitor import Visitor

MARKUP = "<img src=x onerror=alert(1)>"
LONGEST_NAME = "w" * 32
# A module that exports a memory and an empty `_start`.
MODULE = bytes.fromhex(
    "0061736d01000000 010401600000 03020100 0503010001 071302 066d656d6f72790200 065f73746172740000 0a040102000b"
)


@pytest.fixture(scope="module")
def market(network: Network) -> Iterator[Network]:
    """A separate cluster, whose machines these tests rent."""
    with ExitStack() as children:
        yield Network(network.program, network.computer("sellers").folder, children)


@pytest.fixture
def unused_market(network: Network) -> Iterator[Network]:
    """A cluster whose sellers have no locked pay, which would keep them from joining a pool for an hour."""
    with ExitStack() as children:
        yield Network(network.program, network.computer("pooling").folder, children)


def test_the_form_starts_verified_programs(market: Network, visit: Callable[..., Visitor]) -> None:
    desk = market.computer("verifier")
    (desk.folder / "empty.wasm").write_bytes(MODULE)
    buyer = visit(desk.open())
    for link in ["Open my account", "Jobs", "New job", "A WebAssembly module"]:
        buyer.press(link)
        buyer.sees("Balance", "#who")
    buyer.field("Module").set_input_files(desk.folder / "empty.wasm")
    buyer.unfold("Name, number of tasks")
    buyer.field("Name").fill(MARKUP)
    buyer.field("Seed").fill("7")
    buyer.looks("job-module-form")
    buyer.press("Show the plan")
    buyer.sees("paid by fuel", "#plan")
    buyer.press("Start", "#plan")
    buyer.sees(re.compile("confirmed 1 of 1.*proof verify", re.DOTALL), "#checks")
    buyer.sees(MARKUP, "h1")
    buyer.sees("billed by fuel", "#cost")
    buyer.looks("job-module")

    buyer.press("Jobs")
    buyer.press("New job")
    buyer.field("Image").fill(str(desk.image()))
    buyer.field("Command").fill("sh -c 'echo verified'")
    buyer.unfold("Name, number of tasks")
    buyer.field("Tolerance").fill("0.001")
    buyer.press("Show the plan")
    buyer.sees("A tolerance applies only to a verified job")
    buyer.field("Verification").select_option(label="Rerun every task")
    buyer.press("Show the plan")
    buyer.sees("rerun at least 100 %", "#plan")
    buyer.press("Start", "#plan")
    buyer.sees("confirmed 1 of 1", "#checks")
    buyer.sees("verified", "#output")
    buyer.press("Edit and run again")
    expect(buyer.field("Verification").locator(":checked")).to_have_text("Rerun every task")
    expect(buyer.page.locator("[name=tolerance]")).to_have_value("1e-3")


def test_a_listing_shows_its_text_and_its_royalties(market: Network, visit: Callable[..., Visitor]) -> None:
    author = market.computer("author")
    author.run("account", "new")
    (author.folder / "empty.wasm").write_bytes(MODULE)
    owners = json.dumps([machine["owner"] for machine in author.run("market", "list")])
    terms = ["--by-use", f"--hosts=owner in {owners}", "--price=0.25", f"--licence={MARKUP}{LONGEST_NAME}", "--yes"]
    terms.append(f"--description={MARKUP} Z{chr(0x301) * 40} {'W' * 300}")
    application = author.run("catalog", "publish", "application", "empty.wasm", "--name=reader", *terms)["reference"]
    terms += [f"--name={LONGEST_NAME}", f"--application={application}"]
    data = author.run("catalog", "publish", "data", "empty.wasm", *terms)["reference"]
    market.buyer.run("run", "--name=survey", "--budget=2", "--yes", f"--wasm={application}", f"--input={data}")

    seller = visit(author.open())
    seller.press("Network")
    seller.press("Catalog")
    seller.sees(MARKUP, "#listings")
    seller.looks("catalog")
    seller.press(LONGEST_NAME)
    seller.sees(MARKUP, ".lead")
    seller.sees("can read it: reader", "#terms")
    seller.looks("catalog-listing")
    seller.press("My account")
    seller.sees(re.compile(r"Royalties from the job survey\s+You earned 0.50 MAI"))
    seller.press("survey")
    seller.sees(f"uses reader, {LONGEST_NAME} from the catalog. The royalties cost 0.5", "#cost")
    expect(seller.page.locator("#checks")).not_to_contain_text("receipt")
    seller.looks("job-royalties")


def test_a_listing_is_bought_on_its_page(market: Network, visit: Callable[..., Visitor]) -> None:
    author, desk = market.computer("cartographer"), market.computer("reader")
    author.run("account", "new")
    (author.folder / "maps.txt").write_text("Name a river.\n")
    listing = author.run("catalog", "publish", "data", "maps.txt", "--name=maps", "--licence=MIT", "--price=2", "--yes")
    stranger = visit(f"{market.web}/catalog/{listing['id']}")
    stranger.sees(f"matrixai catalog buy {listing['reference']}", "#usage")

    buyer = visit(desk.open())
    for link in ["Open my account", "Jobs", "New job", "A batch of prompts"]:
        buyer.press(link)
        buyer.sees("Balance", "#who")
    buyer.sees("catalog:OWNER/NAME")
    buyer.field("Model").fill(listing["reference"])
    buyer.field("Your prompts").fill("prompts.txt")
    buyer.press("Show the plan")
    buyer.sees("you have not bought it")

    for link in ["Network", "Catalog", "maps"]:
        buyer.press(link)
    buyer.unfold("Buy this listing")
    buyer.sees("costs 2 MAI plus the network's fee of 1 %", "#buy")
    buyer.looks("catalog-buy")
    before = float(desk.run("account", "show")["balance"])
    buyer.press("Pay 2 MAI")
    buyer.sees("You own this listing", "#usage")
    assert before - float(desk.run("account", "show")["balance"]) == pytest.approx(2.02)


def test_a_plain_program_is_told_to_name_an_image(market: Network, visit: Callable[..., Visitor]) -> None:
    desk = market.computer("novice")
    (desk.folder / "project").mkdir()
    (desk.folder / "project/run.sh").write_text("true\n")
    buyer = visit(desk.open())
    for link in ["Open my account", "Jobs", "New job", "A folder"]:
        buyer.press(link)
        buyer.sees("Balance", "#who")
    buyer.field("Or its path").fill("project")
    buyer.field("Command").fill("sh run.sh")
    buyer.field("Image").fill("")
    buyer.press("Show the plan")
    buyer.sees("run programs only in containers")


def test_a_pool_is_one_seller_on_the_market(unused_market: Network, visit: Callable[..., Visitor]) -> None:
    market = unused_market
    operator, row = market.computer("operator"), f"#pool-{LONGEST_NAME}"
    operator.run("account", "new")
    operator.run("pool", "create", LONGEST_NAME, "--price=2", "--fee=10", f'--admit=cores > 0 || region == "{MARKUP}"')
    members = []
    for number in (1, 2):
        key = f"--key=cluster/keys/trainer-{number}.key"
        members.append(market.buyer.run("machine", "list", key)[0]["machine"])
        market.buyer.run("pool", "join", LONGEST_NAME, members[-1], key)

    buyer = visit(market.buyer.open())
    buyer.press("Market")
    buyer.sees(re.compile("2 machines.*2.00 MAI/h", re.DOTALL), row)
    expect(buyer.page.locator(".offers > li")).to_have_count(2)
    buyer.looks("market-pool")
    buyer.press("View", row)
    for machine in members:
        buyer.sees("Rent", f"#m{machine}")
    expect(buyer.page.locator(".offers > li")).to_have_count(2)
    buyer.looks("market-pool-machines")
    buyer.press("Rent any machine of this pool")
    buyer.press("Rent for at most")
    buyer.unfold("End this rental")
    # The machine outside the pool is cheaper, so an order without the pool's name would take it.
    assert market.buyer.run("order", "list")["agreements"][0]["machine"] in members
    buyer.press("End the rental")

    seller = visit(operator.open())
    seller.press("My account")
    seller.sees(re.compile(r"Pool fees\s+You earned"))
    seller.press("Network")
    seller.press("Pools")
    seller.sees("10 %", "#pools")
    seller.looks("pools")
    seller.press(LONGEST_NAME)
    seller.sees(MARKUP, "#terms")
    seller.sees("--image alpine", "#usage")
    seller.looks("pool")
