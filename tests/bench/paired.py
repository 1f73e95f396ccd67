"""Compares two commits by running the same load on each in turn, and reports the ratios of each pair of runs.

The cases and the load generator come from this checkout. A temporary copy of the other commit provides only its server.
"""

import hashlib
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path

import attrs

from tests.bench.aims import CPU_AIMS
from tests.bench.report import Row

REQUIREMENTS = "requirements.txt"
_INSTALLED_PINS = Path(".cache/pins")
_PIN = re.compile(r"^([\w.-]+==[^\s;]+)", re.MULTILINE)


class UnknownCommitError(Exception):
    """Git knows no such commit."""


def check_out(commit: str, directory: Path) -> str:
    """Copies a commit and the packages that it pins to `directory`, and returns its short hash.

    Raises UnknownCommitError.
    """
    name = _find_short_hash(commit)
    archive = _git("archive", "--format=tar", name)
    assert archive.returncode == 0, archive.stderr.decode()
    directory.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "--extract", "--directory", directory], input=archive.stdout, check=True)
    packages = install_pins(name)
    if packages is not None:
        shutil.copytree(packages, directory, dirs_exist_ok=True)  # its server looks there first
    return name


def _find_short_hash(commit: str) -> str:
    found = _git("rev-parse", "--verify", "--short", "--end-of-options", f"{commit}^{{commit}}")
    if found.returncode:
        raise UnknownCommitError(f"git knows no commit {commit!r}")
    return found.stdout.decode().strip()


def _git(*arguments: str) -> subprocess.CompletedProcess[bytes]:
    return subprocess.run(["git", *arguments], capture_output=True, check=False)


def other_pins(theirs: str, ours: str) -> list[str]:
    """Returns the packages that the other commit pins to versions other than the installed ones."""
    return sorted(set(_PIN.findall(theirs)) - set(_PIN.findall(ours)))


def install_pins(commit: str) -> Path | None:
    """Returns a directory with the packages that a commit pins to other versions, or None if there are none.

    The directory is kept, so only the first call needs the network. Raises UnknownCommitError.
    """
    theirs = _git("show", f"{_find_short_hash(commit)}:{REQUIREMENTS}").stdout.decode()
    pins = other_pins(theirs, Path(REQUIREMENTS).read_text())
    if not pins:
        return None
    directory = _INSTALLED_PINS / hashlib.sha256(f"{sys.version} {pins}".encode()).hexdigest()[:16]
    if directory.exists():
        return directory
    print(f"installing {', '.join(pins)} for {commit}", flush=True)
    entries = re.split(r"(?m)^(?=\S)", theirs)  # each with its hashes
    chosen = "".join(entry for entry in entries if set(_PIN.findall(entry)) & set(pins))
    pip = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check", "install"]
    options = ["--require-hashes", "--no-deps", "--requirement=/dev/stdin"]
    _INSTALLED_PINS.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=_INSTALLED_PINS) as scratch:
        target = Path(scratch, "packages")
        subprocess.run([*pip, *options, f"--target={target}"], input=chosen, text=True, check=True)
        target.rename(directory)
    return directory


@attrs.frozen
class Pair:
    """The rows of one case, run on both commits one right after the other."""

    base: Mapping[str, Row]
    here: Mapping[str, Row]


def legend(pairs: int, others: float) -> str:
    """Returns the legend of the table. `others` is the fraction of CPU time that other programs used."""
    return (
        f"Medians of {pairs} pairs. Ratio: here ÷ base, with the least and the most of all pairs. A difference "
        "is one that all pairs show; "
        f"where there is none, one ratio in {2 ** (pairs - 1)} looks like it by chance. Other programs had "
        f"{others:.0%} of the processors' time: the less, the narrower the spread."
    )


def summary(
    pairs: Sequence[Pair], floors: Mapping[str, float], cpu_limits: Mapping[str, float]
) -> str:
    """Summarizes all pairs as Markdown, with a line for each row that some pair has on both sides.

    `floors` has the least ratios of the rates, and `cpu_limits` the highest ratios of CPU time, by row.
    """
    lines = [
        "| case | ops/s base | here | ratio | least … most | CPU µs/op base | here | ratio | least … most | floor |",
        "|---|" + "---:|" * 8 + "---|",
    ]
    for name, case in {row.row: row.case for pair in pairs for row in pair.here.values()}.items():
        both = [(p.base[name], p.here[name]) for p in pairs if name in p.base and name in p.here]
        if both and not any(row.error for rows in both for row in rows):
            cells = [cell for column in ("ops", "cpu_us") for cell in _compared(both, column)]
            if name in cpu_limits:
                cells.append(_against_cpu_limit(both, cpu_limits[name], is_aim=name in CPU_AIMS))
            else:
                cells.append(_against_floor(both, floors[name]) if name in floors else "")
            lines.append(f"| {case} | " + " | ".join(cells) + " |")
    failures = {
        f"{row.case} failed on {side}: {row.error}": None
        for pair in pairs
        for side, rows in (("base", pair.base), ("here", pair.here))
        for row in rows.values()
        if row.error
    }
    return "\n".join([*lines, "", *failures]).rstrip()


def _compared(both: Sequence[tuple[Row, Row]], column: str) -> list[str]:
    figures = [(getattr(base, column), getattr(here, column)) for base, here in both]
    if not all(base and here for base, here in figures):  # not measured, or below a clock tick
        return ["", "", "", ""]
    ratios = [here / base for base, here in figures]
    medians = [format_figure(statistics.median(side)) for side in zip(*figures, strict=True)]
    return [*medians, f"{statistics.median(ratios):.2f}", f"{min(ratios):.2f} … {max(ratios):.2f}"]


def _against_floor(both: Sequence[tuple[Row, Row]], floor: float) -> str:
    ratio = statistics.median(here.ops / base.ops for base, here in both)
    return f"{floor:g}: {'reached' if ratio >= floor else 'missed'}"


def _against_cpu_limit(both: Sequence[tuple[Row, Row]], limit: float, *, is_aim: bool) -> str:
    ratio = statistics.median(here.cpu_us / base.cpu_us for base, here in both)
    return f"CPU ≤ {limit:g}{' (aim)' * is_aim}: {'reached' if ratio <= limit else 'missed'}"


def format_figure(value: float) -> str:
    """Formats a figure with at least three significant digits."""
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"
