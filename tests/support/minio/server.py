"""A real MinIO on one directory, with a key for server-side encryption. `make interop` installs it."""

import base64
import contextlib
import os
import secrets
import subprocess
import time
import urllib.error
import urllib.request
from pathlib import Path

import pytest

from tests.support.checkout import ROOT
from tests.support.e2e.cluster import READY_SECONDS, free_port
from tests.support.minio.process import MinioProcess

PROGRAM = ROOT / ".cache" / "minio" / "bin" / "minio"
KMS_KEY = "the-key"


@contextlib.contextmanager
def running_minio(
    root: Path, earlier: MinioProcess | None = None, drives=("data",), program=PROGRAM, **variables
):
    """Yields a MinioProcess that is ready. With `earlier`, it has the secrets of that one.

    `drives` are its arguments, relative to `root`. `variables` change its environment, and None removes one.
    """
    if not program.exists():
        pytest.skip("minio is not installed: run `make interop`")
    root.mkdir(parents=True, exist_ok=True)
    address, log = f"127.0.0.1:{free_port()}", root / "log.txt"
    secret = earlier.secret_key if earlier else secrets.token_hex(16)
    settings = {
        "MINIO_ROOT_USER": "minio-root",
        "MINIO_ROOT_PASSWORD": secret,
        "MINIO_KMS_SECRET_KEY": f"{KMS_KEY}:{base64.b64encode(secret.encode()).decode()}",
        "MINIO_BROWSER": "off",
        "MINIO_UPDATE": "off",
    }
    settings = {name: value for name, value in (settings | variables).items() if value is not None}
    command = [
        program,
        "server",
        f"--address={address}",
        f"--certs-dir={root}/certs",
        *(root / drive for drive in drives),
    ]
    with (
        log.open("wb") as output,
        subprocess.Popen(
            command, env=os.environ | settings, stdout=output, stderr=output
        ) as process,
    ):
        try:
            deadline = time.monotonic() + READY_SECONDS
            while not _is_ready(f"http://{address}"):
                assert process.poll() is None, log.read_text()
                assert time.monotonic() < deadline, log.read_text()
                time.sleep(0.1)
            keys = settings["MINIO_ROOT_USER"], settings["MINIO_ROOT_PASSWORD"]
            yield MinioProcess(process, f"http://{address}", *keys, log)
        finally:
            process.kill()


def _is_ready(endpoint: str) -> bool:
    try:
        urllib.request.urlopen(f"{endpoint}/minio/health/cluster", timeout=10).close()
    except urllib.error.HTTPError as refusal:
        refusal.close()
        return False
    except OSError:
        return False
    return True
