"""The mutants that only `make sim` runs still fit the code.

Linters see neither their text nor the names they replace.
"""

import ast
import importlib
from pathlib import Path

import pytest

from cluster.register import acceptor
from tests.support.sim.mutants import MUTANTS, edited


@pytest.mark.parametrize("name", MUTANTS)
def test_a_mutant_applies_and_finds_its_names(name):
    with MUTANTS[name]():
        pass


@pytest.mark.parametrize("unknown", ["Role.FORMER", "DriveRole.PREVIOUS"])
def test_a_mutant_with_an_unknown_name_is_refused(unknown):
    with pytest.raises(AssertionError, match="has no"):
        edited(acceptor._own_parts, "if part.shared", f"if {unknown} and part.shared")


def find_replaced(source):
    """Yields the names of the owner and of the attribute in each call that replaces one."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Call(func=function, args=[ast.Name(id=owner), ast.Constant(value=name), *_]):
                if ast.unparse(function) in {"monkeypatch.setattr", "replaced", "without"}:
                    yield owner, name


def test_all_attributes_that_tests_patch_exist():
    missing = []
    for path in sorted(Path(__file__).parent.glob("test_*.py")):
        known = vars(importlib.import_module(f"tests.sim.{path.stem}"))
        missing += [
            f"{path.name}: {owner}.{name}"
            for owner, name in find_replaced(path.read_text())
            if owner in known and not hasattr(known[owner], name)
        ]
    assert not missing
