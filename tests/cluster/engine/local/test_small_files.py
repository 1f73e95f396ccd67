"""Opening a drive reports and repairs the damage that its small files have suffered while it was closed."""

import pytest

from cluster.base.ids import DriveId
from tests.cluster.engine.local.slots import Machine, until
from tests.support.bit_rot import rot


@pytest.fixture
async def machine(tmp_path):
    async with (machine := Machine(tmp_path)).open():
        pass
    return machine


async def test_damage_is_counted_and_repaired(machine):
    root = machine.directory(0)
    intact = {root / name: (root / name).read_bytes() for name in ("format.json", "opened")}
    for path, content in intact.items():
        rot(path, bytes(len(content)))
    async with machine.open() as slots:
        assert (await slots.drives[0].status()).errors.checksum == 2
        assert {path: path.read_bytes() for path in intact} == intact


async def test_a_damaged_mark_does_not_let_a_drive_vote_without_its_index(machine):
    root = machine.directory(0)
    rot(root / "opened", bytes(32))
    for path in [*root.glob("meta.db*"), *machine.root.rglob("standing")]:
        path.unlink()
    async with machine.open() as slots:
        assert slots.drives[0].state.value == "faulty"
        await slots.add(root, DriveId(b"n" * 16), replacing=slots.drives[0].drive_id)
        await until(slots, "faulty", "active", "active", "active")


async def test_a_file_that_was_written_after_the_opening_can_be_repaired(machine):
    async with machine.open() as slots:
        drive, path = slots.drives[0], machine.directory(0) / "key-share"
        path.write_bytes(b"{}")
        await drive.check_location()
        rot(path, bytes(2))
        assert drive.directory.small_files.check(path.name)
        drive.directory.small_files.rewrite(path.name)
        assert path.read_bytes() == b"{}"
