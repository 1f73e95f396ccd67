"""Starts nodes in the process of the test, and joins them."""

import pytest

from cluster.base.errors import ConfigError
from cluster.node.join.admission import JoinOptions, StartOptions
from cluster.node.startup import open_node
from cluster.state.config import Config
from tests.support.node.shifted_clock import ShiftedRuntime


def start(root, name, seed=None, token=None):
    """Runs a node with one drive. With a seed it joins that node's cluster."""
    config = Config(
        drives=(f"{root}/{name}/drive",), state=f"{root}/{name}/state", peer_listen="127.0.0.1:0",
        min_free_mib=0, min_free_ratio=0,
    )  # fmt: skip
    options = StartOptions()
    if seed is not None:
        token = token or seed.member.join_server.make_token(uses=1, seconds=600)
        join = JoinOptions(seeds=(seed.member.transport.address,), token=token)
        options = StartOptions(join=join)
    return open_node(config, ShiftedRuntime(), {}, options)


async def fails_to_start(message, opening):
    with pytest.RaisesGroup(
        pytest.RaisesExc(ConfigError, match=message), flatten_subgroups=True, allow_unwrapped=True
    ):
        async with opening:
            pass
