#!/usr/bin/python3 -I
"""The `mc` of the image, which knows only the commands that health checks use. It is not MinIO's client.

    mc alias set NAME URL ...    remembers the URL; the keys are not needed, and not stored
    mc ready NAME                waits until that server is ready
    mc ping NAME                 asks once whether it is

The alias `local` is the node of this container. This program runs every few seconds, so it loads nothing of storectl.
"""

import json
import os
import re
import ssl
import sys
import tempfile
import time
import urllib.request
from http.client import HTTPException
from pathlib import Path

_TIMEOUT_SECONDS, _PAUSE_SECONDS = 5.0, 0.5
_OPTIONS_WITH_VALUES = {"--config-dir", "-C", "--count", "-c", "--error-count", "-e", "--interval", "-i"}  # fmt: skip
_OTHER_COMMAND = (
    "mc: this image has only `mc ready`, `mc ping` and `mc alias set`, for health checks. Run other commands from "
    "MinIO's image minio/mc, or create buckets with MINIO_DEFAULT_BUCKETS=NAME[:download],..."
)


def main(arguments: list[str]) -> str | None:
    """Runs a command, and returns the reason of a failure."""
    words = [
        word
        for before, word in zip(["", *arguments], arguments, strict=False)
        if not word.startswith("-") and before not in _OPTIONS_WITH_VALUES
    ]
    match words:
        case ["alias", "set", name, url, *_] | ["config", "host", "add", name, url, *_]:
            try:
                _alias_file(name).write_text(url)
            except OSError as error:
                return f"mc: the alias cannot be saved: {error}"
        case ["ready" | "ping" as command, name]:
            while problem := _check(name):
                if command == "ping":
                    return problem
                print(problem, flush=True)
                time.sleep(_PAUSE_SECONDS)
            print(f"{name} is ready")
        case _:
            return _OTHER_COMMAND
    return None


def _check(alias: str) -> str:
    """Returns why a server is not ready, or "" if it is. It sends no secret, so any certificate is accepted."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    opener = urllib.request.build_opener(
        urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls)
    )
    try:
        opener.open(f"{_find_url(alias).rstrip('/')}/-/ready", timeout=_TIMEOUT_SECONDS).close()
    except (OSError, ValueError, HTTPException) as error:
        return f"{alias} is not ready: {error}"
    return ""


def _find_url(alias: str) -> str:
    if url := os.environ.get(f"MC_HOST_{alias}"):
        return re.sub("//.*@", "//", url)
    if _alias_file(alias).exists():
        return _alias_file(alias).read_text()
    if alias != "local":
        sys.exit(f"mc: there is no alias {alias}: use `local`, or `mc alias set {alias} URL`")
    state = Path(os.environ.get("STORECTL_STATE", "/state"))
    for directory in (state, state / "storectl-state"):
        if os.access(directory / "endpoint.json", os.R_OK):
            return json.loads((directory / "endpoint.json").read_text())["s3"]
    return "http://localhost:9000"


def _alias_file(name: str) -> Path:
    directory = tempfile.gettempdir() if os.access("/tmp", os.W_OK) else "/dev/shm"  # noqa: S108
    return Path(directory, f"mc-alias-{name.encode().hex()}")


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
