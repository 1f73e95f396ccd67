"""Tests, without a network, which connections are used and which are dead or redundant."""

import attrs
import pytest

from cluster.transport.base import Medium, Traffic
from cluster.transport.links import LinkEntry, Links

ME, PEER, OTHER = 2, 1, 3


@attrs.define(eq=False)
class FakeLink:
    """A connection that records its pings and its end."""

    heard_at: float = 0.0
    alive_at: float = 0.0
    is_up: bool = True
    is_cut: bool = False
    open_streams: int = 0
    is_superseded: bool = False
    pings: int = 0
    reason: str = ""

    def supersede(self):
        self.is_superseded = True

    def poll_progress(self, now):
        return self.alive_at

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


def sweep(table, *times):
    for now in times:
        table.sweep(now)


@pytest.mark.parametrize(
    ("silent", "heard", "closed_at"),
    [("calls", "shards", 6), ("shards", "calls", 62), ("calls", None, 62)],
)
def test_a_silent_connection_is_closed_soon_only_if_load_cannot_explain_it(
    silent, heard, closed_at
):
    table, links = make(medium=Medium.TCP, calls=ME, shards=ME)
    links[silent].open_streams = 1
    for now in range(closed_at + 1):
        assert links[silent].is_up
        if heard:
            links[heard].heard_at = now
        table.sweep(now)
    assert links[silent].reason == "the connection has timed out"


def test_a_connection_stays_open_while_the_peer_takes_the_bytes_ahead_of_its_keepalive():
    table, links = make(shards=ME)
    for now in range(200):
        links["shards"].alive_at = now - 1
        table.sweep(now)
    assert links["shards"].is_up


@pytest.mark.parametrize("gateways", [1, 4, 32])
def test_the_idle_gateways_of_a_peer_share_one_keepalive_in_each_sweep(gateways):
    table, links = Links(ME, bool), []
    for gateway in range(1, gateways + 1):
        for traffic in Traffic:
            links.append(FakeLink())
            table.add(LinkEntry(links[-1], PEER, traffic, Medium.TCP, "", PEER, gateway))
    for now in range(2, 130):
        before = {link: link.pings for link in links}
        table.sweep(now)
        (pinged,) = (link for link in links if link.pings > before[link])
        pinged.heard_at = now
    assert {(link.is_up, link.pings) for link in links} == {(True, 64 // gateways)}


def test_a_gateway_sends_keepalives_only_while_it_waits_for_something():
    table, link = Links(ME, bool, is_gateway=True), FakeLink()
    table.add(LinkEntry(link, PEER, Traffic.CALLS, Medium.QUIC, "", ME))
    sweep(table, *range(100))
    assert (link.is_up, link.pings) == (True, 0)
    link.open_streams = 1
    sweep(table, *range(100, 105))
    assert (link.is_up, link.pings) == (False, 4)


def test_the_gateway_of_a_peer_that_is_down_is_asked_before_it_is_disconnected():
    table, link = Links(ME, bool), FakeLink()
    table.add(LinkEntry(link, PEER, Traffic.SHARDS, Medium.TCP, "", PEER, gateway=1))
    for now in range(2, 6):
        assert link.is_up
        table.close_silent(PEER, now - 1, now)
        table.sweep(now + 0.5)
    assert not link.is_up


def test_no_connection_times_out_because_this_process_was_stalled():
    table, links = make(calls=ME)
    sweep(table, 0, 1, 60, 61)
    assert links["calls"].is_up


def test_a_peer_that_is_down_keeps_only_the_connections_that_it_has_just_used():
    """It may have restarted, and dialled again."""
    table, links = make(before=ME, shards=ME, after=PEER)
    links["after"].heard_at = 2.0
    table.close_silent(OTHER, 3.0, 3.0)
    table.close_silent(PEER, 1.0, 3.0)
    assert [name for name, link in links.items() if link.is_up] == ["after"]


def test_both_nodes_use_the_connection_that_the_lower_id_has_dialled():
    table, links = make(mine=ME, theirs=PEER)
    assert table.find((PEER, Traffic.CALLS)) is links["theirs"]
    links["mine"].open_streams = 1
    sweep(table, *[0] * 10)
    assert links["mine"].is_up
    links["mine"].open_streams = 0
    sweep(table, 0, 0, 0)
    assert links["mine"].reason == "there is another connection"
    assert links["theirs"].is_up


def test_the_later_of_two_connections_dialled_by_one_node_is_used():
    table, links = make(before=PEER, after=PEER)
    assert table.find((PEER, Traffic.CALLS)) is links["after"]


def test_a_former_member_is_disconnected():
    table, links = make(members=(OTHER,), calls=PEER)
    sweep(table, 0)
    assert links["calls"].reason == "node 1 is not in the layout"


def test_the_preferred_protocol_supersedes_a_fallback_whoever_has_dialled():
    table, links = make(medium=Medium.TCP, calls=ME, shards=ME)
    assert [entry.link for entry in table.find_fallbacks()] == [links["calls"]]
    quic = FakeLink()
    table.add(LinkEntry(quic, PEER, Traffic.CALLS, Medium.QUIC, "", OTHER))
    sweep(table, 0)
    assert table.find((PEER, Traffic.CALLS)) is quic
    assert [link.is_superseded for link in (*links.values(), quic)] == [True, False, False]
    assert not table.find_fallbacks()


def test_a_longer_peer_timeout_delays_the_keepalive_and_the_end_of_a_connection():
    table, link = Links(ME, bool, timeout_seconds=10), FakeLink(open_streams=1)
    table.add(LinkEntry(link, PEER, Traffic.SHARDS, Medium.TCP, "", ME))
    sweep(table, *range(8))
    assert link.pings == 0
    sweep(table, *range(8, 25))
    assert (link.is_up, link.pings) == (True, 17)
    sweep(table, *range(25, 69))
    assert not link.is_up


def test_an_idle_connection_gets_a_keepalive_before_a_firewall_forgets_it():
    table, links = make(calls=ME)
    assert table.find_next_work() == 20
    sweep(table, *range(20))
    assert links["calls"].pings == 0
    sweep(table, *range(20, 25))
    assert links["calls"].reason == "the connection has timed out"


@pytest.mark.parametrize(("now", "are_kept"), [(0.5, True), (10, False)])
def test_a_peer_that_dials_again_has_lost_its_idle_connections(now, are_kept):
    """Two nodes that dial each other at the same time have not."""
    table, links = make(calls=ME, shards=ME)
    new = LinkEntry(FakeLink(heard_at=now), PEER, Traffic.CALLS, Medium.QUIC, "", PEER)
    table.close_forgotten(new, now)
    assert {link.is_up for link in links.values()} == {are_kept}
