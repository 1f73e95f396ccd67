"""Optional libraries: advice on installing those of a feature, and hiding those that a dependency would load."""

import importlib.metadata
import re
import shlex
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from cluster.base.presence import is_visible


def advise_extra(extra: str, distribution: str = "storectl", prefix: str = sys.prefix) -> str:
    """Returns a clause with the command that adds an extra to the Python environment in `prefix`.

    The command names the libraries themselves. It therefore needs no clone, keeps the other extras, and never asks an
    index for the name storectl, which is not ours on PyPI.
    """
    try:
        package = importlib.metadata.distribution(distribution)
    except importlib.metadata.PackageNotFoundError:
        return f"install the extra `{extra}`, as the installation guide explains"
    marker = re.compile(rf"""extra *== *['"]{re.escape(extra)}['"]""")
    libraries = [
        line.partition(";")[0].strip() for line in package.requires or () if marker.search(line)
    ]
    root = Path(prefix)
    python = str(root / "bin/python3")
    if is_visible(root / "pipx_metadata.json"):
        command = ["pipx", "inject", root.name]
    elif is_visible(root / "uv-receipt.toml") or _was_installed_by_uv(package):
        command = ["uv", "pip", "install", "--python", python]
    else:
        command = [python, "-m", "pip", "install"]
    return f"install the extra `{extra}` with `{shlex.join([*command, *libraries])}`"


@contextmanager
def hiding_libraries(*names: str) -> Iterator[None]:
    """Makes imports of these libraries fail within the block, unless they are loaded already."""
    hidden = [name for name in names if name not in sys.modules]
    sys.modules.update(dict.fromkeys(hidden))  # type: ignore[arg-type]  # None halts an import
    try:
        yield
    finally:
        for name in hidden:
            del sys.modules[name]


def _was_installed_by_uv(package: importlib.metadata.Distribution) -> bool:
    """Returns whether uv has installed the package, in which case the environment may have no pip."""
    return (package.read_text("INSTALLER") or "").strip() == "uv"
