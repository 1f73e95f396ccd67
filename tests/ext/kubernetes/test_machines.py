"""The eviction guard treats the pods of a machine as one."""

import pytest

from cluster.base.ids import NodeId
from cluster.layout.members import NodeEntry
from ext.kubernetes.machines import group_by_machine, list_candidates
from ext.kubernetes.pods import Pod

MACHINES = [("a1", "a2"), ("b1", "b2"), ("c1",)]


def member(name, machine, successor=None):
    return NodeEntry(
        node=NodeId(1), address="", fingerprint=b"", name=name, machine=machine, successor=successor
    )


def test_pods_are_grouped_by_the_machines_of_their_current_nodes():
    members = [
        member("a1", "a"),
        member("a2", "a"),
        member("moved", "b"),
        member("moved", "a", successor=NodeId(2)),
        member("a", ""),
        member("unnamed", ""),
    ]
    names = ["a2", "moved", "a1", "a", "unnamed", "new"]
    expected = [("a2", "a1"), ("moved",), ("a",), ("unnamed",), ("new",)]
    assert group_by_machine(names, members) == expected


@pytest.mark.parametrize(
    ("unready", "holders", "leaving", "expected"),
    [
        pytest.param("", "", "", MACHINES, id="all are ready"),
        pytest.param("b2", "", "", [("b1", "b2")], id="a drain has evicted one pod"),
        pytest.param("b2 c1", "", "", MACHINES[1:], id="two machines are impaired"),
        pytest.param("b2 c1", "b1", "", [("b1", "b2")], id="a grant was interrupted"),
        pytest.param("b2", "a1 a2", "", [], id="another machine has failed since the grant"),
        pytest.param("", "a1 b1", "", [], id="the holders are on two machines"),
        pytest.param("b2", "", "a1", [], id="a pod is leaving"),
    ],
)
def test_only_one_machine_may_lose_its_pods(unready, holders, leaving, expected):
    pods = [
        Pod(
            name=name,
            permit="alone" if name in holders else "",
            is_ready=name not in unready,
            is_leaving=name in leaving,
        )
        for machine in MACHINES
        for name in machine
    ]
    assert list_candidates(pods, MACHINES) == expected
