"""An unreadable record does not prevent the others from being rewrapped with the new master key."""

import pytest

from cluster.access.records import KEYS, USERS, AccessKey
from cluster.access.registers import list_names, read_record
from cluster.access.rewrap import rewrap_records
from cluster.base.errors import UnavailableError
from cluster.state.secrets import MasterKeys
from tests.support.access.world import MASTER_KEY, over_drives


@over_drives()
async def test_an_unreadable_record_is_named_after_the_others_have_been_rewrapped(world, make):
    node = make()
    await node.directory.add_user("ann")
    await node.directory.access_keys.create("ann")
    (name,) = await list_names(node.registers, KEYS)
    before, _ = await read_record(node.registers, name, AccessKey)
    await node.registers.write_document(USERS + b"bad", b"?")
    node.vault.hold(MasterKeys(b"n" * 32, previous=MASTER_KEY))
    with pytest.raises(UnavailableError, match="user/bad"):
        await rewrap_records(node.directory)
    assert (await read_record(node.registers, name, AccessKey))[0] != before
