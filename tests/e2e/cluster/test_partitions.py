"""Real nodes on a network that delays, loses and drops packets: a minority refuses writes, the others go on."""

import contextlib
import time
from operator import itemgetter

import pytest

from tests.e2e.cluster.recorded_load import RecordedLoad
from tests.support.e2e.cluster import running_cluster
from tests.support.e2e.lan import Wire
from tests.support.waiting import block_until

pytestmark = pytest.mark.interop
# two seconds to detect the loss of the others, plus a margin for a busy machine
REFUSED_SECONDS = 25.0
SERVED_AGAIN_SECONDS = 120.0
SEVERED = Wire(loss=1)


def check_refusal(cluster, node, method):
    """Checks that a node without a majority responds in time with a retryable error."""
    with contextlib.closing(cluster.client(node)) as client:
        begun = time.monotonic()
        status, headers, answer = client.ask(method, "/shared/from-the-minority", b"x")
        assert (status, headers["retry-after"]) == (503, "1"), answer
        assert time.monotonic() - begun < REFUSED_SECONDS


def test_acknowledged_writes_survive_every_network_fault(lan, tmp_path):
    with running_cluster(tmp_path, place_of=lan.place) as cluster:
        with RecordedLoad(cluster) as load:
            load.wait_for_progress(20)
            lan.set_all(Wire(delay=0.005, loss=0.01))
            load.wait_for_progress(40)
            lan.set_all(Wire())
            lan.set(0, 1, SEVERED)  # drops the packets from node 0 to node 1 only
            load.wait_for_progress(40)
            lan.set_all(Wire())
            load.wait_for_progress(20)
            assert not load.errors
            # Data that was written meanwhile is stored on two nodes, and survives the loss of one only after its
            # repair.
            backlog = itemgetter("missing_shards", "catching_up")
            block_until(lambda: backlog(cluster.nodes[0].status()) == (0, 0))

            lan.cut_off(2)
            for method in ("PUT", "GET", "PUT"):
                check_refusal(cluster, 2, method)
            load.wait_for_progress(40)

            lan.set_all(Wire())
            healed = time.monotonic()
            while not any(
                answer.node == 2 and answer.status == 200 and answer.start > healed
                for answer in load.answers
            ):
                assert time.monotonic() < healed + SERVED_AGAIN_SECONDS
                time.sleep(0.1)
            load.wait_for_progress(20)
            assert {(tries[0].node, tries[0].status) for tries in load.errors} <= {(2, 503)}
        load.judge()
        for log in tmp_path.glob("node*/log-*.txt"):
            assert "Traceback" not in log.read_text(), log
