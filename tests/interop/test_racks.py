"""Twelve real nodes in four racks, each in a network namespace, with delay and loss between them.

A rack fails and returns, another one is lost for good and replaced, and then a third one fails. No request is retried.

Run this test alone. Unless they rest, twelve nodes take most of two cores for their pings and background tasks. With
one core, a PUT takes many seconds.
"""

import contextlib
import hashlib
import itertools
import re
import time
from collections import Counter
from functools import partial

import attrs
import pytest

from cli import exits
from cli.client import send_request
from cluster.admin.api.nodes import ListNodes
from cluster.admin.api.status import GetClusterStatus, InspectObject
from tests.support.e2e.cluster import ClusterOfProcesses, running_cluster
from tests.support.e2e.commands import json_output
from tests.support.e2e.lan import Lan, NoNamespacesError, Wire, open_lan
from tests.support.e2e.moves import count_moves
from tests.support.e2e.node import NO_RESERVE, lose_directory
from tests.support.waiting import block_until

pytestmark = pytest.mark.interop
NODES, PER_RACK, DRIVES = 12, 3, 3
WITH_SPARE_RACK = NODES + PER_RACK
WITHIN_A_RACK = Wire(delay=0.0002, loss=0.001)
BETWEEN_RACKS = Wire(delay=0.002, loss=0.01)
SIZES = (0, 100, 5000, 70_000, 600_000) * 3 + (9_000_000,)
PART_BYTES = 5 << 20
HEALING_SECONDS = 300
MOST_EPOCHS = 300  # the replacement of a rack takes about 120


def body_of(key, size):
    """No two blocks are alike, so one that is decoded into the wrong place shows."""
    return hashlib.shake_128(f"{key}:{size}".encode()).digest(size)


def nodes_of(rack):
    return range(rack * PER_RACK, (rack + 1) * PER_RACK)


def place_of(lan, number):
    settings = {
        "STORECTL_NODE_NAME": f"store{number}",
        "STORECTL_NODE_MACHINE": f"rack{number // PER_RACK}",
    }
    place = lan.place(number)
    # The network is a thread of this process. It must not wait for a core while twelve nodes are busy.
    return attrs.evolve(
        place, settings=NO_RESERVE | settings, wrapper=("nice", "-n15", *place.wrapper)
    )


def connect(lan):
    for source, target in itertools.permutations(range(WITH_SPARE_RACK), 2):
        is_near = source // PER_RACK == target // PER_RACK
        lan.set(source, target, WITHIN_A_RACK if is_near else BETWEEN_RACKS)


