"""`storectl chaos` makes a store, breaks it while clients work, finds nothing lost, and leaves nothing behind."""

import json
import os
import subprocess
import sys

import pytest

pytestmark = [pytest.mark.e2e, pytest.mark.slow]


@pytest.mark.long
@pytest.mark.parametrize("kind", ["corrupt drive", "grow and shrink"])
def test_a_short_run_finds_an_intact_store_and_leaves_nothing_behind(tmp_path, kind):
    done = subprocess.run(
        [sys.executable, "-m", "cli.main", "chaos", "--minutes", "0.1", "--seed", "1", "--fault", kind, "--json"],
        capture_output=True, text=True, check=False, timeout=900, env=os.environ | {"TMPDIR": str(tmp_path)},
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    verdict = json.loads(done.stdout)
    assert verdict["lost_or_wrong"] == []
    assert verdict["checked_keys"] > 0
    assert verdict["version_operations"]["ok"] > verdict["version_operations"].get("failed", 0)
    assert {fault["fault"] for fault in verdict["faults"]} == {kind}
    assert list(tmp_path.iterdir()) == []
