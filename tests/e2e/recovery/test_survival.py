"""No client and no disk can crash a node."""

import http.client
import os
import socket
import struct
import urllib.parse
from contextlib import ExitStack

import pytest

from tests.support.e2e.client import Client
from tests.support.e2e.node import running_node

pytestmark = pytest.mark.e2e


def test_an_object_that_cannot_be_read_to_its_end_costs_one_connection(tmp_path):
    with running_node(tmp_path) as node:
        client = Client(node.endpoint, node.access_key, node.secret_key)
        client.ask("PUT", "/bucket")
        assert client.ask("PUT", "/bucket/photo", os.urandom(16 << 20))[0] == 200
        node.wait_for_shards("/bucket/photo")
        shards = [p for n in range(1, 4) for p in node.drive(n).glob("shards/*/*") if p.is_file()]
        assert len(shards) == 3
        for path in shards:  # of six, four are needed; the first chunk stays readable
            with path.open("r+b") as file:
                file.seek(2 << 20)
                file.write(b"\xff" * (1 << 20))
        with pytest.raises(http.client.IncompleteRead):
            client.ask("GET", "/bucket/photo")
        assert client.ask("GET", "/bucket", query="list-type=2")[0] == 200
        client.close()
        assert node.stop() == 0
        (line,) = [text for text in node.log.read_text().splitlines() if "ResponseBroken" in text]
        assert "path=/bucket/photo" in line


def test_a_client_that_is_killed_while_it_uploads_is_not_logged_as_a_bug(tmp_path):
    with running_node(tmp_path, drives=3) as node:
        client = Client(node.endpoint, node.access_key, node.secret_key)
        client.ask("PUT", "/bucket")
        body = os.urandom(16 << 20)
        for part in (100, 3 << 20, 11 << 20):
            another = Client(node.endpoint, node.access_key, node.secret_key)
            uploading = another.begin("PUT", "/bucket/key", body, part)
            at_once = struct.pack("ii", 1, 0)  # with a reset
            uploading.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, at_once)
            uploading.close()
        assert client.ask("PUT", "/bucket/key", body)[0] == 200
        client.close()
        assert node.stop() == 0
        log = node.log.read_text()
        assert " bug " not in log
        assert "status=500" not in log


def test_a_refusal_reaches_a_client_that_sends_everything_first(tmp_path):
    with running_node(tmp_path, drives=1) as node:
        stranger = Client(node.endpoint, node.access_key, "not the secret")
        assert stranger.ask("PUT", "/bucket/key", bytes(50 << 20))[0] == 403
        stranger.close()


@pytest.mark.long
def test_idle_clients_cannot_use_up_the_file_descriptors_that_drives_need(tmp_path):
    wrapper = ("sh", "-c", 'ulimit -n 256 && exec "$0" "$@"')
    with running_node(tmp_path, wrapper=wrapper) as node, ExitStack() as idle:
        host = urllib.parse.urlsplit(node.endpoint)
        for _ in range(300):
            idle.enter_context(socket.create_connection((host.hostname, host.port), timeout=120))
        client = Client(node.endpoint, node.access_key, node.secret_key)
        client.ask("PUT", "/bucket")
        for size in (100, 3 << 20):
            assert client.ask("PUT", "/bucket/key", bytes(size))[0] == 200
            assert client.ask("GET", "/bucket/key")[2] == bytes(size)
        client.close()
        assert node.stop() == 0
        assert "DriveTakenOut" not in node.log.read_text()
