"""Implements `make start`: starts a node on six local directories, and prints what to try next."""

import contextlib
import json
import os
import shlex
import signal
import subprocess
import sys
import sysconfig
import time
from pathlib import Path

from cli import exits
from cli.client import send_request
from cli.demo.administrator import ensure_administrator
from cli.exits import require_linux
from cli.serve.launch import console_address
from cluster.admin.api.base import AdminError
from cluster.admin.api.drives import ListDrives
from cluster.admin.api.layout import GetLayout
from cluster.state.directory import CREDENTIALS_FILE, DEFAULT_STATE, ENDPOINT_FILE
from cluster.state.durable_files import create_directory, write_private
from storectl.__main__ import STORECTL_COMMAND

_DIRECTORY = Path("storectl-data")
_START_SECONDS = 60.0
SETTINGS_FOR_MC = {"STORECTL_NODE_EXTENSIONS": "minio"}  # `mc admin` needs it


def main() -> int:
    """Starts the node, prints what to try once it listens, and waits until it exits. Returns its exit status."""
    require_linux()
    root = _DIRECTORY.absolute()
    state = Path(os.environ.get("STORECTL_NODE_STATE") or root / DEFAULT_STATE).absolute()
    listen = os.environ.get("STORECTL_NODE_LISTEN", "127.0.0.1:9000")
    admin = os.environ.get("STORECTL_ADMIN_LISTEN") or console_address()
    make_demo_directory(root)
    command = [*STORECTL_COMMAND, "node", "start", "--listen", listen, "--admin-listen", admin]
    command += ["--drives", f"{root}/drive{{1...6}}", "--state", str(state)]
    node = subprocess.Popen(command, env=SETTINGS_FOR_MC | dict(os.environ))  # noqa: S603
    # A node treats SIGHUP as a reload, and would outlive the terminal.
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: node.terminate())
    with contextlib.suppress(KeyboardInterrupt):  # the node got the signal, too
        if endpoint := _wait_for_endpoint(node, state):
            _print_instructions(endpoint, state)
        elif node.poll() == exits.FAILED:  # most often, the port is taken
            print(
                "If the port is taken, choose another: STORECTL_NODE_LISTEN=127.0.0.1:9100 make start",
                file=sys.stderr,
            )
    return _wait_for_exit(node)


def make_demo_directory(path: Path) -> None:
    """Creates the private directory for the drives and the state, unless it exists. Ends the command if it cannot."""
    try:
        create_directory(path, 0o700)
    except OSError as error:
        exits.fail(f"cannot create the directory {path.absolute()}: {error.strerror}", exits.CONFIG)


def _wait_for_endpoint(node: subprocess.Popen[bytes], state: Path) -> str:
    """Returns the node's S3 endpoint once it listens, or an empty string if it exits or takes too long."""
    deadline = time.monotonic() + _START_SECONDS
    while not (endpoint := _find_endpoint(state, node.pid)):
        if node.poll() is not None or time.monotonic() > deadline:
            break
        time.sleep(0.05)
    return endpoint


def _find_endpoint(state: Path, pid: int) -> str:
    """Returns the S3 endpoint of the node with this process id, or an empty string if it is not listening yet.

    The file may have been written by another process, running or killed.
    """
    try:
        published = json.loads((state / ENDPOINT_FILE).read_text())
    except FileNotFoundError, ValueError:  # a power cut may leave the file empty
        return ""
    return str(published["s3"]) if published["pid"] == pid else ""


def read_admin_url(state: Path) -> str:
    """Returns the URL of the admin listener of a node that is listening."""
    return str(json.loads((state / ENDPOINT_FILE).read_text())["admin_url"])


def write_environment(directory: Path, state: Path, endpoint: str) -> Path:
    """Writes a shell script that points S3 clients and storectl to the node."""
    keys = json.loads((state / CREDENTIALS_FILE).read_text())
    path = directory / "env"
    values = {
        "AWS_ENDPOINT_URL": endpoint,
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_ACCESS_KEY_ID": keys["access_key"],
        "AWS_SECRET_ACCESS_KEY": keys["secret_key"],
        "MC_HOST_storectl": endpoint.replace(
            "//", f"//{keys['access_key']}:{keys['secret_key']}@", 1
        ),
        "STORECTL_STATE": str(state.absolute()),
        "STORECTL_ACCESS_KEY": keys["access_key"],  # for `migrate`
        "STORECTL_SECRET_KEY": keys["secret_key"],
    }
    lines = [f"export {name}={shlex.quote(value)}\n" for name, value in values.items()]
    lines.append(f'export PATH="$PATH":{shlex.quote(sysconfig.get_path("scripts"))}\n')
    lines.append("unset STORECTL_ENDPOINT STORECTL_PROFILE STORECTL_TOKEN AWS_SESSION_TOKEN\n")
    write_private(path, "".join(lines).encode())
    return path


def _print_instructions(endpoint: str, state: Path) -> None:
    shown = os.path.relpath(state)
    environment = write_environment(_DIRECTORY, state, endpoint)
    admin = read_admin_url(state)
    print(
        f"""
storectl is running: {_describe_store(state)}

  endpoint     {endpoint}
  keys         in {shown}/{CREDENTIALS_FILE} (mode 0600)
  console      {admin}  (also the admin API and /metrics)
               {ensure_administrator(_DIRECTORY, state)}

Things to try, in another terminal:

  . {environment}                   # sets up S3 clients and storectl
  aws s3 mb s3://my-bucket
  aws s3 cp README.md s3://my-bucket/
  mc admin info storectl

  curl --aws-sigv4 aws:amz:us-east-1:s3 --user "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" \\
       -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' {endpoint}/my-bucket/README.md

  storectl cluster status
  storectl --endpoint {admin} drive list   # over HTTP, as from another machine

Back up the secrets, without which no access key works: storectl cluster backup FILE
Ctrl-C stops it; `make start` restarts it with the same data.
""",
        flush=True,
    )


def _describe_store(state: Path) -> str:
    with contextlib.suppress(AdminError, OSError):
        places = [Path(drive.path).parent for drive in send_request(state, ListDrives())]
        if places == [_DIRECTORY.absolute()] * 6 and send_request(state, GetLayout()).code == "4+2":
            return (
                f"one node, six directories as drives under {_DIRECTORY}/, erasure code 4+2.\n"
                "The directories share one disk, so the store survives the loss of 2 of them, but not of that disk."
            )
    return "`storectl cluster status` shows its drives, its erasure code, and which failures it survives."


def _wait_for_exit(node: subprocess.Popen[bytes]) -> int:
    while True:
        try:
            return node.wait()
        except KeyboardInterrupt:
            continue  # the node got the signal, too, and stops gracefully


if __name__ == "__main__":
    sys.exit(main())
