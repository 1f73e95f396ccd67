"""A public name means one thing in the whole program."""

import ast
from collections import defaultdict

from tests.support.checkout import ROOT

PACKAGES = ("cluster", "s3", "cli", "ext", "storectl")
ENTRY = "main"  # what Python runs of a module


def public_names(module):
    """The classes, functions and constants that a module defines for others."""
    for node in ast.parse(module.read_text()).body:
        if isinstance(node, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
            names = [node.name]
        elif isinstance(node, ast.Assign):
            names = [target.id for target in node.targets if isinstance(target, ast.Name)]
        else:
            names = []
        yield from (name for name in names if not name.startswith("_") and name != ENTRY)


def test_no_public_name_is_defined_twice():
    homes = defaultdict(list)
    for package in PACKAGES:
        for module in sorted((ROOT / package).rglob("*.py")):
            for name in public_names(module):
                homes[name].append(str(module.relative_to(ROOT)))
    assert {name: found for name, found in homes.items() if len(found) > 1} == {}