@attrs.define
class Racks:
    """The cluster, and the size of each object that it must have."""

    lan: Lan
    cluster: ClusterOfProcesses
    sizes: dict[str, int] = attrs.field(factory=dict)

    @property
    def running(self):
        return [n for n, node in enumerate(self.cluster.nodes) if node.process is not None]

    @property
    def operator(self):
        """The node that gets the commands. Its rack never fails."""
        return self.cluster.nodes[NODES - 1]

    def status(self):
        return send_request(self.operator.state, GetClusterStatus())

    def ask(self, turn, method, path, body=b"", query=""):
        """Sends a request that must succeed. Successive values of `turn` select different nodes."""
        number = self.running[turn % len(self.running)]
        with contextlib.closing(self.cluster.client(number)) as client:
            status, headers, answer = client.ask(method, path, body, query)
        assert status in {200, 204}, f"store{number}: {method} {path}: {answer}"
        return headers, answer

    def cut_power(self, *numbers):
        """The nodes fall silent together. No reset or ICMP message tells their peers."""
        for number in numbers:
            self.lan.cut_off(number)
        for number in numbers:
            self.cluster.nodes[number].kill()

    def wait_until_missed(self, count):
        """Waits until every running node sees this many nodes as down."""
        for number in self.running:
            ask = partial(send_request, self.cluster.nodes[number].state, ListNodes())
            block_until(lambda ask=ask: sum(not node.is_up for node in ask()) == count)

    def wait_for_status(self, condition):
        deadline = time.monotonic() + HEALING_SECONDS
        while not condition(status := self.status()):
            assert time.monotonic() < deadline, status
            time.sleep(2)
        return status

    def wait_for_moves(self):
        """Waits for as long as the layout advances. Twelve nodes on two cores need about five minutes."""
        for _ in range(MOST_EPOCHS):
            epoch = self.status().epoch
            if not count_moves(self.operator):
                return
            self.wait_for_status(lambda status, epoch=epoch: status.epoch > epoch)
        raise AssertionError("the moves do not end")

    def write(self, prefix):
        """Adds objects of all sizes, and overwrites and deletes one of the older ones."""
        older = sorted(key for key, size in self.sizes.items() if size == 70_000)[:2]
        new = {f"{prefix}/{number}": size for number, size in enumerate(SIZES)}
        for turn, (key, size) in enumerate((new | dict.fromkeys(older[:1], 80_000)).items()):
            self.ask(turn, "PUT", f"/racks/{key}", body_of(key, size))
            self.sizes[key] = size
        for key in older[1:]:
            self.ask(0, "DELETE", f"/racks/{key}")
            del self.sizes[key]
        self.write_in_parts(f"{prefix}/parts", PART_BYTES + 1000)

    def write_in_parts(self, key, size):
        path, body, parts = f"/racks/{key}", body_of(key, size), ""
        _, created = self.ask(0, "POST", path, query="uploads=")
        upload = "uploadId=" + re.search("<UploadId>(.*?)<", created.decode())[1]
        for number, data in enumerate((body[:PART_BYTES], body[PART_BYTES:]), 1):
            headers, _ = self.ask(
                number * PER_RACK, "PUT", path, data, f"partNumber={number}&{upload}"
            )
            parts += f"<Part><PartNumber>{number}</PartNumber><ETag>{headers['etag']}</ETag></Part>"
        document = f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>"
        self.ask(-1, "POST", path, document.encode(), upload)
        self.sizes[key] = size

    def read_everything(self):
        for turn, (key, size) in enumerate(self.sizes.items(), 5):
            is_intact = self.ask(turn, "GET", f"/racks/{key}")[1] == body_of(key, size)
            assert is_intact, key
        listed = re.findall("<Key>(.*?)<", self.ask(1, "GET", "/racks")[1].decode())
        assert listed == sorted(self.sizes)

    def wait_for_full_redundancy(self):
        """Waits until the status says so, and then checks that every shard is there."""

        def is_healthy(status):
            tolerates = status.tolerates.drives, status.tolerates.nodes
            return (status.missing_shards, status.catching_up, *tolerates) == (0, 0, 4, 1)

        self.wait_for_status(is_healthy)
        for key in self.sizes:
            for part in send_request(self.operator.state, InspectObject("racks", key)).parts:
                assert {shard.state for shard in part.shards} == {"present"}, key

    def count_shards(self):
        """Returns how many shards of an object each rack holds on average."""
        (only,), shards = json_output(self.operator, "layout", "show")["sets"], Counter()
        for at in only["positions"]:
            shards[int(at["node_name"].removeprefix("store")) // PER_RACK] += at["share"]
        return shards

    def check_spread(self):
        assert list(self.count_shards().values()) == pytest.approx([3] * 4)


@pytest.fixture
def racks(tmp_path):
    with contextlib.ExitStack() as stack:
        try:
            lan = stack.enter_context(open_lan(WITH_SPARE_RACK, mtu=9000))
        except NoNamespacesError as error:
            pytest.skip(f"network namespaces cannot be made here: {error}")
        connect(lan)
        cluster = running_cluster(
            tmp_path, nodes=NODES, drives=DRIVES, erasure="8+4", place_of=lambda n: place_of(lan, n)
        )
        yield Racks(lan, stack.enter_context(cluster))


def fail_and_return(racks, rack):
    racks.cut_power(*nodes_of(rack))
    racks.write("outage")  # it begins before any node has noticed
    racks.read_everything()
    racks.wait_until_missed(PER_RACK)
    status = racks.wait_for_status(lambda status: status.tolerates.read_drives == 1)
    assert {node.machine for node in status.nodes if not node.is_up} == {f"rack{rack}"}
    assert [one.voting for one in status.sets] == [(NODES - PER_RACK) * DRIVES]
    reported = racks.operator.storectl("cluster", "status")
    text = " ".join(reported.stdout.split() + reported.stderr.split())
    assert reported.returncode == exits.OK, text
    assert (
        "reads: yes; can tolerate the loss of 1 more directory, but not of a shared disk writes: yes"
        in text
    )
    assert f"all 3 nodes of machine rack{rack} are down" in text

    connect(racks.lan)
    for number in nodes_of(rack):
        racks.cluster.nodes[number].start(wait=False)
    racks.cluster.wait_ready()
    racks.wait_for_full_redundancy()


def lose_and_replace(racks, rack, root):
    cluster, operator, name = racks.cluster, racks.operator, f"rack{rack}"
    racks.cut_power(*nodes_of(rack))
    racks.read_everything()  # the objects of the outage now need their repaired shards
    token = cluster.token(NODES - 1, "--uses", str(PER_RACK))
    for number in range(NODES, WITH_SPARE_RACK):
        cluster.join(root / f"node{number}", DRIVES, token, NODES - 1)
    cluster.wait_ready(*range(NODES, WITH_SPARE_RACK))
    block_until(lambda: len(json_output(operator, "drive", "list")) == WITH_SPARE_RACK * DRIVES)

    json_output(operator, "node", "retire", name, "--yes", "--no-wait")
    for round_ in itertools.count():  # clients go on while the layout changes
        racks.ask(round_, "PUT", "/racks/busy", body_of("busy", 20_000 + round_))
        racks.sizes["busy"] = 20_000 + round_
        if rack not in racks.count_shards():
            break
        assert 2 * round_ < HEALING_SECONDS
        time.sleep(2)
    racks.write("rebuild")
    racks.wait_for_moves()
    retired = operator.storectl("node", "retire", name, "--yes", timeout=HEALING_SECONDS)
    assert retired.returncode == exits.OK, retired.stderr
    json_output(operator, "node", "remove", name, "--yes")
    racks.wait_for_full_redundancy()
    status = racks.status()
    assert len(status.nodes) == NODES
    (warning,) = status.warnings
    assert "drives are directories on one disk" in warning


def test_racks_fail_return_and_are_replaced(racks, tmp_path):
    racks.check_spread()
    racks.ask(0, "PUT", "/racks")
    racks.write("healthy")
    racks.wait_for_full_redundancy()
    reported = " ".join(racks.operator.storectl("cluster", "status").stdout.split())
    assert "4 more directories or 1 machine, but not of a shared disk" in reported

    fail_and_return(racks, 0)  # it has the first node, which normally leads background work
    lose_and_replace(racks, 1, tmp_path)
    racks.check_spread()

    # Exactly k shards remain of the objects on that drive, so all their rebuilt shards are needed.
    lose_directory(racks.cluster.nodes[nodes_of(3)[0]].drive(1))
    racks.wait_for_status(lambda status: status.tolerates.drives == 3)
    racks.cut_power(*nodes_of(2))
    racks.read_everything()
    racks.wait_until_missed(PER_RACK)  # until then, a large PUT may need a retry
    racks.write("last")
    for log in tmp_path.glob("node*/log-*.txt"):
        assert "Traceback" not in log.read_text(), log
