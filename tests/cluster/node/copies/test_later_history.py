"""A node that was restored from before a growth or a rotation stops, but no former member can make it do so."""

import shutil
from contextlib import suppress
from functools import partial

import pytest
import trio
from msgspec.structs import replace

from cluster.base.errors import ConfigError
from cluster.base.ids import NodeId
from cluster.layout.document import Recovery
from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.layout.members import NodeEntry
from cluster.membership.addresses import AddressBook
from cluster.node.copies.later_history import describe_later_history
from cluster.topology.changes.members import add_node, change_node, remove_node
from cluster.transport.base import PeerDownError
from cluster.transport.peer_transport import open_peer_transport
from cluster.transport.tls.identity import fingerprint, make_authority
from tests.support.node.joined_nodes import fails_to_start, start
from tests.support.node.shifted_clock import ShiftedRuntime
from tests.support.topology.layouts import CLUSTER, make_layout
from tests.support.transport.calls import in_time
from tests.support.transport.networks import issue

ME, STRANGER = NodeId(1), NodeId(9)
OLD, NEW = (make_authority(CLUSTER, 1_800_000_000_000) for _ in range(2))
OWN = change_node(make_layout(3, 2, 4, 2), ME, authority=fingerprint(OLD.certificate))
GROWN = add_node(OWN, NodeEntry(STRANGER, "new:4000", supported_level=SUPPORTED_LEVEL))
ROTATED = change_node(OWN, ME, authority=fingerprint(NEW.certificate))


@pytest.mark.parametrize(
    ("callers", "layouts", "event"),
    [
        ({STRANGER: "host"}, [], "the node at host joined its cluster"),
        ({}, [OWN, GROWN], "the node at new:4000 joined its cluster"),
        ({}, [ROTATED], "the last rotation of the certificate authority"),
        ({NodeId(2): "host"}, [OWN, change_node(OWN, NodeId(2), name="renamed")], ""),
    ],
)
@pytest.mark.parametrize(
    "former", [{}, {"token_salt": b"s"}, {"revoked": (3,)}, {"recovery": Recovery(5, 5, (3,))}]
)
def test_only_a_node_without_former_members_believes_strangers(callers, layouts, event, former):
    found = describe_later_history(replace(OWN, **former), ME, OLD, callers, layouts)
    assert found == ("" if former else event)


def test_a_forced_recovery_that_has_excluded_nobody_leaves_no_former_member():
    recovered = replace(OWN, recovery=Recovery(5, 5, ()))
    assert describe_later_history(recovered, ME, OLD, {}, [GROWN])


def test_the_layout_of_a_peer_that_is_behind_shows_nothing():
    assert describe_later_history(ROTATED, ME, NEW, {}, [OWN]) == ""
    assert describe_later_history(GROWN, ME, OLD, {STRANGER: "host"}, [OWN]) == ""


async def grow_and_restore(root, part="."):
    """Lets a second node join with a token, and then takes a part of the first one back to before that."""
    async with start(root, "first"):
        pass
    shutil.copytree(root / "first" / part, root / "snapshot")
    async with start(root, "first") as first, start(root, "second", first):
        pass
    shutil.rmtree(root / "first" / part)
    (root / "snapshot").rename(root / "first" / part)


@pytest.mark.long
@pytest.mark.parametrize("part", [".", "drive"])  # a drive alone is rolled back, and has no quorum
@in_time
async def test_a_node_from_before_the_growth_does_not_start_beside_its_peer(tmp_path, part):
    await grow_and_restore(tmp_path, part)
    async with start(tmp_path, "second"):
        await fails_to_start("made before the node at .* joined", start(tmp_path, "first"))


@pytest.mark.long
@in_time
async def test_a_node_from_before_the_growth_stops_when_its_peer_returns(tmp_path):
    await grow_and_restore(tmp_path)
    refusal = pytest.RaisesExc(ConfigError, match="made before the node at .* joined")
    with pytest.RaisesGroup(refusal, flatten_subgroups=True, allow_unwrapped=True):
        async with start(tmp_path, "first"), start(tmp_path, "second"):
            await trio.sleep_forever()


@in_time
async def test_a_removed_node_does_not_stop_the_last_member_under_any_name(tmp_path):
    async with start(tmp_path, "first") as first:
        core = first.core
        async with start(tmp_path, "removed", first) as removed:
            gone = removed.core.me
        await core.agreement.propose(core.registers, partial(remove_node, node=gone))
        runtime, authority = ShiftedRuntime(), removed.member.identity.authority
        book = AddressBook(gone, lambda: removed.layout)
        for name in gone, STRANGER:
            forged = issue(authority, name, cluster=core.layout.cluster, now_ms=runtime.wall_ms())
            async with open_peer_transport(forged, runtime, "", book) as transport:
                with suppress(PeerDownError):
                    await transport.open_stream(core.me)
        for _ in range(10):  # far longer than the one read with which it would judge them
            await core.agreement.refresh(core.registers)
        assert (await first.ready())[0]
