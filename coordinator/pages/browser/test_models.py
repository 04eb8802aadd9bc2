"""The page of a finished training job runs its model on the user's computer."""

import re
from collections.abc import Callable

from playwright.sync_api import Route, expect

from network import Computer, Network
from visitor import Visitor

# Makes the page update itself, and waits until it has removed an attribute that the server did not send.
UPDATE = """() => new Promise((resolve) => {
    const heading = document.querySelector("h1");
    heading.dataset.stale = "";
    new MutationObserver(resolve).observe(heading, { attributes: true });
    const original = window.fetch;
    window.fetch = (address, options) => {
        window.fetch = original;
        return original(address, { ...options, headers: { accept: "text/html" } });
    };
    document.dispatchEvent(new Event("outdated"));
})"""


def train(desk: Computer, options: str) -> str:
    """Trains a public model on a new account, and returns the id of its job."""
    desk.run("account", "new")
    desk.run("faucet", "100")
    return str(desk.run("train", *options.split(), "--machines=2", "--public", "--yes")["job"])


def open_job(desk: Computer, visit: Callable[..., Visitor], job: str, *, scripts: bool = True) -> Visitor:
    address = desk.open()
    user = visit(address, scripts=scripts)
    user.page.goto(f"{address.split('/account')[0]}/jobs/{job}")
    return user


def test_a_language_model_answers_a_prompt(network: Network, visit: Callable[..., Visitor]) -> None:
    desk = network.computer("prompter")
    (desk.folder / "tales.txt").write_text("".join(f"Tale {number} is about a fox.\n\n" for number in range(400)))
    job = train(desk, "--data=tales.txt --layers=1 --width=32 --heads=2 --steps=20 --name=tales --out=tales")
    prompt = "<b>Tale</b>\n7 is"
    expected = prompt + desk.run("generate", "tales", prompt, "--max-tokens=8", "--seed=3")["text"]
    user = open_job(desk, visit, job)
    user.sees("matrixai serve --here --model tales", "#usage")

    user.field("Prompt").fill(prompt)
    user.unfold("Settings")
    user.field("Maximum number of tokens").fill("5000")
    user.press("Generate")
    user.sees("from 1 to 4096", "#usage [role=alert]")
    expect(user.page.locator("#answer")).to_have_count(0)

    user.field("Maximum number of tokens").fill("8")
    user.field("Seed").fill("3")
    user.page.keyboard.press("Enter")
    user.sees("with the seed 3", "#answer [role=status]")
    assert user.page.locator("#answer pre").text_content() == expected
    expect(user.page.locator("#answer")).to_be_focused()
    expect(user.page.locator("#answer b, #answer button")).to_have_count(0)
    user.page.evaluate(UPDATE)
    expect(user.page.locator("#usage form + #answer")).to_be_visible()
    expect(user.field("Prompt")).to_have_value(prompt)
    user.looks("job-answer")

    # The request is left unanswered, so the run cannot end before the user stops it.
    held: list[Route] = []
    user.page.route("**/generate", lambda route: held.append(route))
    user.press("Generate")
    expect(user.page.get_by_role("button", name="Stop generating")).to_be_visible()
    user.page.keyboard.press("Tab")
    user.page.keyboard.press("Enter")
    user.sees("You stopped the answer", "#answer")
    expect(user.page.locator("#usage form")).not_to_have_attribute("aria-busy", "true")

    plain = open_job(desk, visit, job, scripts=False)
    plain.field("Prompt").fill("Tale 7")
    plain.press("Generate")
    plain.sees(re.compile(r"with the seed \d+.*Tale 7", re.DOTALL), "#answer")
    expect(plain.field("Prompt")).to_have_value("Tale 7")

    stranger = visit(f"{network.web}/jobs/{job}")
    stranger.sees("matrixai generate tales", "#usage")
    stranger.sees("matrixai serve --here --model tales", "#usage")
    expect(stranger.page.locator("#usage form")).to_have_count(0)
    stranger.looks("job-language-public")


def test_an_uploaded_table_is_previewed_and_downloaded(network: Network, visit: Callable[..., Visitor]) -> None:
    desk = network.computer("forecaster")
    rows = "".join(f"{n * 7 % 200},{'large' if n * 7 % 200 > 99 else 'small'}\n" for n in range(200))
    (desk.folder / "sizes.csv").write_text(f"size,kind\n{rows}")
    job = train(desk, "--data=sizes.csv --label=kind")
    (desk.folder / "new.csv").write_text("size,<i>note\n3,<b>bold</b>\n190,=1+1\n" + "50,plain\n" * 20)
    (desk.folder / "other.csv").write_text("width,height\n1,2\n")
    # The file is sparse, so it takes no space.
    with (desk.folder / "large.csv").open("wb") as large:
        large.truncate(2**30 + 1)
    user = open_job(desk, visit, job)

    for name, refusal in [("large.csv", "limit of 1 GiB"), ("other.csv", '"size"')]:
        user.field("A table with the same columns").set_input_files(desk.folder / name)
        user.press("Predict")
        user.sees(refusal, "#usage [role=alert]")

    user.field("A table with the same columns").set_input_files(desk.folder / "new.csv")
    user.unfold("Settings")
    user.field("Class probabilities").select_option("yes")
    user.press("Predict")
    user.sees("10 of 22 rows", "#predictions")
    user.sees("<b>bold</b>", "#predictions tbody")
    user.sees("probability_small", "#predictions thead")
    expect(user.page.locator("#predictions b, #predictions i")).to_have_count(0)
    user.looks("job-predictions")
    saved = user.saves("Download the predictions").read_text()
    assert saved == desk.shell(desk.program, "predict", "sizes-model", "new.csv", "--probabilities")
    assert ",'=1+1," in saved

    stranger = visit(f"{network.web}/jobs/{job}")
    stranger.sees("matrixai predict", "#usage")
    expect(stranger.page.locator("#usage form")).to_have_count(0)
