"""The disk loses a random half of its unflushed writes, in both phases of the import of MinIO's volume."""

import time

import pytest

from tests.support.disks.disk import mounted_disk
from tests.support.minio.switching import Switch
from tests.support.waiting import block_until


@pytest.mark.parametrize(("file_system", "seed"), [("xfs", 3), ("ext4", 4)])
def test_random_clients_work_through_power_cuts_in_both_phases(tmp_path, file_system, seed):
    with mounted_disk(tmp_path / "data", file_system) as disk:
        switch = Switch(disk.path, seed)

        def power_on():
            disk.remount()
            disk.control.cut_at = time.monotonic() + 3600  # so it keeps track of unflushed writes

        def cut_power(process):
            switch.has_crashed.set()
            disk.control.cut_at = time.monotonic()
            block_until(lambda: disk.control.is_off)
            process.kill()
            process.wait()
            power_on()

        power_on()
        switch.run(cut_power)
