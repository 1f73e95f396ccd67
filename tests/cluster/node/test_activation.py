"""A node is ready once the layout has its address and its drives, so that a script can act at once."""

import pytest
import trio

from cluster.node.activation import RegistrationLate
from cluster.topology.agreement import LayoutAgreement
from tests.support.node.joined_nodes import start

pytestmark = pytest.mark.slow


async def test_the_layout_has_the_address_and_the_drives_when_the_node_is_ready(
    tmp_path, monkeypatch
):
    monkeypatch.setattr("cluster.node.activation._REGISTER_SECONDS", 60)
    for _ in range(2):  # each start has another port
        async with start(tmp_path, "first") as node:
            assert node.layout.nodes[0].address == node.member.transport.address
            assert node.layout.entries.keys() == node.slots.by_id.keys()
            assert await node.ready() == (True, "ready")


async def test_a_node_becomes_ready_even_if_the_layout_cannot_be_changed(tmp_path, monkeypatch):
    monkeypatch.setattr("cluster.node.activation._REGISTER_SECONDS", 0.05)
    monkeypatch.setattr(LayoutAgreement, "propose", lambda *_: trio.Event().wait())
    async with start(tmp_path, "first") as node:
        assert not node.layout.drives
        assert await node.ready() == (True, "ready")
        assert RegistrationLate(0.05) in node.core.runtime.events
