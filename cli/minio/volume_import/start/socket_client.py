"""A streaming S3 client for the admin socket of a node, which needs neither a key nor a certificate."""

import time
from pathlib import Path
from urllib.parse import quote, urlencode

import httpcore2

from cluster.admin.api.base import API_PREFIX
from cluster.base.private_socket import finding_address
from cluster.state.directory import SOCKET
from s3.remote import RemoteError, RemoteRequest, RemoteS3
from s3.remote_connection import EncodedRequest
from s3.remote_stream import RemoteStream


class SocketS3(RemoteS3):
    """The node whose admin socket is in a directory. Responses lack the headers that s3.browsers.inert renames.

    If the node is full or fails, it counts as not answering. A migration then stops, and does not take the setting for
    one that cannot be carried over.
    """

    def __init__(self, directory: Path) -> None:
        super().__init__("this node", "", "", time.time)  # noqa: TID251 - the real clock enters here
        self._socket = directory / SOCKET

    async def _connect(self) -> RemoteStream:
        with finding_address(self._socket) as address:
            return RemoteStream(await httpcore2.TrioBackend().connect_unix_socket(address))

    def _encode(self, request: RemoteRequest) -> EncodedRequest:
        address = {"bucket": request.bucket, "key": request.key}
        query = {name: value for name, value in address.items() if value} | dict(request.query)
        target = f"{API_PREFIX}/s3?{urlencode(query, quote_via=quote)}"
        headers = [*request.encode_headers(), (b"host", b"localhost")]
        return EncodedRequest(request.method, target, headers, request.body)

    def _error(self, status: int, body: bytes) -> RemoteError:
        error = super()._error(status, body)
        if status == 507 or error.is_transient:
            error.status = 0
            error.is_final = status == 507
        return error
