"""Clients of a real node's admin listener. Signatures come from botocore, which shares no code with the server."""

import os
import ssl
import subprocess
import tempfile
from pathlib import Path

import httpx2
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from tests.support.e2e.client import trusting_context
from tests.support.e2e.forking import ForkedProcess
from tests.support.e2e.node import NodeProcess

CONSOLE = {"X-Storectl-Console": "1"}
LISTENING = ("--admin-listen", "127.0.0.1:0")


class Signature(httpx2.Auth):
    requires_request_body = True

    def __init__(self, access_key: str, secret_key: str) -> None:
        self._signer = S3SigV4Auth(Credentials(access_key, secret_key), "s3", "anywhere")

    def auth_flow(self, request):
        signed = AWSRequest(request.method, str(request.url), data=request.content)
        self._signer.add_auth(signed)
        request.headers.update(dict(signed.headers))
        yield request


def connect(
    node: NodeProcess, verify: ssl.SSLContext | None = None, *, keep_alive: bool = False, **options
) -> httpx2.Client:
    """Returns a client for paths below /api/v1. It needs to be closed only with `keep_alive`."""
    return httpx2.Client(
        base_url=f"{node.admin_url}/api/v1",
        verify=verify or trusting_context(),
        limits=httpx2.Limits(max_keepalive_connections=int(keep_alive)),
        timeout=120,
        trust_env=False,
        **options,
    )


def as_root(node: NodeProcess) -> httpx2.Client:
    return connect(node, auth=Signature(node.access_key, node.secret_key))


def with_token(node: NodeProcess, token: str) -> httpx2.Client:
    return connect(node, headers={"Authorization": f"Bearer {token}"})


def signed_in(node: NodeProcess, **form: str) -> httpx2.Client:
    """Returns a client that behaves like the console. By default it signs in with the root key pair."""
    client = connect(node, headers=CONSOLE)
    form = form or {"access_key": node.access_key, "secret_key": node.secret_key}
    client.post("/session", json=form).raise_for_status()
    return client


def change(client: httpx2.Client, path: str, **fields):
    """Executes an operation that has to succeed, and returns its response."""
    response = client.post(path, json=fields)
    assert response.status_code == 200, response.text
    return response.json()


def run_storectl(home: Path, *arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
    """Runs a command as on an operator's own machine, which knows no state directory."""
    inherited = {k: v for k, v in os.environ.items() if not k.startswith(("AWS_", "STORECTL_"))}
    environment = (
        inherited | {"XDG_CONFIG_HOME": str(home), "STORECTL_SEARCH_ROOT": os.devnull} | variables
    )
    with tempfile.TemporaryDirectory() as directory:
        output, errors = Path(directory, "output"), Path(directory, "errors")
        status = ForkedProcess(arguments, environment, output, errors).wait(180)
        return subprocess.CompletedProcess(
            arguments, status, output.read_text(), errors.read_text()
        )
