"""A simulated user in a real browser."""

import os
import re
import shutil
from pathlib import Path

from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Browser, ConsoleMessage, Locator, Playwright, Request, expect

from network import DEADLINE_S

PASSWORD = "zwölf Boxkämpfer"
# Without these flags, Chromium contacts Google's servers in the background.
QUIET = ["--disable-background-networking", "--disable-component-update", "--disable-sync", "--disable-quic"]

expect.set_options(timeout=DEADLINE_S * 1000)


def launch(playwright: Playwright) -> Browser:
    return playwright.chromium.launch(executable_path=shutil.which("chromium"), args=QUIET)


class Visitor:
    """A separate browser profile that records script errors, CSP violations and third-party requests."""

    def __init__(self, browser: Browser, folder: Path, *, scripts: bool = True) -> None:
        self.folder = folder
        self.faults: list[str] = []
        self.context = browser.new_context(viewport={"width": 1280, "height": 800}, java_script_enabled=scripts)
        self.context.set_default_timeout(DEADLINE_S * 1000)
        self.context.on("weberror", lambda error: self.faults.append(str(error.error)))
        self.context.on("console", self.hear)
        self.context.on("request", self.watch)
        self.page = self.context.new_page()

    def hear(self, message: ConsoleMessage) -> None:
        if "Content Security Policy" in message.text:
            self.faults.append(message.text)

    def watch(self, request: Request) -> None:
        if not re.match(r"(blob:)?http://127\.0\.0\.1:|data:|file:", request.url):
            self.faults.append(f"a third party: {request.url}")

    def press(self, name: str, within: str = "body") -> None:
        """Clicks the first button or link whose name starts with `name`."""
        place, begins = self.page.locator(within), re.compile(f"^{re.escape(name)}")
        place.get_by_role("button", name=begins).or_(place.get_by_role("link", name=begins)).first.click()

    def unfold(self, name: str) -> None:
        # A plain string would ignore case, and find "End this rental" in "Extend this rental".
        self.page.locator("summary", has_text=re.compile(re.escape(name))).first.click()

    def field(self, label: str) -> Locator:
        return self.page.get_by_label(re.compile(f"^{re.escape(label)}")).filter(visible=True).first

    def sees(self, text: str | re.Pattern[str], within: str = "main") -> None:
        expect(self.page.locator(within)).to_contain_text(text, use_inner_text=True)

    def saves(self, name: str) -> Path:
        with self.page.expect_download() as download:
            self.press(name)
        path = self.folder / download.value.suggested_filename
        download.value.save_as(path)
        return path

    def makes_account(self) -> tuple[Path, Path]:
        """Opens an account on a coordinator's sign-up page, and returns the key file and the recovery file."""
        self.field("Password for your key").fill(PASSWORD)
        self.field("Confirm password").fill(PASSWORD)
        self.press("Create my key")
        expect(self.page.get_by_role("button", name="I have saved it")).to_be_disabled()
        files = self.saves("Save my key"), self.saves("Save my recovery file")
        self.press("I have saved it")
        self.sees("Balance 25.00 MAI", "#who")
        return files

    def signs(self, words: str) -> None:
        self.sees(words, "dialog")
        self.press("Sign", "dialog")

    def looks(self, name: str) -> None:
        """At 1280 and 375 px, light and dark: nothing scrolls sideways, and axe-core finds nothing. With
        MATRIXAI_PICTURES naming a folder, each is saved there."""
        for width, scheme in [(375, "light"), (375, "dark"), (1280, "dark"), (1280, "light")]:
            self.page.set_viewport_size({"width": width, "height": 800})
            self.page.emulate_media(color_scheme="dark" if scheme == "dark" else "light")
            if pictures := os.environ.get("MATRIXAI_PICTURES"):
                self.page.evaluate("scrollTo(0, 0)")
                self.page.screenshot(path=Path(pictures, f"{name}-{width}-{scheme}.png"), full_page=True)
            assert self.page.evaluate("document.documentElement.scrollWidth") <= width, f"{name} at {width} px"
            # Colours do not depend on the width, nor the layout on the colours.
            if (width == 375) == (scheme == "dark"):
                found = Axe().run(self.page)
                assert found.violations_count == 0, f"{name}, {width} px, {scheme}: {found.generate_report()}"
