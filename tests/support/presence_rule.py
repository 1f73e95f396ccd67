"""The lint rule against functions that take an error for a missing file or an empty directory. `make lint` runs it.

`cluster.base.presence` replaces them. Ruff's list of banned names cannot do this, because it does not see methods. A
line that needs such a function says why, after `# noqa: FS001`.
"""

import ast
import sys
from collections.abc import Iterator

from tests.support.checkout import ROOT
from tests.support.readability_rule import PACKAGES

_EXEMPTION = "# noqa: FS001 - "
_METHODS = frozenset(
    {
        *("is_file", "is_dir", "is_symlink", "is_socket", "is_mount", "is_fifo"),
        *("is_block_device", "is_char_device", "is_junction", "glob", "rglob", "iglob"),
    }
)
_FUNCTIONS = frozenset(
    {
        *("os.path.exists", "os.path.lexists", "os.path.isfile", "os.path.isdir", "os.path.islink"),
        *("os.path.ismount", "os.F_OK", "os.walk", "os.fwalk", "glob.glob", "glob.iglob"),
        "Path.exists",
    }
)


def find_violations(source: str) -> list[tuple[int, str]]:
    """Returns the line and the name of each use of a banned function in a module."""
    lines = source.splitlines()
    uses = {use for node in ast.walk(ast.parse(source)) for use in _find_uses(node)}
    return sorted((line, name) for line, name in uses if _EXEMPTION not in lines[line - 1])


def _find_uses(node: ast.AST) -> Iterator[tuple[int, str]]:
    match node:
        case ast.Attribute() if node.attr in _METHODS or ast.unparse(node) in _FUNCTIONS:
            yield node.end_lineno, node.attr
        case ast.Call():  # some records have a field of this name
            for part in node.func, *node.args:
                if isinstance(part, ast.Attribute) and part.attr == "exists":
                    yield part.end_lineno, part.attr
        case ast.ImportFrom():
            for alias in node.names:
                if f"{node.module}.{alias.name}" in _FUNCTIONS:
                    yield alias.lineno, alias.name


if __name__ == "__main__":
    complaints = [
        f"{module.relative_to(ROOT)}:{line}: `{name}` hides errors; use cluster.base.presence"
        for package in PACKAGES
        for module in sorted((ROOT / package).rglob("*.py"))
        for line, name in find_violations(module.read_text())
    ]
    sys.exit("\n".join(complaints) or None)
