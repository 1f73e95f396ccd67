"""The layout of the tests themselves."""

from pathlib import Path

import pytest

from tests.support.checkout import ROOT
from tests.support.import_rule import find_violations


@pytest.mark.parametrize(
    ("path", "statement", "is_allowed"),
    [
        ("tests/sim/test_a.py", "from tests.support.waiting import block_until", True),
        ("tests/sim/test_a.py", "from tests.sim.worlds import WORLDS", True),
        ("tests/sim/below/test_a.py", "from tests.sim import worlds", True),
        ("tests/sim/test_a.py", "from tests.sim.test_b import helper", False),
        ("tests/sim/test_a.py", "from tests.sim import test_b", False),
        ("tests/sim/test_a.py", "import tests.conftest", False),
        ("tests/s3/test_a.py", "from tests.sim.worlds import WORLDS", False),
        ("tests/support/a.py", "import tests.sim.worlds", False),
    ],
)
def test_the_rule_for_imports(path, statement, is_allowed):
    assert any(find_violations(Path(path), statement)) != is_allowed


@pytest.mark.parametrize("package", ["cluster", "s3", "ext", "cli"])
def test_each_directory_of_tests_is_named_after_a_part_of_the_source(package):
    tested = {path.parent.name for path in ROOT.glob(f"tests/{package}/*/test_*.py")}
    assert tested <= {path.name for path in (ROOT / package).iterdir()}
