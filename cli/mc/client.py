"""Sends the requests of `mc`, one at a time, with the S3 client that migrations and replication use."""

import functools
import json
import os
import ssl
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import aclosing, suppress
from typing import Any
from urllib.parse import urlsplit

import attrs
import click
import trio

from cli.mc.aliases import McAlias, mc_directory, require_alias
from cli.mc.health import ask_health
from cli.mc.session import McError, mc_options, say_note
from cli.s3_client import S3Answer
from cluster.base.errors import ConfigError
from cluster.base.presence import list_matching
from cluster.state.pem_files import read_authorities
from ext.minio.encryption import NONCE_BYTES, SALT_BYTES, decrypt_message, encrypt_message
from s3.remote import RemoteError, RemoteRequest, RemoteS3, with_retries

_RETRIES = 4
_POLL_SECONDS = 2.0


class McClient:
    """The client of one alias. Its methods block, and raise McError."""

    def __init__(self, alias: McAlias) -> None:
        try:
            _ = urlsplit(alias.url).port
        except ValueError as error:
            raise McError(f"the URL {alias.url} is invalid: {error}") from error
        if not alias.access_key:
            raise McError(f"the alias of {alias.url} has no keys: give them to `mc alias set`")
        self.remote = RemoteS3(
            alias.url,
            alias.access_key,
            alias.secret_key,
            time.time,
            tls=_make_tls(alias.url),
            session_token=alias.session_token,
            user_agent=b"storectl-mc",
        )

    def send(
        self, method: str, bucket: str = "", key: str = "", *, accept: str = "", **parts: Any
    ) -> S3Answer:
        """Sends a request with the `parts` of a RemoteRequest. See `run`.

        If the server's error code is `accept`, the answer is returned without a body, and nothing is raised.
        """
        request = RemoteRequest(method, bucket, key, **parts)

        async def step() -> S3Answer:
            try:
                return S3Answer(200, *await self._call(request))
            except RemoteError as error:
                if error.code != accept:
                    raise
                return S3Answer(error.status, {}, b"")

        return self.run(step)

    def run[T](self, step: Callable[[], Awaitable[T]]) -> T:
        """Returns the result of an operation of `remote`, which is retried if the server has not accepted it.

        It waits for as long as the server says that it is not ready, as during an import.
        """

        async def attempt() -> T:
            try:
                async with aclosing(self.remote):
                    return await step()
            except RemoteError as error:
                if error.status == 503:
                    await trio.to_thread.run_sync(self._wait_ready, abandon_on_cancel=True)
                elif error.code not in {"ConnectError", "ConnectTimeout"}:
                    error.is_final = True  # a write may have taken effect
                raise

        try:
            return trio.run(with_retries, attempt, _RETRIES)
        except RemoteError as error:
            raise McError(str(error), error.code) from error

    def admin(
        self,
        route: str,
        body: object = b"",
        *,
        encrypts: bool = False,
        decrypts: bool = False,
        accept: str = "",
        **query: str,
    ) -> Any:
        """Calls a `route` of MinIO's admin API, such as "PUT add-user", and returns the JSON of the answer, or None.

        A `body` that is not bytes is sent as JSON. `encrypts` and `decrypts` say whether MinIO encrypts the request and
        the answer of this route with the secret key. `accept` is as in `send`.
        """
        method, name = route.split()
        secret = self.remote.secret_key
        content = body if isinstance(body, bytes) else json.dumps(body).encode()
        if encrypts:
            content = encrypt_message(
                secret, content, os.urandom(SALT_BYTES), os.urandom(NONCE_BYTES)
            )
        send = functools.partial(self.send, method, "minio", f"admin/v3/{name}", is_admin_call=True)
        answer = send(query=query, body=content, accept=accept).body
        if not answer:
            return None
        try:
            return json.loads(decrypt_message(secret, answer) if decrypts else answer)
        except ValueError as error:
            raise McError(f"{self.remote.url} does not answer as MinIO does: {error}") from error

    async def _call(self, request: RemoteRequest) -> tuple[Mapping[str, str], bytes]:
        try:
            return await self.remote.call(request)
        except RemoteError as error:
            if (request.method, error.status) != ("HEAD", 400):
                raise
        with suppress(RemoteError):  # only an error with a body names the server's region
            await self.remote.call(attrs.evolve(request, method="GET", key=""))
        return await self.remote.call(request)

    def _wait_ready(self) -> None:
        reported = ""
        while True:
            status, reason = ask_health(self.remote.url)
            if status != 503:
                return
            if reason != reported:
                say_note(f"waiting for the server: {reason}")
                reported = reason
            time.sleep(_POLL_SECONDS)


alias_argument = click.argument("alias", callback=lambda _, __, name: McClient(require_alias(name)))


def _make_tls(url: str) -> ssl.SSLContext:
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if mc_options().is_insecure:
        tls.check_hostname = False
        tls.verify_mode = ssl.CERT_NONE
    elif url.startswith("https:"):
        tls.load_default_certs()
        for file in list_matching(mc_directory() / "certs/CAs"):
            with suppress(ConfigError):  # a mounted secret also has directories and keys
                tls.load_verify_locations(cadata=read_authorities(file))
    return tls
