"""Runs MinIO for a comparison: one drive or six with 4+2, and default settings, which sync writes."""

import contextlib
import os
import subprocess

from tests.support.certificates import make_files
from tests.support.e2e.network_namespaces import ADDRESS
from tests.support.minio.process import MinioProcess
from tests.support.minio.server import PROGRAM

_SETTINGS = {
    "MINIO_ROOTDRIVE_THRESHOLD_SIZE": "1MiB",  # or it refuses drives on the root file system
    "MINIO_BROWSER": "off",
    "MINIO_UPDATE": "off",
}


@contextlib.contextmanager
def running_minio_cluster(
    root, addresses, key_pair, *, tls=False, drive_count=6, wrapper_of=lambda _: ()
):
    """Yields a MinioProcess for each address. The drives are below `root`.

    `wrapper_of` returns the command that runs the node with a given number.
    """
    nodes = len(addresses)
    with contextlib.ExitStack() as stack:
        certificates = root / "certificates"
        certificates.mkdir(exist_ok=True)
        if tls:
            make_files(certificates, address=ADDRESS)
            (certificates / "cert.pem").rename(certificates / "public.crt")
            (certificates / "key.pem").rename(certificates / "private.key")
        endpoints = [f"{'https' if tls else 'http'}://{address}" for address in addresses]
        drives = [f"{root}/drive{number}" for number in range(drive_count)]
        code = {"MINIO_STORAGE_CLASS_STANDARD": "EC:2"} if drive_count > 1 else {}
        if nodes > 1:
            drives = [endpoints[number % nodes] + path for number, path in enumerate(drives)]
        keys = dict(zip(("MINIO_ROOT_USER", "MINIO_ROOT_PASSWORD"), key_pair, strict=True))
        servers = []
        for address, endpoint in zip(addresses, endpoints, strict=True):
            log = root / f"log-{len(servers)}.txt"
            with log.open("wb") as output:
                process = subprocess.Popen(
                    [*wrapper_of(len(servers)), PROGRAM, "server", f"--address={address}",
                     f"--certs-dir={certificates}", *drives],
                    env=os.environ | _SETTINGS | code | keys, stdin=subprocess.DEVNULL, stdout=output, stderr=output,
                )  # fmt: skip
            stack.enter_context(process)
            stack.callback(process.kill)
            servers.append(MinioProcess(process, endpoint, *key_pair, log))
        yield servers
