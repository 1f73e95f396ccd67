"""A member needs a layout that it can read, and an address that other nodes can reach."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from cluster.base.errors import ConfigError
from cluster.drive_lifecycle.start_plan import Plan, format_drives, inspect_directories, plan_drives
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.layout.encoding import encode_layout
from cluster.node.initial_layout import find_layout
from cluster.node.join.address import check_address
from cluster.node.join.admission import JoinOptions, StartOptions
from cluster.node.join.messages import JoinError
from cluster.node.startup import open_node
from cluster.state.config import Config
from cluster.state.key_shares import KEY_SHARE_FILE
from tests.cluster.node.join.bootstrap import bootstrap, joining
from tests.support.node.shifted_clock import ShiftedRuntime


def test_an_unreadable_copy_of_the_layout_does_not_prevent_a_start():
    formed = bootstrap()
    formed.add(joining(2))
    formed.add(joining(3))
    old = formed.layout()
    new = replace(old, epoch=2)
    copies = [b"SCLY", b"", encode_layout(old), encode_layout(new)]
    drives = [
        SimpleNamespace(layout=SimpleNamespace(data=copy, is_believed=True)) for copy in copies
    ]
    slots = SimpleNamespace(
        drives=[SimpleNamespace(layout=None), *drives], witnesses=SimpleNamespace()
    )
    plan = Plan(cluster=old.cluster, node=1, code="4+2", slots=(), forming=False, directories=())
    assert find_layout(plan, slots, None, Config()) == new


async def test_a_joining_node_that_has_lost_its_admission_forms_no_store(tmp_path):
    drives, runtime = inspect_directories([tmp_path / "drive"]), ShiftedRuntime()
    format_drives(
        plan_drives(drives, code=None, new_id=lambda: runtime.rng.randbytes(16)), FileOps()
    )
    config = Config(
        drives=(f"{tmp_path}/drive",), state=f"{tmp_path}/state", peer_listen="127.0.0.1:0"
    )
    options = StartOptions(join=JoinOptions(seeds=("127.0.0.1:1",), token=""))
    with pytest.raises(ExceptionGroup) as raised:
        async with open_node(config, runtime, {}, options):
            pass
    assert raised.group_contains(ConfigError, match="during its first start")


@pytest.mark.parametrize("address", ["node7", "node7:port", "a..b:1", "a" * 200 + ":1"])
async def test_an_invalid_address_is_refused_with_advice(address):
    with pytest.raises(JoinError, match="--peer-address"):
        await check_address(address, bytes(32))


async def test_nodes_that_join_after_the_master_key_was_replaced_get_the_new_one(tmp_path):
    config = Config(
        drives=(f"{tmp_path}/d{{1...2}}",), state=f"{tmp_path}/state", peer_listen="127.0.0.1:0"
    )
    async with open_node(config, ShiftedRuntime(), {}) as node:
        directory, join_server = node.keyring.directory, node.member.join_server
        assert join_server.secrets.master_key == directory.read_key()
        directory.key_path.unlink()
        for share in tmp_path.glob(f"*/{KEY_SHARE_FILE}"):  # which would give the key back
            share.unlink()
        assert await node.replace_master_key() is not None
        assert node.member.join_server is join_server  # the one that answers
        assert join_server.secrets.master_key == directory.read_key()


async def test_an_unreachable_address_is_reported_at_startup(tmp_path):
    config = Config(
        drives=(f"{tmp_path}/d{{1...2}}",), state=f"{tmp_path}/state", peer_listen="0.0.0.0:0"
    )
    output = ""
    try:
        async with open_node(config, ShiftedRuntime(), {}):
            pass
    except* ConfigError as group:
        output = repr(group)
    assert "--peer-address" in output
