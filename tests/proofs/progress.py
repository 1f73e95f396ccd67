"""A pytest plugin that lets a proof resume after its last finished test, instead of repeating an hour of them."""

import os
from pathlib import Path

import pytest

VARIABLE = "PROOF_PROGRESS"  # names the file, and turns the plugin on


class Progress:
    """A file with a line for a commit, and one for each test that has passed or failed on its product."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._not_passed: set[str] = set()  # in this run

    def begin(self, commit: str) -> None:
        """Forgets all tests."""
        self.path.write_text(f"commit {commit}\n")

    def read(self, kind: str) -> set[str]:
        """Returns the values of the lines that begin with "commit", "passed" or "failed"."""
        lines = self.path.read_text().splitlines() if self.path.exists() else ()
        return {line.partition(" ")[2] for line in lines if line.startswith(f"{kind} ")}

    def pytest_collection_modifyitems(self, items) -> None:
        passed = self.read("passed")
        for item in items:
            if item.nodeid in passed:
                item.add_marker(pytest.mark.skip(reason="it has passed on this code"))

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self):
        report = yield
        if not report.passed:
            self._not_passed.add(report.nodeid)
        if report.failed or (report.when == "teardown" and report.nodeid not in self._not_passed):
            with self.path.open("a") as file:
                file.write(f"{report.outcome} {report.nodeid}\n")
        return report


def pytest_configure(config) -> None:
    if path := os.environ.get(VARIABLE):
        config.pluginmanager.register(Progress(Path(path)))
