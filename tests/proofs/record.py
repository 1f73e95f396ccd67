"""The record of the checks of a release, and whether each result still holds for a checkout."""

import subprocess
from pathlib import Path
from typing import Literal

import msgspec

RESULTS = Path("tests/proofs/results.json")
# What users get. A result holds until one of these changes in more than the version number, unless it is carried over.
PRODUCT = "cli", "cluster", "deploy", "ext", "s3", "storectl", "pyproject.toml", "requirements.txt"
_VERSION_LINE = "^__version__ = "
_WRITTEN_BY_PROOFS = RESULTS, "docs"

type Outcome = Literal["passed", "passed when repeated", "failed"]


class Carry(msgspec.Struct, frozen=True):
    """Somebody's judgement that the changes between two commits cannot affect a proof."""

    since: str
    until: str
    reason: str


class Result(msgspec.Struct, frozen=True, omit_defaults=True):
    """The latest complete run of one proof.

    Attributes:
        commit: The commit that the run has seen.
        carries: The changes of the product for which the proof was not repeated, oldest first.
        minutes: The time of all complete runs on this product code.
        failures: The tests that have failed on this product code, even if they passed later, and the commits of the
            runs that failed without naming a test.
    """

    commit: str
    outcome: Outcome
    date: str
    minutes: float
    failures: tuple[str, ...] = ()
    carries: tuple[Carry, ...] = ()

    @property
    def commits(self) -> list[str]:
        """The commits for which the result holds."""
        return [self.commit, *(carry.until for carry in self.carries)]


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

    def state_of(self, name: str) -> str:
        """Returns the outcome, "not run", or "outdated" if the product has changed since the run."""
        if (result := self.results.get(name)) is None:
            return "not run"
        if not any(map(self.has_same_product, result.commits)):
            return "outdated"
        return result.outcome

    def has_passed(self, name: str) -> bool:
        """Returns whether a proof has passed on the present product, at once or when it was repeated."""
        return self.state_of(name).startswith("passed")

    def has_same_product(self, commit: str) -> bool:
        """Returns whether a commit has the product code of the checkout. It has not if it is gone after a rebase."""
        return not self.has_changed(commit, *PRODUCT)

    def has_changed(self, commit: str, *paths: str) -> bool:
        """Returns whether any of the paths has changed since a commit in more than the version number."""
        changes = self._git("diff", f"-I{_VERSION_LINE}", commit, "--", *paths)
        return bool(changes.returncode or changes.stdout)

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
