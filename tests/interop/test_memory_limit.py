"""A node with one drive works within the sizes of docs/reference/requirements.md, which the kernel enforces."""

import base64
import contextlib
import hashlib
import json
import os
import re
import socket
import subprocess
import tempfile
import time
import urllib.parse
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx2
import pytest

from storectl.__main__ import STORECTL_COMMAND
from tests.interop.installed import PROGRAMS
from tests.support.e2e.client import ask, client_of, trusting_context
from tests.support.e2e.node import running_node
from tests.support.e2e.real_clients import CLEAN_ENVIRONMENT
from tests.support.load.clients import KIB, MIB, OK, Clients, Request, create_bucket
from tests.support.load.hostile import HOSTILE_CALLERS, Target, prepare

pytestmark = [pytest.mark.interop, pytest.mark.skipif(os.geteuid() != 0, reason="needs root")]
LIMIT_BYTES = 128 * MIB
LARGE_BUCKETS = 330
CGROUPS = Path("/sys/fs/cgroup")
HOSTILE_SECONDS = 6


@contextlib.contextmanager
def limited_memory(limit_bytes):
    """Yields a command that runs the rest of its line in a new cgroup, without swap."""
    name = f"storectl-test-{os.getpid()}"
    is_unified = (CGROUPS / "cgroup.controllers").exists()
    if is_unified:
        cgroup = CGROUPS / name
        limits = {"memory.max": limit_bytes, "memory.swap.max": 0}
    else:
        cgroup = CGROUPS / "memory" / name
        limits = {"memory.limit_in_bytes": limit_bytes, "memory.swappiness": 0}
    cgroup.mkdir()
    try:
        for file, value in limits.items():
            (cgroup / file).write_text(str(value))
        yield "sh", "-c", f'echo $$ >{cgroup}/cgroup.procs && exec "$@"', "sh"
    finally:
        cgroup.rmdir()


@pytest.fixture
def wrapper():
    with limited_memory(LIMIT_BYTES) as command:
        yield command


@contextlib.contextmanager
def limited_node(wrapper, **settings):
    """Yields a node with the console and the extension of the image. Files in memory would count as its own."""
    with (
        tempfile.TemporaryDirectory(dir="/var/tmp") as directory,
        running_node(
            Path(directory),
            drives=1,
            arguments=("--admin-listen=127.0.0.1:0",),
            settings={"STORECTL_NODE_WORKERS": "0", **settings},  # 0 is the default
            wrapper=wrapper,
            extensions="minio",
        ) as started,
    ):
        yield started


@pytest.fixture
def node(wrapper):
    with limited_node(wrapper) as started:
        yield started


def with_digest(document):
    return {"content-md5": base64.b64encode(hashlib.md5(document).digest()).decode()}


def encrypt_by_default(node, bucket):
    algorithm = "<SSEAlgorithm>AES256</SSEAlgorithm>"
    rule = f"<ApplyServerSideEncryptionByDefault>{algorithm}</ApplyServerSideEncryptionByDefault>"
    document = f"<ServerSideEncryptionConfiguration><Rule>{rule}</Rule></ServerSideEncryptionConfiguration>".encode()
    with client_of(node) as client:
        assert client.ask("PUT", bucket)[0] == 200
        assert client.ask("PUT", bucket, document, "encryption=", with_digest(document))[0] == 200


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


def test_many_clients_upload_and_download(node):
    create_bucket(node)
    for size, count in (8 * MIB, 2), (MIB, 4), (4 * KIB, 100):
        for method in "PUT", "GET":
            requests = [
                [Request(method, f"{size}/{client}/{n}", size) for n in range(count)]
                for client in range(32)
            ]
            assert {reply.outcome for reply in Clients([node], requests).run_all()} == {OK}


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
                with contextlib.suppress(OSError):  # the node refuses most of them
                    held.enter_context(target.begin(head + bytes(500 * KIB), 0.2))
            time.sleep(2)
        assert node.process.poll() is None


def stall(node, number, first_bytes):
    """Returns a TLS connection from one of eight addresses that has sent these bytes, or as many as the node took."""
    url = urllib.parse.urlsplit(node.endpoint)
    source = f"127.0.1.{1 + number % 8}", 0
    plain = socket.create_connection((url.hostname, url.port), 60, source)
    plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection = trusting_context().wrap_socket(plain)
    connection.settimeout(5)
    with contextlib.suppress(TimeoutError):
        connection.sendall(first_bytes)
    return connection


@pytest.mark.parametrize("limit_mib", [256, 512])
def test_untrusted_clients_fill_all_connections_and_budgets_at_once(limit_mib, certificates):
    tls = {
        "STORECTL_S3_TLS_CERTIFICATE": str(certificates / "cert.pem"),
        "STORECTL_S3_TLS_KEY": str(certificates / "key.pem"),
    }
    with (
        limited_memory(limit_mib * MIB) as wrapper,
        limited_node(wrapper, **tls) as node,
        contextlib.ExitStack() as held,
        ThreadPoolExecutor(16) as pool,
    ):
        node.wait_logged("few_connections")
        most = int(re.search(r"few_connections most=(\d+)", node.log.read_text())[1])
        target = Target(node.endpoint, node.access_key, node.secret_key)

        def store(number):
            with client_of(node) as client:
                for offset in range(125):
                    path = f"/secret/{number}-{offset}{'&' * 1000}"
                    headers = {"x-amz-meta-a": "&" * 1900}
                    assert client.ask("PUT", path, headers=headers)[0] == 200

        def hold(number):
            if number % 12 == 0:
                return stall(node, number, target.presigned_head("GET", "/secret", versions=""))
            head = target.presigned_head("PUT", f"/secret/{number}", 9 * MIB)
            return stall(node, number, head + bytes(500 * KIB))

        encrypt_by_default(node, "/secret")
        list(pool.map(store, range(8)))
        fill_settings(node)
        for connection in pool.map(hold, range(most - 8)):
            held.enter_context(connection)

        for _ in range(3):
            listings = [pool.submit(ask, node, "GET", "/secret") for _ in range(4)]
            assert sign_in(node).status_code == 401
            assert {listing.result()[0] for listing in listings} <= {200, 503}
        assert ask(node, "GET", "/")[0] == 200


def test_the_settings_of_all_buckets_need_not_fit_into_memory():
    deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:DeleteObject"}
    policy = json.dumps({"Statement": [deny | {"Resource": "arn:aws:s3:::bucket-0/*"}]}).encode()
    with limited_memory(256 * MIB) as wrapper, limited_node(wrapper) as node:
        fill_settings(node)
        node.kill()
        node.start()
        with ThreadPoolExecutor(8) as pool, client_of(node) as client:
            listings = [pool.submit(ask, node, "GET", "/") for _ in range(16)]
            assert client.ask("PUT", "/bucket-0", policy, "policy=")[0] == 204
            counts = {listing.result()[1].count(b"<Bucket>") for listing in listings}
        assert counts == {LARGE_BUCKETS}
        assert node.storectl("replication", "status").returncode == 0


def test_the_kernel_ends_commands_rather_than_the_node(node, wrapper):
    command = [*wrapper, *STORECTL_COMMAND, "status", "--state", node.state]
    commands = [subprocess.Popen(command, stdout=subprocess.DEVNULL) for _ in range(5)]
    assert 0 in [started.wait(60) for started in commands]
    assert node.process.poll() is None


def test_what_needs_argon2_is_refused_with_the_way_out(node, tmp_path):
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
