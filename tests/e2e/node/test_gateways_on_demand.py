"""A node starts its gateways under load and ends them when it is quiet, and its clients notice neither."""

import contextlib
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from cli.serve.demand import MANY_REQUESTS, QUIET_SECONDS
from cli.serve.supervisor import STORAGE_NAME, find_children
from tests.support.e2e.client import client_of
from tests.support.e2e.cluster import Place, running_cluster
from tests.support.e2e.gateways import gateways_of, start_gateways
from tests.support.e2e.node import running_node
from tests.support.e2e.process_usage import tcp_connections
from tests.support.notifications.receivers import Receiver
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e

LARGE = os.urandom(600_000)


@contextlib.contextmanager
def under_load(nodes, clients_each):
    """Clients write and read, each on one connection for as long as the node keeps it. None repeats a request."""
    done = threading.Event()

    def work(number):
        with client_of(nodes[number % len(nodes)]) as client:
            while not done.is_set():
                body = os.urandom(8) + (LARGE if number % 4 == 0 else b"")
                assert client.ask("PUT", f"/some/{number}", body)[0] == 200
                assert client.ask("GET", f"/some/{number}")[2] == body

    count = clients_each * len(nodes)
    with ThreadPoolExecutor(count) as pool:
        futures = [pool.submit(work, number) for number in range(count)]
        try:
            yield
        finally:
            done.set()
            for future in futures:
                future.result()


def has_moved_its_clients(node):
    port = int(node.endpoint.rpartition(":")[2])
    storage = find_children(node.process.pid)[STORAGE_NAME]
    gateways = [tcp_connections(pid, port) for pid in gateways_of(node)]
    return len(gateways) == 2 and all(gateways) and not tcp_connections(storage, port)


def create_bucket(node):
    with client_of(node) as client:
        assert client.ask("PUT", "/some")[0] == 200


def test_one_client_needs_no_gateway_and_a_burst_moves_to_them_without_a_failure(tmp_path):
    with running_node(tmp_path, drives=3, arguments=("--workers=3",), stays_quiet=True) as node:
        with client_of(node) as client:
            assert client.ask("PUT", "/some")[0] == 200
            assert {client.ask("PUT", "/some/key", LARGE)[0] for _ in range(50)} == {200}
        assert not gateways_of(node)
        with under_load([node], 2 * MANY_REQUESTS):
            block_until(lambda: has_moved_its_clients(node))
        node.wait_logged("GatewaysStart")


@pytest.mark.long
def test_the_gateways_of_a_cluster_start_and_end_without_a_failure(tmp_path):
    with running_cluster(
        tmp_path, workers=3, place_of=lambda _: Place(stays_quiet=True)
    ) as cluster:
        nodes = cluster.nodes
        create_bucket(nodes[0])
        with under_load(nodes, 2 * MANY_REQUESTS):
            block_until(lambda: all(map(has_moved_its_clients, nodes)))
        with contextlib.ExitStack() as stack:
            clients = [stack.enter_context(client_of(node)) for node in nodes]

            def trickle_until_all_have_ended():
                for client in clients:
                    assert client.ask("PUT", "/some/rare", LARGE)[0] == 200
                    time.sleep(1)
                return not any(map(gateways_of, nodes))

            block_until(trickle_until_all_have_ended, 4 * QUIET_SECONDS)
        with under_load(nodes, 2 * MANY_REQUESTS):
            block_until(lambda: all(map(has_moved_its_clients, nodes)))
        for node in nodes:
            assert "GatewayReplaced" not in node.log.read_text()
            assert " bug " not in node.log.read_text()


@pytest.mark.long
def test_a_gateway_outlives_the_others_until_its_slow_upload_has_ended(tmp_path):
    body = os.urandom(16 << 20)
    piece_bytes = 16 << 10
    with (
        running_node(tmp_path, drives=3, arguments=("--workers=4",)) as node,
        client_of(node) as client,
    ):
        create_bucket(node)
        assert len(start_gateways(node)) == 3
        sent = piece_bytes
        upload = client.begin("PUT", "/some/slow", body, sent)
        while len(gateways_of(node)) > 1:
            assert sent + piece_bytes < len(body), "the other gateways do not end"
            upload.send(body[sent : sent + piece_bytes])
            sent += piece_bytes
            time.sleep(0.5)
        upload.send(body[sent:])
        with upload.getresponse() as response:
            assert response.status == 200
            assert response.getheader("Connection") == "close"
        block_until(lambda: not gateways_of(node))
        assert client.ask("GET", "/some/slow")[2] == body


@pytest.mark.long
def test_a_gateway_stays_until_it_has_delivered_its_audit_records(tmp_path):
    with (
        Receiver(lambda _: 503, read_key=bytes.decode) as hook,
        running_node(
            tmp_path,
            drives=1,
            arguments=("--workers=3",),
            settings={"STORECTL_AUDIT_WEBHOOK": hook.url},
        ) as node,
    ):
        create_bucket(node)
        block_until(lambda: len(gateways_of(node)) < 2, 2 * QUIET_SECONDS)
        hook.answer = lambda _: 200
        block_until(lambda: not gateways_of(node))
        assert any(b"CreateBucket" in post.body for post in hook.accepted)
        assert "AuditRecordsLost" not in node.log.read_text()


@pytest.mark.long
def test_the_doctor_reports_the_audit_records_that_an_ended_gateway_has_lost(tmp_path):
    with (
        Receiver(lambda _: 413, read_key=bytes.decode) as hook,
        running_node(
            tmp_path,
            drives=1,
            arguments=("--workers=3",),
            settings={"STORECTL_AUDIT_WEBHOOK": hook.url},
        ) as node,
    ):
        create_bucket(node)
        block_until(lambda: "AuditRecordsLost" in node.log.read_text())
        hook.answer = lambda _: 200
        block_until(lambda: not gateways_of(node), 2 * QUIET_SECONDS)
        report = " ".join(node.storectl("doctor").stdout.split())
        assert "the audit webhook has missed" in report
