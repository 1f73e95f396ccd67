"""The fixtures that tests of several directories use. `tests/conftest.py` loads them."""

import pytest

from tests.support.certificates import make_files
from tests.support.checkout import ROOT


@pytest.fixture(scope="module")
def browser():
    from tests.support.console.driver import running_browser  # Playwright is slow to import

    with running_browser() as browser:
        yield browser


@pytest.fixture
def console(browser, request):
    """A new browser profile. Any error in its JavaScript console, or a violation of the CSP, fails the test."""
    from tests.support.console.driver import DESKTOP, Console

    with browser.new_context(viewport=DESKTOP, locale="en-GB") as context:
        console = Console(context.new_page())
        yield console
        console.save_picture(f"end-of-{request.node.name}")
    assert not console.problems, "\n".join(console.problems)


@pytest.fixture(scope="module")
def certificates(tmp_path_factory):
    directory = tmp_path_factory.mktemp("certificates")
    make_files(directory)
    return directory


@pytest.fixture
def short_polls(monkeypatch):
    monkeypatch.setattr("cluster.node.rotation._IDLE_SECONDS", 0.1)
    monkeypatch.setattr("cluster.node.rotation._BUSY_SECONDS", 0.05)


@pytest.fixture
def passphrase(monkeypatch):
    monkeypatch.setenv("STORECTL_PASSPHRASE", "a long passphrase")


@pytest.fixture
def clone(tmp_path):
    """Provides a fresh clone of the project, with its environment already installed."""
    environment = tmp_path / ".venv"
    environment.mkdir()
    for entry in (ROOT / ".venv").iterdir():
        (environment / entry.name).symlink_to(entry)
    # All tests share what is installed there, so that make must find it new enough.
    (environment / ".runtime").unlink(missing_ok=True)
    (environment / ".runtime").touch()
    for entry in ROOT.iterdir():
        if entry.name != ".venv" and not entry.name.startswith("storectl-"):
            (tmp_path / entry.name).symlink_to(entry)
    return tmp_path
