"""A key server with the API of AWS KMS. AWS's Common Runtime finds the credentials, and signs the requests."""

import hashlib
from collections.abc import Mapping
from functools import partial

import msgspec
import trio
from awscrt import auth, http
from awscrt.exceptions import AwsCrtError

from cluster.access.key_server import KeyServerError
from ext.key_server.endpoint import REQUEST_SECONDS, KeyServerEndpoint
from ext.key_server.settings import KmsSettings

_CONTEXT = {"storectl": "master-key"}  # a key policy can require it


class _Encrypted(msgspec.Struct, rename="pascal"):
    ciphertext_blob: bytes  # Base64 in JSON


class _Decrypted(msgspec.Struct, rename="pascal"):
    plaintext: bytes


class KmsServer:
    """A KeyServer. The constructor blocks, and raises ConfigError."""

    def __init__(self, settings: KmsSettings) -> None:
        url = settings.url or f"https://kms.{settings.region}.amazonaws.com"
        self._settings = settings
        self._endpoint = KeyServerEndpoint(url, settings.ca_file)

    async def wrap(self, key: bytes) -> bytes:
        """See KeyServer."""
        return (await self._call("Encrypt", {"Plaintext": key}, _Encrypted)).ciphertext_blob

    async def unwrap(self, wrapped: bytes) -> bytes:
        """See KeyServer."""
        return (await self._call("Decrypt", {"CiphertextBlob": wrapped}, _Decrypted)).plaintext

    async def _call[T](self, action: str, fields: Mapping[str, bytes], kind: type[T]) -> T:
        request = {"KeyId": self._settings.key_id, "EncryptionContext": _CONTEXT, **fields}
        body = msgspec.json.encode(request)
        sign = partial(self._sign, action, body)
        headers = await trio.to_thread.run_sync(sign, abandon_on_cancel=True)
        return await self._endpoint.post("/", headers, body, kind)

    def _sign(self, action: str, body: bytes) -> dict[str, str]:
        """Returns the headers of a request. Blocking, because the credentials may come from a metadata service."""
        headers = [
            ("host", self._endpoint.host),
            ("content-type", "application/x-amz-json-1.1"),
            ("x-amz-target", f"TrentService.{action}"),
        ]
        request = http.HttpRequest("POST", f"{self._endpoint.path}/", http.HttpHeaders(headers))
        try:
            config = auth.AwsSigningConfig(
                credentials_provider=auth.AwsCredentialsProvider.new_default_chain(),
                region=self._settings.region,
                service="kms",
                signed_body_value=hashlib.sha256(body).hexdigest(),
            )
            return dict(auth.aws_sign_request(request, config).result(2 * REQUEST_SECONDS).headers)
        except (AwsCrtError, RuntimeError, TimeoutError) as error:
            raise KeyServerError(
                f"no credentials for AWS KMS were found ({str(error) or 'timeout'}): set AWS_ACCESS_KEY_ID and "
                "AWS_SECRET_ACCESS_KEY, or give the node a profile or a role"
            ) from None
