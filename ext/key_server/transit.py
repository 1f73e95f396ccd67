"""A key server with the transit API of Vault and OpenBao.

A node needs the server only about once in five minutes, so it signs in for each use, and has no token to renew. It
revokes that token afterwards, because by default it would last 32 days, even after its secret id has been destroyed.
"""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote

import msgspec
import trio

from cluster.access.key_server import KeyServerError
from cluster.base.errors import ConfigError
from cluster.state.input_files import (
    read_secret_file,
)
from ext.key_server.endpoint import KeyServerEndpoint
from ext.key_server.settings import TransitSettings


class _Answer[T](msgspec.Struct):
    data: T


class _Encrypted(msgspec.Struct):
    ciphertext: str


class _Decrypted(msgspec.Struct):
    plaintext: bytes  # Base64 in JSON


class _Token(msgspec.Struct):
    client_token: str


class _SignedIn(msgspec.Struct):
    auth: _Token


class TransitServer:
    """A KeyServer. The constructor blocks, and raises ConfigError."""

    def __init__(self, settings: TransitSettings) -> None:
        methods = settings.token_file, settings.role_id, settings.kubernetes_role
        has_one_method = sum(map(bool, methods)) == 1
        has_half_an_approle = bool(settings.role_id) != bool(settings.secret_id_file)
        if not has_one_method or has_half_an_approle:
            raise ConfigError(
                "[ext.key_server.transit] needs exactly one of these: token_file, role_id with secret_id_file, or "
                "kubernetes_role"
            )
        self._settings = settings
        self._endpoint = KeyServerEndpoint(settings.url, settings.ca_file)

    async def wrap(self, key: bytes) -> bytes:
        """See KeyServer."""
        answer = await self._use("encrypt", {"plaintext": key}, _Answer[_Encrypted])
        return answer.data.ciphertext.encode()

    async def unwrap(self, wrapped: bytes) -> bytes:
        """See KeyServer."""
        request = {"ciphertext": wrapped.decode(errors="replace")}
        return (await self._use("decrypt", request, _Answer[_Decrypted])).data.plaintext

    async def _use[T](self, verb: str, request: Mapping[str, object], kind: type[T]) -> T:
        settings = self._settings
        path = f"{settings.mount}/{verb}/{settings.key}"
        if settings.token_file:
            return await self._post(
                path, await _read_credential(settings.token_file), request, kind
            )
        token = await self._sign_in()
        try:
            return await self._post(path, token, request, kind)
        finally:
            # A token that cannot revoke itself, such as a batch token, must not keep a node from starting.
            with trio.CancelScope(shield=True), suppress(KeyServerError):
                await self._endpoint.send("/v1/auth/token/revoke-self", self._headers(token), b"{}")

    async def _sign_in(self) -> str:
        settings = self._settings
        if settings.role_id:
            method = "approle"
            secret = await _read_credential(settings.secret_id_file)
            request = {"role_id": settings.role_id, "secret_id": secret}
        else:
            method = "kubernetes"
            jwt = await _read_credential(settings.jwt_file)
            request = {"role": settings.kubernetes_role, "jwt": jwt}
        path = f"auth/{settings.auth_mount or method}/login"
        return (await self._post(path, "", request, _SignedIn)).auth.client_token

    async def _post[T](
        self, path: str, token: str, request: Mapping[str, object], kind: type[T]
    ) -> T:
        body = msgspec.json.encode(request)
        return await self._endpoint.post(f"/v1/{quote(path)}", self._headers(token), body, kind)

    def _headers(self, token: str) -> dict[str, str]:
        given = {"x-vault-token": token, "x-vault-namespace": self._settings.namespace}
        headers = {name: value for name, value in given.items() if value}
        return headers | {"content-type": "application/json", "x-vault-request": "true"}


async def _read_credential(path: str) -> str:
    try:
        credential = await trio.to_thread.run_sync(read_secret_file, Path(path))
    except ConfigError as error:
        raise KeyServerError(str(error)) from None
    if not credential.isascii():
        raise KeyServerError(f"{path} does not hold a credential, which is ASCII text")
    return credential
