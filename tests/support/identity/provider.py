"""A real OpenID Connect provider in a process of its own, and what its users do."""

import contextlib
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import httpx2

from tests.support.e2e.client import trusting_context
from tests.support.e2e.cluster import free_port


class ProviderProcess:
    def __init__(self, log: Path) -> None:
        self._log, self._port, self._process = log, free_port(), None
        self.issuer = f"http://127.0.0.1:{self._port}"
        self.expired_issuer = f"http://localhost:{self._port}"
        self.http = httpx2.Client(
            verify=trusting_context(),
            limits=httpx2.Limits(max_keepalive_connections=0),
            timeout=120,
            trust_env=False,
        )

    def start(self) -> None:
        program = Path(__file__).with_name("provider_process.py")
        with self._log.open("ab") as log:
            command = [sys.executable, program, str(self._port)]
            self._process = subprocess.Popen(command, stdout=log, stderr=log)
        deadline = time.monotonic() + 120
        while True:
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self._port)):
                return
            assert self._process.poll() is None, self._log.read_text()
            assert time.monotonic() < deadline
            time.sleep(0.05)

    def stop(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None

    def set_claims(self, subject: str, **claims) -> None:
        self.http.put(f"{self.issuer}/users/{subject}", json=claims).raise_for_status()

    def authorize(self, url: str, subject: str) -> httpx2.URL:
        """Signs in at an authorization URL, and returns where the provider sends the browser."""
        return httpx2.URL(self.http.post(url, data={"sub": subject}).headers["location"])

    def id_token(self, subject: str, audience: str, issuer: str = "") -> str:
        """Returns the ID token that the provider gives to the client `audience`."""
        issuer, back = issuer or self.issuer, {"redirect_uri": "https://client.example/"}
        query = back | {
            "client_id": audience,
            "response_type": "code",
            "scope": "openid email profile",
        }
        url = httpx2.URL(f"{issuer}/oauth2/authorize", params=query)
        form = back | {
            "grant_type": "authorization_code",
            "code": self.authorize(url, subject).params["code"],
        }
        answer = self.http.post(f"{issuer}/oauth2/token", data=form, auth=(audience, "secret"))
        return answer.raise_for_status().json()["id_token"]


@contextlib.contextmanager
def running_provider(directory: Path) -> Iterator[ProviderProcess]:
    provider = ProviderProcess(directory / "provider.log")
    try:
        provider.start()
        yield provider
    finally:
        provider.stop()
