"""A node with one drive works within the sizes of docs/reference/requirements.md, which the kernel enforces."""

import contextlib
import http.client
import json
import os
import socket
import subprocess
import sys
import time
import urllib.parse
from concurrent.futures import ThreadPoolExecutor

import httpx2
import pytest

from cli.serve.runtime import raise_open_file_limit
from cluster.state.config import Config
from storectl.__main__ import STORECTL_COMMAND
from tests.interop.installed import PROGRAMS
from tests.interop.memory import (
    encrypt_by_default,
    limited_memory,
    limited_node,
    tls_settings,
    with_digest,
)
from tests.support.e2e.client import ask, client_of, trusting_context
from tests.support.e2e.real_clients import CLEAN_ENVIRONMENT
from tests.support.load.clients import KIB, MIB
from tests.support.load.hostile import HOSTILE_CALLERS, Target, prepare

pytestmark = [pytest.mark.interop, pytest.mark.skipif(os.geteuid() != 0, reason="needs root")]
LIMIT_BYTES = 256 * MIB
LOW_LIMIT_BYTES = 128 * MIB
HOSTILE_LIMIT_BYTES = 2048 * MIB
LARGE_BUCKETS = 330
HOSTILE_SECONDS = 6


@pytest.fixture
def node():
    with limited_memory(LIMIT_BYTES) as limit, limited_node(limit) as started:
        yield started


def fill_settings(node):
    """Gives new buckets large lifecycle rules, which together take more than 256 MiB."""
    rules = "".join(
        f"<Rule><ID>{number}{'i' * 200}</ID><Status>Enabled</Status><Filter><Prefix>{number}{'p' * 600}</Prefix>"
        "</Filter><Expiration><Days>9</Days></Expiration></Rule>"
        for number in range(1000)
    )
    with client_of(node) as client:
        for number in range(LARGE_BUCKETS):
            bucket = f"/bucket-{number}"
            own_rules = rules.replace("<ID>0", f"<ID>bucket-{number}")
            document = f"<LifecycleConfiguration>{own_rules}</LifecycleConfiguration>".encode()
            digest = with_digest(document)
            assert client.ask("PUT", bucket)[0] == 200
            assert client.ask("PUT", bucket, document, "lifecycle=", digest)[0] == 200


def sign_in(node):
    form = {"user": "ann", "password": "a-long-password"}
    return httpx2.post(
        f"{node.admin_url}/api/v1/session",
        json=form,
        headers={"x-storectl-console": "1"},
        trust_env=False,
        verify=trusting_context(),
        timeout=60,
    )


def test_the_node_outlives_hostile_callers(node):
    target = Target(node.endpoint, node.access_key, node.secret_key)
    for kind, caller in HOSTILE_CALLERS.items():
        prepare(kind, target)
        caller(target, time.monotonic() + HOSTILE_SECONDS)
        assert node.process.poll() is None, kind
        assert ask(node, "GET", "/")[0] == 200


def test_the_node_outlives_large_listings_and_documents(node):
    keys = [f"{'&' * 1000}{number}" for number in range(1000)]
    objects = "".join(f"<Object><Key>{'k' * 1000}{number}</Key></Object>" for number in range(1000))
    document = f"<Delete>{objects}</Delete>".encode()

    def send(request):
        with client_of(node) as client:
            return client.ask(*request)[0]

    assert send(("PUT", "/large")) == 200
    with ThreadPoolExecutor(16) as pool:
        assert set(pool.map(send, [("PUT", f"/large/{key}") for key in keys])) == {200}
        listing = "GET", "/large", b"", "versions="
        deletion = "POST", "/large", document, "delete=", with_digest(document)
        for request in listing, deletion:
            assert set(pool.map(send, [request] * 16)) <= {200, 503}
            assert send(request) == 200


def test_the_node_outlives_stalled_encrypted_uploads(node):
    encrypt_by_default(node, "/secret")
    target = Target(node.endpoint, node.access_key, node.secret_key)
    for _ in range(3):
        with contextlib.ExitStack() as held:
            for number in range(200):
                head = target.presigned_head("PUT", f"/secret/{number}", 9 * MIB)
                with contextlib.suppress(OSError):  # some of them have to wait
                    held.enter_context(target.begin(head + bytes(500 * KIB), 0.2))
            time.sleep(2)
        assert node.process.poll() is None


def stall(node, target, number, first_bytes):
    """Returns a TLS connection from one of eight addresses that has sent these bytes, or as many as the node took.

    It first makes the buffers of TLS grow in both directions.
    """
    url = urllib.parse.urlsplit(node.endpoint)
    source = f"127.0.1.{1 + number % 8}", 0
    plain = socket.create_connection((url.hostname, url.port), 120, source)
    plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection = trusting_context().wrap_socket(plain)
    connection.sendall(target.presigned_head("GET", "/secret/small", 64 * KIB) + bytes(64 * KIB))
    with http.client.HTTPResponse(connection) as response:
        response.begin()
        response.read()
    connection.settimeout(0.2)
    with contextlib.suppress(TimeoutError):
        connection.sendall(first_bytes)
    return connection


