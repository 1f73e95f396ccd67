"""The first nodes of a cluster, and the layout that is made of them."""

import pytest
from msgspec.structs import replace

from cluster.base.errors import ConfigError
from cluster.base.ids import ClusterId, DriveId, NodeId
from cluster.layout.document import NodeEntry
from cluster.node.join.bootstrap import Gathering
from cluster.node.join.server import Applicant, Founder, NotYetError
from cluster.node.join.tokens import Token, TokenError
from cluster.topology.tolerance import tolerates

CLUSTER = ClusterId(b"c" * 16)


def entry(number):
    return NodeEntry(node=NodeId(number), address=f"n{number}:1", fingerprint=bytes([number]) * 32)


def drives(number, count):
    return tuple(DriveId(bytes([number, index]) * 8) for index in range(count))


def applicant(number, count=2, *, uses=9):
    token = Token(cluster=CLUSTER, authority=b"", token_id=b"t", expires_ms=0, uses=uses)
    return Applicant(entry=entry(number), drives=drives(number, count), token=token)


def gathering(wanted=3, code=None, own=2):
    return Gathering(CLUSTER, Founder(entry(1), drives(1, own)), wanted, code)


def test_three_nodes_of_two_drives_survive_the_loss_of_one():
    gathered = gathering()
    gathered.add(applicant(2))
    gathered.add(applicant(3))
    layout = gathered.layout()
    assert (layout.epoch, layout.k, layout.m) == (1, 4, 2)
    assert [node.node for node in layout.nodes] == [1, 2, 3]
    assert tolerates(layout).write_nodes == 1


def test_a_node_that_asks_again_is_the_same_node_with_what_it_says_now():
    gathered = gathering()
    gathered.add(applicant(2, count=4))
    gathered.add(applicant(2, count=2, uses=1))
    assert gathered.present == 2
    gathered.add(applicant(3))
    assert len(gathered.layout().sets[0].positions) == 6


def test_a_token_for_one_node_lets_one_in():
    gathered = gathering()
    gathered.add(applicant(2, uses=1))
    with pytest.raises(TokenError, match="used up"):
        gathered.add(applicant(3, uses=1))


def test_a_node_too_many_waits_for_the_cluster():
    gathered = gathering(wanted=2)
    gathered.add(applicant(2))
    with pytest.raises(NotYetError):
        gathered.add(applicant(3))


def test_a_code_that_no_node_may_leave_is_refused_with_better_ones():
    gathered = gathering(wanted=2, code="4+2", own=3)
    gathered.add(applicant(2, count=3))
    with pytest.raises(ConfigError, match=r"take 3\+3"):
        gathered.layout()


def test_the_default_code_survives_the_loss_of_a_node():
    gathered = gathering(wanted=2, own=3)
    gathered.add(applicant(2, count=3))
    layout = gathered.layout()
    assert (layout.k, layout.m) == (3, 3)


def test_nodes_of_one_machine_count_as_one_and_may_be_all_there_are():
    def gathered(*machines):
        founders = gathering(code="4+2")
        for number, machine in enumerate(machines, 2):
            there = applicant(number)
            founders.add(replace(there, entry=replace(there.entry, machine=machine)))
        return founders

    with pytest.raises(ConfigError, match="4 of its 6 drives on machine a"):
        gathered("a", "a").layout()
    alone = Founder(replace(entry(1), machine="a"), drives(1, 2))
    founders = Gathering(CLUSTER, alone, 2, "3+1")
    there = applicant(2)
    founders.add(replace(there, entry=replace(there.entry, machine="a")))
    assert tolerates(founders.layout()).write_nodes == 0
