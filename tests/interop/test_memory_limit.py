"""A node with one drive works within the minimum of docs/reference/requirements.md, which the kernel enforces."""

import base64
import contextlib
import hashlib
import os
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx2
import pytest

from storectl.__main__ import STORECTL_COMMAND
from tests.interop.installed import PROGRAMS
from tests.support.e2e.client import ask, client_of
from tests.support.e2e.node import running_node
from tests.support.e2e.real_clients import CLEAN_ENVIRONMENT
from tests.support.load.clients import KIB, MIB, OK, Clients, Request, create_bucket
from tests.support.load.hostile import HOSTILE_CALLERS, Target, prepare

pytestmark = [pytest.mark.interop, pytest.mark.skipif(os.geteuid() != 0, reason="needs root")]
LIMIT_BYTES = 128 * MIB
CGROUPS = Path("/sys/fs/cgroup")
HOSTILE_SECONDS = 6


@contextlib.contextmanager
def limited_memory(name):
    """Yields a command that runs the rest of its line in a new cgroup, without swap."""
    is_unified = (CGROUPS / "cgroup.controllers").exists()
    if is_unified:
        cgroup = CGROUPS / name
        limits = {"memory.max": LIMIT_BYTES, "memory.swap.max": 0}
    else:
        cgroup = CGROUPS / "memory" / name
        limits = {"memory.limit_in_bytes": LIMIT_BYTES, "memory.swappiness": 0}
    cgroup.mkdir()
    try:
        for file, value in limits.items():
            (cgroup / file).write_text(str(value))
        yield "sh", "-c", f'echo $$ >{cgroup}/cgroup.procs && exec "$@"', "sh"
    finally:
        cgroup.rmdir()


@pytest.fixture
def wrapper():
    with limited_memory(f"storectl-test-{os.getpid()}") as command:
        yield command


@pytest.fixture
def node(wrapper):
    """A node with the console and the extension of the container image. Files in memory would count as its own."""
    with (
        tempfile.TemporaryDirectory(dir="/var/tmp") as directory,
        running_node(
            Path(directory),
            drives=1,
            arguments=("--admin-listen=127.0.0.1:0",),
            settings={"STORECTL_NODE_WORKERS": "0"},  # the default
            wrapper=wrapper,
            extensions="minio",
        ) as started,
    ):
        yield started


def with_digest(document):
    return {"content-md5": base64.b64encode(hashlib.md5(document).digest()).decode()}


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
    algorithm = "<SSEAlgorithm>AES256</SSEAlgorithm>"
    rule = f"<ApplyServerSideEncryptionByDefault>{algorithm}</ApplyServerSideEncryptionByDefault>"
    document = f"<ServerSideEncryptionConfiguration><Rule>{rule}</Rule></ServerSideEncryptionConfiguration>".encode()
    with client_of(node) as client:
        assert client.ask("PUT", "/secret")[0] == 200
        assert (
            client.ask("PUT", "/secret", document, "encryption=", with_digest(document))[0] == 200
        )
    target = Target(node.endpoint, node.access_key, node.secret_key)
    for _ in range(3):
        with contextlib.ExitStack() as held:
            for number in range(200):
                head = target.presigned_head("PUT", f"/secret/{number}", 9 * MIB)
                with contextlib.suppress(OSError):  # the node refuses most of them
                    held.enter_context(target.begin(head + bytes(500 * KIB), 0.2))
            time.sleep(2)
        assert node.process.poll() is None


def test_settings_of_buckets_that_would_not_fit_are_refused(node):
    rules = "".join(
        f"<Rule><ID>{number}{'i' * 200}</ID><Status>Enabled</Status><Filter><Prefix>{number}{'p' * 600}</Prefix>"
        "</Filter><Expiration><Days>9</Days></Expiration></Rule>"
        for number in range(1000)
    )
    document = f"<LifecycleConfiguration>{rules}</LifecycleConfiguration>".encode()
    buckets = [f"/bucket-{number}" for number in range(50)]
    with client_of(node) as client:
        assert {client.ask("PUT", bucket)[0] for bucket in buckets} == {200}
        answers = [
            client.ask("PUT", bucket, document, "lifecycle=", with_digest(document))
            for bucket in buckets
        ]
        assert client.ask("GET", "/")[0] == 200
    assert answers[0][0] == 200
    assert answers[-1][0] == 400
    assert b"give the node more memory" in answers[-1][2]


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
    form = {"user": "ann", "password": "a-long-password"}
    headers = {"x-storectl-console": "1"}
    answer = httpx2.post(
        f"{node.admin_url}/api/v1/session", json=form, headers=headers, trust_env=False
    )
    assert (answer.status_code, "use an access key" in answer.text) == (400, True)
    assert node.process.poll() is None
