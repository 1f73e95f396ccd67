"""Drives the console in Chromium as a user would, and collects the errors that the browser reports."""

import contextlib
import os
import re
from collections.abc import Iterator
from pathlib import Path

from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Browser, ConsoleMessage, Page, expect, sync_playwright

from tests.support.e2e.node import NodeProcess
from tests.support.programs import require

ADMIN_LISTENER = ("--admin-listen=127.0.0.1:0",)
DESKTOP = {"width": 1360, "height": 860}
PHONE = {"width": 390, "height": 844}
_TIMEOUT_MS = 60_000  # the machine may be very busy
# Chromium logs each response with an error status. All but these statuses point to a bug.
_ORDINARY_FAILURE = re.compile(
    r"Failed to load resource: (.*status of (40[0-49]|412|429|503)|net::)"
)
_RULES_BY_THEME = {
    "light": ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa", "best-practice"],
    "dark": ["color-contrast"],  # only the colours differ
}
_RUN_AXE = """async runOnly => {
    const { violations } = await axe.run({ runOnly, resultTypes: ["violations"] });
    return violations.map(({ id, nodes: [first] }) => `${id}: ${first.html} ${first.failureSummary}`);
}"""


@contextlib.contextmanager
def running_browser() -> Iterator[Browser]:
    """Debian's Chromium. Its headless shell does not draw a browser around the page, and so needs far less CPU time."""
    program = require("chromium-headless-shell")
    expect.set_options(timeout=_TIMEOUT_MS)
    with sync_playwright() as playwright:
        with playwright.chromium.launch(executable_path=program, args=["--disable-gpu"]) as browser:
            yield browser


class Console:
    """One tab. `page` is Playwright's, and `problems` are the errors that the browser has reported."""

    def __init__(self, page: Page) -> None:
        self.page, self.problems, self._url = page, list[str](), ""
        page.set_default_timeout(_TIMEOUT_MS)
        page.emulate_media(reduced_motion="reduce")  # animations cost CPU time
        page.on("console", self._note_message)
        page.on("pageerror", lambda error: self.problems.append(f"{error}\n{error.stack}"))

    def _note_message(self, message: ConsoleMessage) -> None:
        url = message.location["url"]
        is_ordinary = "/api/" in url and _ORDINARY_FAILURE.match(message.text)
        if message.type in {"error", "warning"} and not is_ordinary:
            self.problems.append(f"{message.text} ({url})")

    def open(self, node: NodeProcess, path: str = "") -> None:
        """Opens the console of a node, at a page such as "/nodes"."""
        self._url = node.admin_url
        self.page.goto(f"{self._url}/#{path}")

    def sign_in(self, node: NodeProcess, user: str = "", password: str = "") -> None:
        """Opens the console, and signs in with a password, or by default with the root key."""
        self.open(node)
        if user:
            self.submit_password(user, password)
        else:
            self.submit_password(node.access_key, node.secret_key)
        expect(self.page.locator(".shell h1")).to_be_visible()

    def submit_password(self, user: str, password: str) -> None:
        """Fills in the sign-in page, which also takes a key pair, and submits it."""
        self.page.get_by_role("textbox", name="User").fill(user)
        self.page.get_by_role("textbox", name="Password").fill(password)
        self.page.keyboard.press("Enter")

    def visit(self, path: str) -> None:
        """Goes to a page such as "/nodes?view=drives", and waits until all its parts have loaded."""
        self.page.evaluate(
            """path => {
                document.querySelector("main h1")?.setAttribute("data-old", "");
                if (location.hash === `#${path}`) dispatchEvent(new Event("hashchange"));
                else location.hash = path;
            }""",
            path,
        )
        expect(self.page.locator("main h1:not([data-old])")).to_be_visible()
        expect(self.page.locator(".loading")).to_have_count(0)

    def press(self, name: str) -> None:
        """Clicks the button with this name, in the topmost dialog if one is open."""
        dialogs = self.page.get_by_role("dialog")
        scope = dialogs.last if dialogs.count() else self.page
        scope.get_by_role("button", name=name, exact=True).click()

    def check(self, name: str) -> None:
        """Checks what is on display for accessibility in both themes, and that it fits the width of a phone.

        If STORECTL_SCREENSHOTS names a directory, this also saves a picture of each variant there.
        """
        page = self.page
        if page.evaluate("window.axe === undefined"):
            page.evaluate(Axe().axe_script)
        for theme, rules in _RULES_BY_THEME.items():
            page.emulate_media(color_scheme=theme)
            self.problems += [f"{name}, {theme}: {one}" for one in page.evaluate(_RUN_AXE, rules)]
            self.save_picture(f"{name}-{theme}")
        page.emulate_media(color_scheme="light")
        desktop = page.viewport_size
        page.set_viewport_size(PHONE)
        if (width := page.evaluate("document.documentElement.scrollWidth")) > PHONE["width"]:
            self.problems.append(f"{name} is {width} pixels wide on a phone")
        self.save_picture(f"{name}-phone")
        page.set_viewport_size(desktop)

    def save_picture(self, name: str, *, is_whole_page: bool = True) -> None:
        """Saves a screenshot, if STORECTL_SCREENSHOTS names a directory."""
        if directory := os.environ.get("STORECTL_SCREENSHOTS"):
            has_dialog = self.page.get_by_role("dialog").count() > 0
            path = Path(directory, f"{name}.png")
            self.page.screenshot(path=path, full_page=is_whole_page and not has_dialog)
