"""Nodes of a real cluster are killed, stopped and restarted, while clients of all of them share their keys."""

import signal
import time

import pytest

from tests.e2e.cluster.recorded_load import RecordedLoad
from tests.support.e2e.cluster import ClusterOfProcesses, running_cluster

pytestmark = [pytest.mark.e2e, pytest.mark.slow]
NOTICED_SECONDS = 2.0  # the time until the failure of a node has been detected


def restart(cluster: ClusterOfProcesses, *numbers: int) -> None:
    for number in numbers:
        cluster.nodes[number].start(wait=False)
    cluster.wait_ready(*numbers)


@pytest.mark.long
def test_clients_see_no_error_and_no_old_data_whatever_happens_to_the_nodes(tmp_path):
    with running_cluster(tmp_path) as cluster:
        with RecordedLoad(cluster) as load:
            begun = time.monotonic()
            load.wait_for_progress(60)

            killed = time.monotonic()
            usual = load.median_seconds(begun, killed, without=0)
            cluster.nodes[0].kill()  # the one that formed the cluster
            time.sleep(NOTICED_SECONDS)
            noticed = time.monotonic()
            load.wait_for_progress(100)
            at_first = load.median_seconds(killed - 0.5, noticed, without=0)
            assert at_first < 3 * usual + NOTICED_SECONDS
            assert (
                load.median_seconds(noticed, time.monotonic(), without=0)
                < 3 * usual + NOTICED_SECONDS
            )
            restart(cluster, 0)

            stopped = cluster.nodes[1].process
            assert stopped is not None
            stopped.send_signal(signal.SIGSTOP)
            time.sleep(4)
            stopped.send_signal(signal.SIGCONT)
            load.wait_for_progress(60)

            for number in range(3):
                assert cluster.nodes[number].stop() == 0
                restart(cluster, number)
            load.wait_for_progress(60)
            assert not load.errors

            for node in cluster.nodes:
                node.kill()
            restart(cluster, 2, 0, 1)
            load.wait_for_progress(60)
        load.judge()
        for log in tmp_path.glob("node*/log-*.txt"):
            assert "Traceback" not in log.read_text(), log
