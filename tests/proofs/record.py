"""The record of the checks of a release, with the commit that each has seen."""

import subprocess
from pathlib import Path
from typing import Literal

import msgspec

RESULTS = Path("tests/proofs/results.json")
# What users get.
_PRODUCT = "cli", "cluster", "deploy", "ext", "s3", "storectl", "pyproject.toml", "requirements.txt"
_VERSION_LINE = "^__version__ = "
_WRITTEN_BY_PROOFS = RESULTS, "docs"

type Outcome = Literal["passed", "passed when repeated", "failed"]


class Result(msgspec.Struct, frozen=True, omit_defaults=True):
    """The latest complete run of one proof.

    Attributes:
        commit: The commit that the run has seen.
        minutes: The time of all complete runs on this product code.
        failures: The tests that have failed on this product code, even if they passed later, and the commits of the
            runs that failed without naming a test.
    """

    commit: str
    outcome: Outcome
    date: str
    minutes: float
    failures: tuple[str, ...] = ()


class Record:
    """The results in a checkout, by the names of their proofs. The file is meant to be committed."""

    def __init__(self, checkout: Path) -> None:
        self._checkout, self._path = checkout, checkout / RESULTS
        stored = self._path.read_bytes() if self._path.exists() else b"{}"
        self.results = msgspec.json.decode(stored, type=dict[str, Result])

    def add(self, name: str, result: Result) -> None:
        """Replaces the result of a proof, also in the file."""
        self.results[name] = result
        temporary = self._path.with_suffix(".new")
        temporary.write_bytes(msgspec.json.format(msgspec.json.encode(self.results)) + b"\n")
        temporary.replace(self._path)

    def has_passed(self, name: str) -> bool:
        """Returns whether a proof has passed on the present product, at once or when it was repeated."""
        result = self.results.get(name)
        if result is None or result.outcome == "failed":
            return False
        return self.has_same_product(result.commit)

    def has_same_product(self, commit: str) -> bool:
        """Returns whether a commit has the product code of the checkout, apart from the version number.

        It has not if it is gone after a rebase.
        """
        changes = self._git("diff", f"-I{_VERSION_LINE}", commit, "--", *_PRODUCT)
        return not (changes.returncode or changes.stdout)

    def find_commit(self) -> str | None:
        """Returns the commit that a proof would test now, or None if there are uncommitted changes."""
        exclusions = (f":!{path}" for path in _WRITTEN_BY_PROOFS)
        if self._git("status", "--porcelain", "--", *exclusions).stdout:
            return None
        return self._git("rev-parse", "--short=10", "HEAD").stdout.strip() or None

    def _git(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            ["git", *arguments],
            cwd=self._checkout,
            capture_output=True,
            errors="replace",
            check=False,
        )
