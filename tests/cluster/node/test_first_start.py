"""A first start succeeds although one of its own attempts, whose outcome was unknown, takes effect late."""

import pytest
import trio

from cluster.access.keyring import ROOT
from cluster.metadata.register_client import RegisterClient
from cluster.node.startup import open_node
from cluster.state.config import Config
from cluster.topology.agreement import LAYOUT_DOCUMENT
from tests.support.objects.local_store import ThreadRuntime
from tests.support.sim.mutants import replaced


@pytest.mark.slow
@pytest.mark.parametrize("document", [LAYOUT_DOCUMENT, ROOT])
async def test_a_document_that_appears_after_it_was_read_is_used(tmp_path, document):
    def after_an_earlier_attempt(write):
        async def write_twice(registers, name, data, **options):
            if name == document and await registers.read_document(name) is None:
                await write(registers, name, data, **options)
            return await write(registers, name, data, **options)

        return write_twice

    config = Config(
        drives=(f"{tmp_path}/d{{1...3}}",), state=str(tmp_path / "state"), min_free_mib=0, min_free_ratio=0.0
    )  # fmt: skip
    with replaced(RegisterClient, "write_document", after_an_earlier_attempt), trio.fail_after(60):
        async with open_node(config, ThreadRuntime(), {}) as node:
            while node.waits is not None:  # noqa: ASYNC110 - the node has no event for this
                await trio.sleep(0.02)
            await node.store.create_bucket("first", owner="o", attributes=b"")
