"""Jobs that are submitted from the user's own files."""

import re
import tarfile
from collections.abc import Callable

from playwright.sync_api import expect

from network import Network, get
from visitor import Visitor

# Notes whether the task's output ever leaves the page. A reload would lose the variable.
WATCH_OUTPUT = """() => {
    window.outputVanished = false;
    const look = () => (window.outputVanished ||= !document.querySelector("#output")?.textContent.includes("begun"));
    new MutationObserver(look).observe(document.body, { childList: true, subtree: true, characterData: true });
}"""


def test_a_folder_runs_as_it_was_chosen(network: Network, visit: Callable[..., Visitor]) -> None:
    folder = network.buyer.folder / "my project"
    (folder / "deep").mkdir(parents=True)
    (folder / "deep/wörter.txt").write_text("one two\n")
    (folder / "count.sh").write_text("wc -w deep/*\n")
    buyer = visit(network.buyer.open())
    for link in ["Jobs", "New job", "A folder"]:
        buyer.press(link)
    buyer.field("Command").fill("sh count.sh")
    for label in ["Image", "Spending limit"]:
        buyer.field(label).fill("")
    buyer.press("Show the plan")
    buyer.sees("Choose a folder")
    buyer.field("Folder to upload").set_input_files(folder)
    buyer.press("Show the plan")
    buyer.sees("2 files", "#plan")
    buyer.sees("No files will be saved", "#plan")
    buyer.looks("job-folder-plan")
    buyer.press("Start", "#plan")
    buyer.sees("2 deep/wörter.txt", "#output")
    buyer.sees("count.sh", "h1")
    buyer.sees("sh count.sh", "#terms")

    buyer.press("Edit and run again")
    expect(buyer.field("Command")).to_have_value("sh count.sh")
    buyer.field("Folder to upload").set_input_files(folder)
    buyer.field("Command").fill("sh -c 'echo begun; exec sleep 600'")
    buyer.field("Spending limit").fill("")
    buyer.press("Show the plan")
    buyer.press("Start", "#plan")
    buyer.sees("begun", "#output")
    buyer.sees(re.compile(r"Time\s+[1-9]\d* s\s+of all tasks so far"))
    buyer.page.evaluate(WATCH_OUTPUT)
    buyer.unfold("Stop")
    buyer.press("Stop the job")
    buyer.sees("stopped with its job", "#output")
    assert buyer.page.evaluate("window.outputVanished") is False
    buyer.sees(re.compile(r"Run the unfinished tasks.*Stopped\s+1", re.DOTALL))
    assert not re.search("fail|signal", buyer.page.inner_text("main"), re.IGNORECASE)
    buyer.looks("job-stopped")


def test_a_table_is_trained_under_a_chosen_name_and_predicts(network: Network, visit: Callable[..., Visitor]) -> None:
    desk = network.computer("analyst")
    rows = "".join(f"{n * 7 % 200},{'large' if n * 7 % 200 > 99 else 'small'}\n" for n in range(200))
    (desk.folder / "patients.csv").write_text(f"size,kind\n{rows}")
    (desk.folder / "new.csv").write_text("size\n3\n190\n")
    buyer = visit(desk.open())
    for link in ["Open my account", "Jobs", "New job", "A table"]:
        buyer.press(link)
        buyer.sees("Balance", "#who")
    buyer.sees("Its name, owner, cost and accuracy or loss are public")
    buyer.field("Your table").set_input_files(desk.folder / "patients.csv")
    buyer.field("Target column").fill("kind")
    buyer.field("Name (public").fill("study")
    buyer.press("Show the plan")
    buyer.sees("under the name “study”", "#plan")
    buyer.looks("job-table-plan")
    buyer.press("Start", "#plan")
    buyer.sees("The job is complete, verified and paid")
    buyer.sees("Validation loss", "#loss")
    # This computer's evaluation of the last checkpoint must agree with the network's.
    validated = re.search(r"(\d+ of \d+ rows) in the validation set", buyer.page.inner_text("main"))
    assert validated
    buyer.sees(validated[1], "#chart li.validation")
    refund = re.search(r"[\d.]+ MAI refunded", buyer.page.inner_text("main"))
    assert refund

    buyer.sees("contains your training data", "#usage")
    with tarfile.open(buyer.saves("download it without the proof")) as archive:
        names = archive.getnames()
    assert "study/model.safetensors" in names and not any(name.startswith("study/proof/") for name in names)
    buyer.field("A table with the same columns").set_input_files(desk.folder / "new.csv")
    buyer.press("Predict")
    buyer.sees("predicted 2 rows", "#predictions")
    buyer.looks("job-table")
    assert buyer.saves("Download the predictions").read_text().split() == ["size,prediction", "3,small", "190,large"]

    stranger = visit(f"{network.web}/jobs/{buyer.page.url[-40:]}")
    stranger.sees(validated[1], "#chart li.validation")
    assert "patients" not in stranger.page.content()
    stranger.looks("job-table-public")

    buyer.press("My account")
    buyer.sees(refund[0], "#statement")
    buyer.unfold("Send money")
    buyer.field("Recipient account").fill(network.buyer.run("account", "show")["account"])
    buyer.page.locator("#send [name=amount]").fill("2")
    before = float(desk.run("account", "show")["balance"])
    buyer.press("Send", "#send")
    buyer.sees("A payment cannot be undone", "#confirm")
    buyer.looks("account-confirm")
    assert float(desk.run("account", "show")["balance"]) == before
    buyer.press("Yes, send 2 MAI")
    buyer.sees("You spent 2.00 MAI", "#statement")


