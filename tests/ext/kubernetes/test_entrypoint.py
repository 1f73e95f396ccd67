"""The signs of a drain that keep a deleted pod beyond its time limit. tests/kubernetes covers the wait itself."""

import runpy

import pytest

from tests.support.checkout import ROOT

ENTRYPOINT = ROOT / "deploy/helm/storectl/scripts/entrypoint.py"
UNREADABLE: dict[str, object] = {}
DELETED = {"status": {"conditions": [{"type": "Ready"}]}}
EVICTED = {
    "status": {"conditions": [{"type": "DisruptionTarget", "reason": "EvictionByEvictionAPI"}]}
}
SCHEDULABLE: dict[str, object] = {"spec": {}}
CORDONED = {"spec": {"unschedulable": True}}


@pytest.mark.parametrize(
    ("pod", "machine", "hold"),
    [
        (DELETED, SCHEDULABLE, ""),
        (DELETED, UNREADABLE, ""),
        (DELETED, CORDONED, "its machine is cordoned"),
        (EVICTED, SCHEDULABLE, "a drain has evicted it"),
        (EVICTED, UNREADABLE, "a drain has evicted it"),
        (UNREADABLE, UNREADABLE, "it cannot ask the API server whether a drain wants its machine"),
    ],
)
def test_only_a_possible_drain_holds_a_pod(pod, machine, hold):
    explain_hold = runpy.run_path(str(ENTRYPOINT))["explain_hold"]
    assert explain_hold(pod, machine) == hold
