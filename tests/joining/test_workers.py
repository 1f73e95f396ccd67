"""What the workers of a node are given, and how a store knows them."""

import pytest

from cluster.node.join.worker_folders import count_workers, disk_of, worker_folder
from cluster.node.join.workers import configure_worker
from cluster.state.config import MIN_BUFFERS_MIB, Config


def test_workers_share_what_the_operator_allows(tmp_path):
    config = Config(
        drives=(f"{tmp_path}/d{{1...2}}",),
        buffer_mib=96,
        requests_per_bucket=100.0,
    )
    first, second = (configure_worker(config, tmp_path / "state", n, (11, 12)) for n in range(2))
    assert first.drives == (f"{tmp_path}/d1", f"{tmp_path}/d2")
    assert second.drives == (f"{tmp_path}/d1/worker1", f"{tmp_path}/d2/worker1")
    assert (first.state, second.state) == (f"{tmp_path}/state", f"{tmp_path}/state/worker1")
    assert first.machine == second.machine == "11"
    for worker in (first, second):
        assert (worker.buffer_mib, worker.workers) == (48, 2)
        assert worker.requests_per_bucket == 50.0
        assert worker.requests_per_key == 0  # no limit stays none
    many = configure_worker(config, tmp_path / "state", 0, range(32))
    assert many.buffer_mib == MIN_BUFFERS_MIB


def test_without_a_budget_for_the_node_each_worker_has_the_default(tmp_path):
    config = Config(drives=(f"{tmp_path}/d",))
    assert configure_worker(config, tmp_path / "state", 0, range(4)).buffer_mib == config.buffer_mib


def test_workers_are_counted_by_their_keys_or_where_these_are_lost_by_their_drives(tmp_path):
    config, state = Config(drives=(f"{tmp_path}/d{{1...2}}",)), tmp_path / "state"
    assert count_workers(config, state) == 1
    for number in (1, 2):
        worker_folder(tmp_path / "d2", number).mkdir(parents=True)
    assert count_workers(config, state) == 3
    (state / "worker1").mkdir(parents=True)
    for folder in (state, state / "worker1"):
        (folder / "node-key.pem").write_text("a key")
    assert count_workers(config, state) == 2


@pytest.mark.parametrize(
    ("path", "disk"),
    [
        ("/mnt/drive1", "/mnt/drive1"),
        ("/mnt/drive1/worker12", "/mnt/drive1"),
        ("/mnt/workers", "/mnt/workers"),
        ("/mnt/worker", "/mnt/worker"),
        ("node 17", "node 17"),
    ],
)
def test_a_disk_is_named_without_the_folder_of_a_worker(path, disk):
    assert disk_of(path) == disk
