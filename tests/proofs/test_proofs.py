"""Runs the proofs of a small repository, whose targets only leave their names in a file."""

import os
import subprocess
import sys

import pytest

from tests.proofs.record import RESULTS, Record
from tests.support.checkout import ROOT

MAKEFILE = """\
sim chaos:
\t@echo $@ $(CASES) >>.cache/ran; test ! -e .cache/$@-fails
soak:
\t@echo changed >>cluster/base/version.py
long:
\t@$(PYTHON) -B -m pytest --disable-plugin-autoload -p no:cacheprovider -p tests.proofs.progress
"""
TESTS = """
import os, pytest

@pytest.fixture(params=["good", "call", "teardown", "interrupt"])
def name(request):
    with open(".cache/ran", "a") as ran:
        print(request.param, file=ran)
    yield request.param
    assert request.param != "teardown" or os.path.exists("mended")

def test(name):
    assert name != "call" or os.path.exists("mended")
    if name == "interrupt" and not os.path.exists("mended"):
        raise KeyboardInterrupt
"""


def commit(checkout, files):
    for name, text in files.items():
        (checkout / name).parent.mkdir(parents=True, exist_ok=True)
        (checkout / name).write_text(text)
    script = "git init -q && git add . && git -c user.name=a -c user.email=a@b commit -qm change"
    subprocess.run(["sh", "-c", script], cwd=checkout, check=True)


def prove(checkout, *arguments):
    """Returns the exit status, and the targets that were run."""
    ran = checkout / ".cache/ran"
    ran.write_text("")
    status = subprocess.call(
        [sys.executable, "-m", "tests.proofs", *arguments],
        cwd=checkout,
        env=os.environ | {"PYTHONPATH": str(ROOT), "PYTHON": sys.executable, "CASES": "few"},
    )
    return status, ran.read_text().split()


@pytest.fixture
def checkout(tmp_path):
    files = {"Makefile": MAKEFILE, ".gitignore": ".cache", ".cache/ran": "", RESULTS: "{}"}
    commit(tmp_path, files | {"cluster/base/version.py": '__version__ = "1.dev0"\n'})
    return tmp_path


def test_a_run_goes_on_after_a_failure_and_the_next_repeats_only_that(checkout):
    (checkout / ".cache/sim-fails").touch()
    assert prove(checkout, "sim", "chaos") == (1, ["sim", "chaos"])
    assert prove(checkout, "--show") == (1, [])
    (checkout / ".cache/sim-fails").unlink()
    assert prove(checkout, "sim", "chaos") == (0, ["sim"])
    result = Record(checkout).results["sim"]
    assert (result.outcome, result.failures) == ("passed when repeated", (result.commit,))


@pytest.mark.long
def test_a_test_that_has_passed_is_repeated_only_for_another_product(checkout):
    names = ["good", "call", "teardown", "interrupt"]
    commit(checkout, {"test_a.py": TESTS})
    assert prove(checkout, "long") == (1, names)
    commit(checkout, {"mended": ""})
    assert prove(checkout, "long") == (0, names[1:])
    failures = Record(checkout).results["long"].failures
    assert failures == ("test_a.py::test[call]", "test_a.py::test[teardown]")
    commit(checkout, {"storectl/new.py": "import trio"})
    assert prove(checkout, "long") == (0, names)
    assert Record(checkout).results["long"].outcome == "passed"


def test_a_proof_runs_again_if_the_product_has_changed_in_more_than_its_version(checkout):
    assert prove(checkout, "sim") == (0, ["sim"])
    commit(checkout, {"cluster/base/version.py": '__version__ = "1"\n', "CHANGELOG.md": "1"})
    assert prove(checkout, "sim") == (0, [])
    commit(checkout, {"cluster/base/version.py": '__version__ = "1"\nimport trio\n'})
    assert prove(checkout, "sim") == (0, ["sim"])


def test_after_a_fix_the_other_proofs_keep_their_results_and_their_commits(checkout):
    frozen = Record(checkout).find_commit()
    assert prove(checkout, "sim", "chaos") == (0, ["sim", "chaos"])
    commit(checkout, {"cli/fix.py": "import click"})
    assert prove(checkout, "sim") == (0, ["sim"])
    record = Record(checkout)
    results = {name: (result.outcome, result.commit) for name, result in record.results.items()}
    assert results == {"sim": ("passed", record.find_commit()), "chaos": ("passed", frozen)}


def test_nothing_is_recorded_for_uncommitted_code(checkout):
    assert prove(checkout, "soak") == (1, [])
    assert prove(checkout, "sim") == (1, [])
    assert not Record(checkout).results