def test_a_training_on_a_selected_machine_has_other_machines_as_verifiers(network: Network, visit: Callable[..., Visitor]) -> None:
    desk = network.computer("selector")
    rows = "".join(f"{n * 7 % 200},{'large' if n * 7 % 200 > 99 else 'small'}\n" for n in range(200))
    (desk.folder / "sizes.csv").write_text(f"size,kind\n{rows}")
    buyer = visit(desk.open())
    buyer.press("Open my account")
    buyer.sees("Balance", "#who")
    machine = desk.run("market", "list")[0]["machine"]
    buyer.page.goto("/".join(buyer.page.url.split("/")[:3]) + f"/jobs/new?kind=table&machine={machine}")
    expect(buyer.field("Verifiers")).to_have_value("true")
    buyer.field("Your table").set_input_files(desk.folder / "sizes.csv")
    buyer.field("Target column").fill("kind")
    buyer.press("Show the plan")
    buyer.sees("Start for at most", "#plan")


def test_a_language_model_is_planned_trained_and_fetched(network: Network, visit: Callable[..., Visitor]) -> None:
    desk = network.computer("author")
    (desk.folder / "tales.txt").write_text("".join(f"Tale {number} is about a fox.\n\n" for number in range(400)))
    buyer = visit(desk.open())
    for link in ["Open my account", "Jobs", "New job", "A language model"]:
        buyer.press(link)
        buyer.sees("Balance", "#who")
    buyer.field("Or its path").fill("tales.txt")
    buyer.field("Steps").fill("4")
    buyer.press("Show the plan")
    buyer.sees("Start for at most 1.00 MAI", "#plan")
    buyer.looks("job-language-plan")
    buyer.press("Start", "#plan")
    buyer.sees("The job is complete, verified and paid")
    buyer.sees("loss")
    assert buyer.saves("Download the model").stat().st_size > 10_000


def test_a_step_synchronous_job_shows_its_live_progress(network: Network, visit: Callable[..., Visitor]) -> None:
    desk = network.computer("trainer")
    (desk.folder / "tales.txt").write_text("".join(f"Tale {number} is about a fox.\n\n" for number in range(400)))
    desk.run("account", "new")
    desk.run("faucet", "100")
    # The job is long enough to be still training when the test stops it.
    options = "--data=tales.txt --layers=1 --width=32 --heads=2 --batch=8 --steps=10000 --sync=step --machines=2"
    job = desk.run("train", *options.split(), "--detach", "--yes")["job"]
    visitor = visit(f"{network.web}/jobs/{job}")
    try:
        visitor.sees(re.compile(r"[1-9]\d* of 10000\s+[1-9]\d* of \d+ segments verified"))
        visitor.sees(re.compile(r"\d+ tokens/s\s+about .+ remaining"))
        visitor.sees(re.compile(r"[\d.]+ %\s+\d+ tokens/s"), "#activity")
        visitor.sees(re.compile(r"Training loss: [\d.]+ after step [1-9]"), "#chart")
        visitor.sees("Validation loss", "#chart")
        visitor.unfold("Verification")
        visitor.sees("10000 steps of 8 examples", "#terms")
        visitor.sees("Checked by", "#proof")
        assert not re.search(r"\bround|virtual worker", visitor.page.inner_text("main"), re.IGNORECASE)
        visitor.looks("job-steps")
        for status in [get(f"{network.web}/api/jobs/{job}"), desk.run("job", "status", job)]:
            assert (status["sync"], status["steps_wanted"]) == ("step", 10000)
            assert status["progress"]["losses_e6"] and len(status["progress"]["machines"]) >= 2
    finally:
        desk.run("stop", job)
    # The bar disappears when the job closes, which frees the machines for the other tests.
    expect(visitor.page.locator("main progress")).to_have_count(0)