def test_untrusted_clients_fill_all_connections_and_budgets_at_once(certificates):
    """With -s, it prints the figure for hostile callers."""
    most = Config().max_connections
    # These clients stall. Real ones would trickle to stay connected.
    settings = {"STORECTL_S3_UPLOAD_PAUSE_SECONDS": "3600", **tls_settings(certificates)}
    raise_open_file_limit()
    with (
        limited_memory(HOSTILE_LIMIT_BYTES) as limit,
        limited_node(limit, **settings) as node,
        contextlib.ExitStack() as held,
        ThreadPoolExecutor(16) as pool,
    ):
        target = Target(node.endpoint, node.access_key, node.secret_key)

        def store(number):
            with client_of(node) as client:
                for offset in range(125):
                    path = f"/secret/{number}-{offset}{'&' * 1000}"
                    headers = {"x-amz-meta-a": "&" * 1900}
                    assert client.ask("PUT", path, headers=headers)[0] == 200

        def hold(number):
            if number % 100 == 0:
                sent = target.presigned_head("GET", "/secret", versions="")
            elif number % 2 == 0:
                sent = target.presigned_head("GET", "/secret/large")
            else:
                # It is one byte short of a batch of encryption, and the node admits nearly all of these uploads.
                head = target.presigned_head("PUT", f"/secret/{number}", 9 * MIB)
                sent = head + bytes(256 * KIB - 1)
            return stall(node, target, number, sent)

        encrypt_by_default(node, "/secret")
        for key, size in ("small", 128 * KIB), ("large", MIB):
            assert ask(node, "PUT", f"/secret/{key}", bytes(size))[0] == 200
        list(pool.map(store, range(8)))
        fill_settings(node)
        for connection in pool.map(hold, range(most - 8)):
            held.enter_context(connection)

        for _ in range(3):
            listings = [pool.submit(ask, node, "GET", "/secret") for _ in range(4)]
            assert sign_in(node).status_code == 401
            assert {listing.result()[0] for listing in listings} <= {200, 503}
        assert ask(node, "GET", "/")[0] == 200
        print(f"{limit.read_used_bytes() // MIB} MiB")


def test_the_settings_of_all_buckets_need_not_fit_into_memory():
    deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:DeleteObject"}
    policy = json.dumps({"Statement": [deny | {"Resource": "arn:aws:s3:::bucket-0/*"}]}).encode()
    with limited_memory(LIMIT_BYTES) as limit, limited_node(limit) as node:
        fill_settings(node)
        node.kill()
        node.start()
        with ThreadPoolExecutor(8) as pool, client_of(node) as client:
            listings = [pool.submit(ask, node, "GET", "/") for _ in range(16)]
            assert client.ask("PUT", "/bucket-0", policy, "policy=")[0] == 204
            counts = {listing.result()[1].count(b"<Bucket>") for listing in listings}
        assert counts == {LARGE_BUCKETS}
        assert node.storectl("replication", "status").returncode == 0


@pytest.fixture
def low_limit():
    with limited_memory(LOW_LIMIT_BYTES) as limit:
        yield limit


@pytest.fixture
def small_node(low_limit):
    with limited_node(low_limit) as started:
        yield started


def test_a_node_with_too_little_memory_serves_and_warns(small_node, node):
    assert ask(small_node, "PUT", "/some")[0] == 200
    assert "LowMemory limit_mib=128" in small_node.log.read_text()
    assert "LowMemory" not in node.log.read_text()


def test_the_kernel_ends_commands_rather_than_the_node(small_node, low_limit):
    node = small_node
    command = [*low_limit.wrapper, *STORECTL_COMMAND, "status", "--state", node.state]
    commands = [subprocess.Popen(command, stdout=subprocess.DEVNULL) for _ in range(5)]
    assert 0 in [started.wait(60) for started in commands]
    assert node.process.poll() is None


def test_mc_admin_is_refused_while_its_key_derivation_would_end_the_node():
    list_users = "/minio/admin/v3/list-users"
    fill = f"import sys; ballast = b'x' * {125 * MIB}; print(flush=True); sys.stdin.read()"
    with limited_memory(LIMIT_BYTES) as limit, limited_node(limit) as node:
        command = [*limit.wrapper, sys.executable, "-c", fill]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as ballast:
            ballast.stdout.readline()
            status, body = ask(node, "GET", list_users)
            assert (status, b"less busy" in body) == (503, True)
        assert ask(node, "GET", list_users)[0] == 200


def test_what_needs_argon2_is_refused_with_the_way_out(small_node, tmp_path):
    node = small_node
    environment = CLEAN_ENVIRONMENT | {
        "MC_CONFIG_DIR": str(tmp_path),
        "MC_HOST_store": node.endpoint.replace("//", f"//{node.access_key}:{node.secret_key}@"),
    }
    for arguments in ("ls", "store"), ("add", "store", "ann", "a-long-secret"):
        command = [PROGRAMS / "bin/mc", "admin", "user", *arguments]
        done = subprocess.run(
            command, env=environment, capture_output=True, text=True, timeout=60, check=False
        )
        assert "at least 192 MiB" in done.stderr
    answer = sign_in(node)
    assert (answer.status_code, "use an access key" in answer.text) == (400, True)
    assert node.process.poll() is None
