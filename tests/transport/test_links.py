"""Which connections are used, and which are dead or superfluous: without any network."""

import attrs

from cluster.transport.base import Medium, Traffic
from cluster.transport.links import LinkEntry, Links

ME, PEER, OTHER = 2, 1, 3


@attrs.define(eq=False)
class FakeLink:
    """A connection whose peer speaks when it is told to."""

    speaks: bool = True
    is_up: bool = True
    is_cut: bool = False
    open_streams: int = 0
    pings: int = 0
    reason: str = ""

    def has_heard(self):
        return self.speaks

    def ping(self):
        self.pings += 1

    def close(self, reason):
        self.is_up, self.reason = False, reason


def make(*, members=(PEER, OTHER), medium=Medium.QUIC, **diallers):
    """A table with one connection for each name, which says who has dialled it; all lead to PEER."""
    table, links = Links(ME, set(members).__contains__), {}
    for name, dialler in diallers.items():
        links[name] = FakeLink()
        traffic = Traffic.SHARDS if name == "shards" else Traffic.CALLS
        table.add(LinkEntry(links[name], PEER, traffic, medium, "", dialler))
    return table, links


def beat(table, times, *, is_late=False):
    for _ in range(times):
        table.beat(is_late=is_late)


def test_a_silent_peer_is_pinged_and_then_dead():
    table, links = make(calls=ME)
    links["calls"].speaks = False
    beat(table, 3)
    assert links["calls"].pings == 3
    assert links["calls"].is_up
    beat(table, 1)
    assert links["calls"].reason == "node 1 is silent"


def test_a_peer_is_not_accused_of_what_this_node_slept_through():
    table, links = make(calls=ME)
    links["calls"].speaks = False
    beat(table, 3)
    beat(table, 1, is_late=True)
    beat(table, 3)
    assert links["calls"].is_up


def test_the_loss_of_one_connection_shortens_the_patience_with_the_others():
    table, links = make(calls=ME, shards=ME)
    links["shards"].speaks = False
    (lost,) = [entry for entry in table if entry.link is links["calls"]]
    table.remove(lost)
    beat(table, 2)
    assert links["shards"].is_up
    beat(table, 1)
    assert not links["shards"].is_up


def test_both_nodes_take_the_connection_that_the_lower_id_has_dialled():
    table, links = make(mine=ME, theirs=PEER)
    assert table.find((PEER, Traffic.CALLS)) is links["theirs"]
    links["mine"].open_streams = 1
    beat(table, 10)
    assert links["mine"].is_up
    links["mine"].open_streams = 0
    beat(table, 5)
    assert links["mine"].reason == "there is another connection"
    assert links["theirs"].is_up


def test_of_two_connections_that_a_node_has_dialled_the_later_one_counts():
    table, links = make(before=PEER, after=PEER)
    assert table.find((PEER, Traffic.CALLS)) is links["after"]


def test_who_is_no_member_any_more_is_cut_off():
    table, links = make(members=(OTHER,), calls=PEER)
    beat(table, 1)
    assert links["calls"].reason == "node 1 is not in the layout"
