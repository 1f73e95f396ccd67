"""Makes the writes of a local drive fail."""

from cluster.base.ids import BucketId
from cluster.drive_lifecycle.readmission import readmit_running
from cluster.engine.running_calls import InjectedDiskFault
from cluster.register.messages import Failed, Fence
from tests.support.drives.benches import ask
from tests.support.waiting import until as until_true

ALL_ACTIVE = ("active", "active", "active")


async def commit(drive, number=1):
    """Makes one commit. Returns whether it was acknowledged."""
    fence = Fence(bucket=BucketId(bytes([number]) * 16), bucket_epoch=2)
    return not isinstance(await ask(drive, fence), Failed)


async def fail_writes(slots, index):
    """Injects an I/O error that recurs at each opening until the fault is cleared. Returns the drive's id."""
    drive = slots.drives[index]
    slots.pretend(drive.drive_id, InjectedDiskFault.ERRORS)
    assert not await commit(drive, 99)
    await until_true(lambda: slots.keepers[drive.drive_id].fault is not None)
    return drive.drive_id


async def outcomes(slots, drive):
    return [one.outcome for one in await readmit_running(slots, [drive])]
