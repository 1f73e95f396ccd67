"""The mutants that only `make sim` runs still fit the code. Linters see neither their text nor the names they replace."""

import ast
import importlib
from functools import partial
from pathlib import Path

import pytest

from cluster.register import acceptor
from tests.sim import (
    test_clones,
    test_handovers,
    test_recoding,
    test_replicas,
    test_sharing,
    test_tiers,
    test_version_requests,
)
from tests.sim.mutants import MUTANTS, edited

LONG_MUTANTS = {
    **MUTANTS,
    **{name: mutant for name, (_, mutant, _) in test_handovers.MUTANTS.items()},
    **{name: mutant for name, (_, mutant, _) in test_recoding.MUTANTS.items()},
    **{name: partial(edited, *edit) for name, (*edit, _) in test_replicas.MUTANTS.items()},
    **{name: partial(edited, *edit) for name, (_, _, edit) in test_sharing.MUTANTS.items()},
    **{name: partial(edited, *edit) for name, (*edit, _) in test_version_requests.BUGS.items()},
    **{name: mutant for name, (_, mutant, _) in test_tiers.SAFEGUARDS.items()},
    "all drives are current": test_clones.taking_all_drives_for_current,
}


@pytest.mark.parametrize("name", LONG_MUTANTS)
def test_a_mutant_applies_and_finds_its_names(name):
    with LONG_MUTANTS[name]():
        pass


@pytest.mark.parametrize("unknown", ["Role.FORMER", "DriveRole.PREVIOUS"])
def test_a_mutant_with_an_unknown_name_is_refused(unknown):
    with pytest.raises(AssertionError, match="has no"):
        edited(acceptor._own_parts, "if part.set_id", f"if {unknown} and part.set_id")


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
