"""Real nodes run with the commands, environment, mounts, probes and hook that the chart renders."""

import contextlib
import itertools
import json
import re
import secrets
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.interop.containers import open_engine, wait_until
from tests.interop.helm import ALL_PARTS
from tests.interop.image import build_image
from tests.interop.pods import Release
from tests.support.certificates import make_files
from tests.support.e2e.client import Client
from tests.support.e2e.node import lose_directory

pytestmark = pytest.mark.interop
APP_SECRET = secrets.token_hex(20)


@pytest.fixture
def release(tmp_path):
    """Three pods that are ready."""
    make_files(tmp_path)
    known = {
        "storectl": {
            "cluster-secret": secrets.token_hex(32),
            "root-access-key": "root",
            "root-secret-key": secrets.token_hex(20),
        },
        "storectl-tls": {
            "tls.crt": (tmp_path / "cert.pem").read_text(),
            "tls.key": (tmp_path / "key.pem").read_text(),
        },
        "app": {"APP_SECRET": APP_SECRET},
    }
    with open_engine(tmp_path, 6) as engine:
        release = Release(engine, tmp_path, known)
        release.render(ALL_PARTS)
        for number in range(3):
            release.start(number)
        release.wait_ready(0, 1, 2)
        yield release
        assert "SecretExposed" not in engine.read_logs()


def ask(host: str, method: str, key: str, body: bytes = b"") -> bytes:
    """Makes one request with the declared key, and does not retry it."""
    with contextlib.closing(Client(f"https://{host}:9000", "app-key", APP_SECRET)) as client:
        status, _, received = client.ask(method, f"/photos/{key}", body)
    assert status == 200, received
    return received


def test_a_rolling_update_fails_no_request(release):
    stored, is_over = {}, threading.Event()

    def work() -> None:
        sizes = itertools.cycle([100, 70_000, 1_000_000, 5_000_000])
        while not is_over.wait(0.1):
            key, body = str(len(stored)), secrets.token_bytes(next(sizes))
            ask(secrets.choice(release.endpoints), "PUT", key, body)
            stored[key] = body
            old = secrets.choice(list(stored))
            assert ask(secrets.choice(release.endpoints), "GET", old) == stored[old]

    release.render(ALL_PARTS, r"--set=settings.s3\.idle_seconds=77")
    with ThreadPoolExecutor(1) as pool:
        client = pool.submit(work)
        try:
            for number in 2, 1, 0:  # without minReadySeconds, so that the hook alone must suffice
                hook = release.delete(number)
                assert hook.returncode == 0, hook.stderr
                release.start(number)
                release.wait_ready(number)
        finally:
            is_over.set()
        client.result()
    assert len(stored) >= 12
    for key, body in stored.items():
        assert ask(release.endpoints[-1], "GET", key) == body
    pod = release.pods[0]
    assert "77" in pod.storectl("config", "in-force")
    assert pod.execute(*build_image().health_check).returncode == 0
    assert pod.get_status("https", 9001, "/metrics") == 401


def test_a_pod_with_new_volumes_is_replaced_and_a_further_pod_joins(release):
    body = secrets.token_bytes(1_000_000)
    ask(release.endpoints[0], "PUT", "a", body)
    release.delete(0)
    release.delete_claims(0)
    release.start(0)
    release.wait_ready(0)
    pod = release.pods[0]
    (former,) = re.findall(r"^(storectl-0#\d+) +DOWN", pod.storectl("node", "list"), re.MULTILINE)
    pod.storectl("node", "retire", former, "--yes")
    pod.storectl("node", "remove", former, "--yes")

    release.render(ALL_PARTS, "--set=replicas=4")
    release.start(3)
    release.wait_ready(3)
    names = re.findall(r"^(\S+) +up", release.pods[3].storectl("node", "list"), re.MULTILINE)
    assert sorted(names) == [f"storectl-{number}" for number in range(4)]
    assert release.delete(1).returncode == 0
    assert ask(release.pods[3].host, "GET", "a") == body


def test_a_dead_drive_delays_an_update_but_does_not_block_it(release):
    release.render(ALL_PARTS, "--set=stop.waitSeconds=3,stop.drainSeconds=0")
    damaged = release.pods[2]
    release.delete(2)
    lose_directory(damaged.mounts["/drives/1"])
    release.start(2)
    release.wait_ready(2)

    def is_noticed() -> bool:
        drives = json.loads(release.pods[1].storectl("drive", "list", "--json"))
        return "missing" in str(drives)

    wait_until(is_noticed)
    assert all(release.passes(number, "readinessProbe") for number in range(3))
    hook = release.delete(1)
    assert hook.returncode == 1
    assert "out of service" in " ".join((hook.stdout + hook.stderr).split())
    release.start(1)
    release.wait_ready(1)
    ask(release.pods[1].host, "PUT", "a", b"written without one drive")
    release.pods[2].storectl("drive", "replace", "--yes")
