"""Runs storectl, MinIO, Garage, SeaweedFS and rclone as single nodes, to compare their features and to migrate them.

Each store has its default settings, plus those that a compared feature needs. `make interop` installs the programs.
"""

import base64
import contextlib
import os
import secrets
import socket
import subprocess
from pathlib import Path

import attrs
import pytest

from tests.support.checkout import ROOT
from tests.support.e2e.cluster import free_port
from tests.support.e2e.node import running_node
from tests.support.minio.server import running_minio
from tests.support.waiting import block_until

PROGRAMS = ROOT / ".cache/stores/bin"
WEBSITE_DOMAIN = "sites.test"


@attrs.frozen
class Store:
    """A running store. `webhook_arn` names the webhook in notification rules, and `website` serves websites."""

    endpoint: str
    access_key: str
    secret_key: str
    webhook_arn: str = "arn:aws:sqs:us-east-1:000000000000:webhook"
    website: str = attrs.field(default=attrs.Factory(lambda self: self.endpoint, takes_self=True))


@contextlib.contextmanager
def storectl(root, webhook):
    (root / "node.toml").write_text(f'[ext.website]\ndomains = ["{WEBSITE_DOMAIN}"]\n')
    with running_node(root, arguments=(f"--config={root}/node.toml",)) as node:
        assert node.storectl("target", "add", "probe", "webhook", webhook).returncode == 0
        arn = "arn:storectl:sqs::probe:webhook"
        yield Store(node.endpoint, node.access_key, node.secret_key, arn)


@contextlib.contextmanager
def minio(root, webhook):
    with contextlib.ExitStack() as stack:
        patch = stack.enter_context(pytest.MonkeyPatch.context())
        patch.setenv("MINIO_NOTIFY_WEBHOOK_ENABLE_probe", "on")
        patch.setenv("MINIO_NOTIFY_WEBHOOK_ENDPOINT_probe", webhook)
        server = stack.enter_context(running_minio(root))
        arn = "arn:minio:sqs::probe:webhook"
        yield Store(server.endpoint, server.access_key, server.secret_key, arn)


@contextlib.contextmanager
def garage(root, webhook):
    s3 = free_port(3)
    keys = "GK" + secrets.token_hex(12), secrets.token_hex(32)
    (root / "garage.toml").write_text(f"""
        metadata_dir = "{root}/meta"
        data_dir = "{root}/data"
        replication_factor = 1
        rpc_bind_addr = "127.0.0.1:{s3 + 1}"
        rpc_public_addr = "127.0.0.1:{s3 + 1}"
        rpc_secret = "{secrets.token_hex(32)}"
        s3_api = {{ s3_region = "us-east-1", api_bind_addr = "127.0.0.1:{s3}" }}
        s3_web = {{ root_domain = ".{WEBSITE_DOMAIN}", bind_addr = "127.0.0.1:{s3 + 2}" }}
    """)
    program = [PROGRAMS / "garage", f"--config={root}/garage.toml"]
    with _serving([*program, "server"], root, {}, s3):
        node = subprocess.check_output([*program, "node", "id", "--quiet"], text=True)[:16]
        for command in (
            f"layout assign --zone=one --capacity=1G {node}",
            "layout apply --version=1",
            f"key import --yes -n probe {keys[0]} {keys[1]}",
            "key allow --create-bucket probe",
            # Anonymous requests find only the buckets that an administrator has named.
            *(f"bucket create {name}" for name in ("cors", "websites")),
            *(
                f"bucket allow --read --write --owner --key=probe {name}"
                for name in ("cors", "websites")
            ),
        ):
            subprocess.run([*program, *command.split()], check=True, capture_output=True)
        yield Store(f"http://127.0.0.1:{s3}", *keys, website=f"http://127.0.0.1:{s3 + 2}")


@contextlib.contextmanager
def seaweedfs(root, webhook):
    s3, parts = free_port(8), ("s3", "master", "volume", "filer")
    keys = secrets.token_hex(10), secrets.token_hex(20)
    command = [PROGRAMS / "weed", "server", "-ip=127.0.0.1", f"-dir={root}", "-s3"]
    command += ["-s3.port.iceberg=0", "-master.telemetry=false"]
    command += ["-master.volumeSizeLimitMB=16", "-volume.max=1000"]  # a bucket takes seven volumes
    command += [f"-{part}.localSocket={root}/{part}.sock" for part in ("filer", "s3")]
    for number, part in enumerate(parts):
        command += [f"-{part}.port={s3 + number}", f"-{part}.port.grpc={s3 + 4 + number}"]
    settings = {
        "AWS_ACCESS_KEY_ID": keys[0],
        "AWS_SECRET_ACCESS_KEY": keys[1],
        "WEED_S3_SSE_KEY": base64.b64encode(secrets.token_bytes(32)).decode(),
    }
    try:
        with _serving(command, root, settings, s3):
            yield Store(f"http://127.0.0.1:{s3}", *keys)
    finally:  # no option moves these sockets
        for number, part in enumerate(parts):
            Path(f"/tmp/seaweedfs-{part}-grpc-{s3 + 4 + number}.sock").unlink(missing_ok=True)


@contextlib.contextmanager
def rclone(root):
    port = free_port()
    keys = secrets.token_hex(10), secrets.token_hex(20)
    (root / "files").mkdir()
    command = [PROGRAMS / "rclone", "serve", "s3", "files", f"--addr=127.0.0.1:{port}"]
    with _serving([*command, f"--auth-key={','.join(keys)}", "--config="], root, {}, port):
        yield Store(f"http://127.0.0.1:{port}", *keys)


@contextlib.contextmanager
def _serving(command, root, settings, port):
    """Runs a server for the duration of the block, which begins when the port is open."""
    if not command[0].exists():
        pytest.skip(f"{command[0].name} is not installed: run `make interop`")
    log = root / "log.txt"

    def is_listening():
        assert process.poll() is None, log.read_text()
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with log.open("wb") as output:
        process = subprocess.Popen(
            command, cwd=root, env=os.environ | settings, stdout=output, stderr=output
        )
    try:
        block_until(is_listening)
        yield
    finally:
        process.kill()
        process.wait()
