"""Jobs that start from one's own files."""

from collections.abc import Callable

from network import Network
from visitor import Visitor


def test_a_folder_runs_as_it_was_chosen(network: Network, visit: Callable[..., Visitor]) -> None:
    folder = network.buyer.folder / "my project"
    (folder / "deep").mkdir(parents=True)
    (folder / "deep/wörter.txt").write_text("one two\n")
    (folder / "count.sh").write_text("wc -w deep/*\n")
    buyer = visit(network.buyer.open())
    for link in ["Jobs", "New job", "A folder"]:
        buyer.press(link)
    buyer.field("Command").fill("sh count.sh")
    for label in ["Image", "MAI to spend"]:
        buyer.field(label).fill("")
    buyer.press("Show the plan")
    buyer.sees("Choose a folder")
    buyer.field("The folder").set_input_files(folder)
    buyer.press("Show the plan")
    buyer.sees("2 files", "#plan")
    buyer.press("Start", "#plan")
    buyer.sees("2 deep/wörter.txt", "#output")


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
    buyer.sees("It is done, checked and paid")
    buyer.sees("loss")
    assert buyer.saves("Download the model").stat().st_size > 10_000
