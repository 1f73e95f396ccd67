"""In a cluster of three real nodes, each serves every object, and the failure of one does not affect clients."""

import contextlib
import json
import time

import pytest

from tests.support.e2e.client import Client
from tests.support.e2e.cluster import running_cluster, use_transport
from tests.support.e2e.retries import ask, body
from tests.support.waiting import eventually

pytestmark = [pytest.mark.e2e, pytest.mark.slow]
SIZES = (0, 10, 5_000, 300_000)


def keep_accounts_and_quotas(cluster, clients):
    """Checks that accounts and quotas that are set on one node apply on all."""

    def storectl(*command: str) -> str:
        done = cluster.nodes[0].storectl(*command)
        assert done.returncode == 0, done.stderr
        return done.stdout

    storectl("account", "create", "sales")
    storectl("user", "add", "ann", "--account", "sales", "--policy", "readwrite")
    pair = json.loads(storectl("key", "create", "ann", "--json"))
    keys = pair["access_key"], pair["secret_key"]
    for number, node in enumerate(cluster.nodes):
        with contextlib.closing(Client(node.endpoint, *keys)) as ann:
            assert ask(ann, "PUT", f"/of-ann-{number}")[0] == 200
            assert ask(ann, "PUT", "/shared")[0] == 409
            assert ask(ann, "GET", "/shared/0/10")[0] == 403
        assert ask(clients[number], "GET", f"/of-ann-{number}")[0] == 403
    assert ask(clients[0], "PUT", "/small")[0] == 200
    storectl("bucket", "quota", "small", "--objects", "2")
    assert ask(clients[1], "PUT", "/small/1", b"x")[0] == 200
    assert ask(clients[2], "PUT", "/small/2", b"x")[0] == 200
    deadline = time.monotonic() + 120
    for client in clients:
        # A node learns of the writes of others after a short delay.
        while (answer := ask(client, "PUT", "/small/3", b"x"))[0] == 200:
            assert time.monotonic() < deadline
            assert ask(client, "DELETE", "/small/3")[0] == 204
            time.sleep(0.2)
        assert (answer[0], b"<Code>QuotaExceeded<" in answer[1]) == (403, True)


@pytest.mark.parametrize("transport", ["auto", pytest.param("quic", marks=pytest.mark.long)])
def test_every_node_serves_every_object_even_when_one_is_down(tmp_path, monkeypatch, transport):
    transport = use_transport(monkeypatch, transport)
    calls, shards = ("quic", "tcp") if transport == "auto" else (transport, transport)
    with running_cluster(tmp_path) as cluster, contextlib.ExitStack() as stack:
        clients = [
            stack.enter_context(contextlib.closing(cluster.client(number))) for number in range(3)
        ]
        assert ask(clients[0], "PUT", "/shared")[0] == 200
        names = [f"/shared/{number}/{size}" for number in range(3) for size in SIZES]
        names.append("/shared/0/9000000")
        for name in names:
            _, _, number, size = name.split("/")
            assert ask(clients[int(number)], "PUT", name, body(int(size)))[0] == 200

        def read_everything(*numbers: int) -> None:
            for client in (clients[number] for number in numbers):
                for name in names:
                    assert ask(client, "GET", name) == (200, body(int(name.rpartition("/")[2])))
                listing = ask(client, "GET", "/shared")[1]
                assert all(name.removeprefix("/shared/").encode() in listing for name in names)

        read_everything(0, 1, 2)
        keep_accounts_and_quotas(cluster, clients)

        def check_transports() -> None:
            nodes = cluster.nodes[0].status()["nodes"]
            connected = [row["connected_over"] for row in nodes if not row["is_asked"]]
            assert len(connected) == 2
            assert all(media.get("calls") == calls for media in connected)
            assert {"shards": shards}.items() <= connected[0].items()

        eventually(check_transports)  # a peer that was just starting may be reached by the fallback
        cluster.nodes[1].kill()
        for number in (0, 2):
            names.append(f"/shared/after/{number}/300000")
            assert ask(clients[number], "PUT", names[-1], body(300_000))[0] == 200
        read_everything(0, 2)
        cluster.nodes[1].start()  # with its seed and token, which a restart does not need
        with contextlib.closing(cluster.client(1)) as first:  # it is ready when it accepts clients
            assert first.ask("GET", names[0])[::2] == (200, body(0))
        cluster.wait_ready(1)
        clients[1] = stack.enter_context(contextlib.closing(cluster.client(1)))
        read_everything(1)
