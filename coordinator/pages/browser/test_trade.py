"""A provider and a buyer who use only the browser, apart from one copied command."""

import re
import tarfile
from collections.abc import Callable

from playwright.sync_api import expect

from network import Network
from visitor import Visitor

HOUSES = "area;street;kind\n" + "".join(
    f"{30 + n * 7 % 200},5;Weg {n % 3};{'villa' if n * 7 % 200 > 99 else 'flat'}\n" for n in range(200)
)


def amount(visitor: Visitor, row: str, words: str, after: str = "") -> float:
    """Returns the amount of MAI between `words` and `after` in the statement line that contains `row`."""
    line = visitor.page.get_by_role("row").filter(has_text=row).first
    expect(line).to_contain_text(words)
    found = re.search(rf"{words} ([\d.]+) MAI ?{after}", line.inner_text())
    assert found
    return float(found[1])


def test_a_laptop_is_shared_rented_and_trains_a_model(network: Network, visit: Callable[..., Visitor]) -> None:
    provider, laptop = visit(f"{network.web}/share"), network.computer("laptop")
    provider.press("Open an account to share")
    provider.looks("account-new")
    provider.makes_account()
    provider.unfold("Unavailable hours")
    provider.field("Maximum cores").fill("1")
    provider.field("Region").fill("US East")
    provider.press("Update the command")
    provider.sees("--region us-east")
    provider.looks("share-command")
    laptop.env["MATRIXAI_NO_SERVICE"] = "1"
    network.children.callback(laptop.run, "share", "--remove")
    # Debian's standard installation has wget and no curl.
    hide_curl = 'command() { [ "$2" != curl ] && builtin command "$@"; }; curl() { return 127; }; '
    said = laptop.shell("bash", "-c", hide_curl + provider.page.locator(".command code").inner_text())
    machine = said.split("This computer is machine ")[1][:40]
    provider.sees(machine, f"#knock{machine}")
    provider.looks("share-knock")
    provider.press("Yes, add it")
    provider.sees("We suggest")
    provider.looks("share-offer")
    provider.sees(f"We suggest {provider.field('MAI per hour').input_value()} MAI")
    provider.field("MAI per hour").fill("0,6")
    provider.press("Offer")
    provider.signs(f"Offer machine {machine} for 0.6 MAI per hour")
    provider.sees("Offered for 0.60 MAI per hour")

    desk = network.computer("desk")
    buyer = visit(desk.open())
    buyer.press("Open my account")
    buyer.sees("Balance 25.00 MAI", "#who")
    assert desk.run("account", "show")["balance"] == "25"
    buyer.press("Market")
    buyer.sees("0.60 MAI/h")
    buyer.looks("market")
    buyer.field("Runs").select_option("containers")
    buyer.field("Region").fill("US East")
    buyer.press("Show")
    buyer.sees("1 machine can be rented now with these filters")
    buyer.press("Rent", "#offers")
    buyer.field("Duration").select_option(label="4 h")
    buyer.sees("2.43 MAI will be reserved")
    buyer.looks("rent")
    slower = visit(network.buyer.open())
    slower.page.goto(slower.page.url.split("/account")[0] + f"/rent/{machine}")
    buyer.press("Rent for at most 2.43 MAI")
    buyer.sees("Rented until")
    buyer.unfold("Extend this rental")
    buyer.press("Extend the rental")
    buyer.sees("of the reserved 3.03")
    assert "did not get" not in buyer.page.inner_text("main")
    slower.press("Rent for at most")
    slower.sees("You did not get that machine")
    provider.sees("Rented by")
    buyer.page.goto(buyer.page.url.split("/account")[0] + f"/rent/{machine}")
    buyer.sees("You are renting this machine")

    buyer.press("Run a program on it")
    buyer.field("Image").fill(str(desk.image()))
    script = "echo made > out; echo '<b>task' {index}; exit {index}"
    buyer.field("Command").fill(f'sh -c "{script}"')
    buyer.field("Output files to save").fill("out")
    buyer.unfold("Name, number of tasks")
    buyer.field("Name (public").fill("W" * 64)
    buyer.field("Number of tasks").fill("2")
    buyer.press("Show the plan")
    buyer.sees(machine[:10], "#plan")
    buyer.looks("job-new")
    buyer.press("Start", "#plan")
    buyer.sees("Retry failed tasks")
    buyer.sees(re.compile("Task 1 failed exited with status 1.*<b>task 1", re.DOTALL), "#failed")
    buyer.sees("<b>task 0", "#output")
    buyer.looks("job-failed")
    assert buyer.saves("out").read_text() == "made\n"
    with tarfile.open(buyer.saves("Download all files")) as files:
        assert f"{'W' * 64}/0/out" in files.getnames()
    provider.page.goto(f"{network.web}/jobs/{buyer.page.url[-40:-30]}/")
    provider.sees("This job is private")
    assert "task 0" not in provider.page.content()
    first = buyer.page.url
    buyer.press("Retry failed tasks")
    expect(buyer.page).not_to_have_url(first)
    buyer.sees("0 of 1")
    buyer.press("My account")
    buyer.unfold("End this rental")
    buyer.looks("account")
    buyer.press("End the rental")
    buyer.sees("You have no active rentals")

    buyer.page.goto(buyer.page.url.split("/account")[0] + f"/rent/{machine}")
    buyer.press("Train a model on it")
    (desk.folder / "houses.csv").write_text(HOUSES)
    buyer.field("Your table").set_input_files(desk.folder / "houses.csv")
    expect(buyer.page.locator("#columns option[value=kind]")).to_have_count(1)
    buyer.field("Target column").fill("weight")
    buyer.press("Show the plan")
    buyer.sees("weight", "[role=alert].error")
    buyer.field("Target column").fill("kind")
    buyer.press("Show the plan")
    buyer.sees("Start for at most 1.00 MAI")
    assert "Nobody could check" not in buyer.page.inner_text("#plan")
    buyer.looks("job-plan")
    buyer.press("Start for at most")
    buyer.sees("The job is complete, verified and paid")
    buyer.sees(machine[:10], "#shares")
    buyer.looks("job-training")
    with tarfile.open(buyer.saves("Download the model")) as model:
        model.extractall(desk.folder, filter="data")
    desk.run("proof", "verify", "houses")
    (desk.folder / "new.csv").write_text("area;street\n35,5;Weg 1\n225,5;Weg 2\n")
    small, large = desk.shell(desk.program, "predict", "houses/model.safetensors", "new.csv").splitlines()[1:]
    assert "flat" in small and "villa" in large

    buyer.press("Jobs")
    buyer.looks("jobs")
    buyer.press("My account")
    provider.page.goto(f"{network.web}/account/statement")
    provider.looks("statement")
    rent = amount(provider, "Your machine", "You earned")
    # The rent is locked and the fee stays reserved until the dispute window has ended, which takes an hour.
    assert 0.01 <= rent == amount(buyer, "Rental of machine", "You spent")
    provider.sees("of that not paid out yet")
    assert 0 < amount(buyer, "Rental of machine", ";", "reserved") <= rent * 0.02
    assert 0 < amount(provider, "Work for the job houses", "You earned") < amount(buyer, "Your job houses", "You spent")

    # This job rents its own machine, and so does its retry.
    for link in ["Jobs", "New job"]:
        buyer.press(link)
    buyer.field("Image").fill(str(desk.image()))
    buyer.field("Command").fill("sh -c 'i=0; while [ $i -lt 20000 ]; do echo line $((i+=1)); done; exit 3'")
    buyer.press("Show the plan")
    buyer.press("Start for at most", "#plan")
    buyer.sees("line 20000", "#failed")
    buyer.sees("fees included", "#cost")
    first = buyer.page.url
    jobs = [job["job"] for job in desk.run("ps", "--all")]
    buyer.press("Retry failed tasks")
    buyer.sees("MAI an hour", "#plan")
    buyer.looks("job-retry-plan")
    assert [job["job"] for job in desk.run("ps", "--all")] == jobs
    buyer.press("Start for at most 1.00 MAI", "#plan")
    expect(buyer.page).not_to_have_url(first)
    buyer.sees("fees included", "#cost")
    buyer.press("Jobs")
    buyer.sees(re.compile(r"0\.\d+ MAI"), "#jobs tbody tr:first-child")
    buyer.press("My account")
    buyer.sees("for your job sh")

    # The buyer rents the machine again, and the owner ends the rental immediately.
    buyer.page.goto(buyer.page.url.split("/account")[0] + f"/rent/{machine}")
    buyer.press("Rent for at most")
    buyer.sees("Rented until")
    provider.press("Share a device")
    provider.unfold("I need my computer back")
    provider.sees("Your reliability score and the machine's decrease")
    provider.looks("share-rented")
    provider.press("End the rental now")
    provider.signs("End a rental now")
    provider.sees("Resume sharing")
    buyer.sees("You have no active rentals")
    for place in ["#rents", "#statement"]:
        buyer.sees("The owner ended this rental at", place)
    buyer.looks("account-taken-back")

    provider.press("Resume sharing")
    provider.sees("I need my computer back")
    provider.unfold("Change the price")
    provider.field("MAI per hour").fill("1.25")
    provider.press("Change price")
    provider.signs("Set the price to 1.25 MAI per hour")
    provider.sees("Offered for 1.25 MAI per hour")
    provider.unfold("Change the price")
    provider.press("Withdraw the offer")
    provider.sees("We suggest")
    provider.page.goto(f"{network.web}/machines/{machine}")
    provider.unfold("Remove it from my account")
    provider.press("Remove permanently")
    provider.signs(f"Remove machine {machine} permanently")
    provider.sees("revoked")
