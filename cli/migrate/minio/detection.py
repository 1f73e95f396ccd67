"""Finds out whether a server is MinIO."""

from collections.abc import Mapping, Sequence
from functools import partial

from ext.remotes.answers import doubting_absence, parse_answer
from s3.remote import RemoteError, RemoteRequest, RemoteS3, with_retries

# MinIO names this owner in every listing, which still shows behind a proxy that replaces the header Server.
_OWNER = b"<ID>02d6176db174dc93cb1b899f7c6078f08654445fe8cf1b6ce98d8855f66bdbf4</ID>"


async def is_minio(server: RemoteS3, buckets: Sequence[str]) -> bool:
    """Returns whether a server is MinIO, by the owner or the Server header of a listing. Raises RemoteError.

    It lists the buckets or, if the key may not do that, the objects of `buckets`.
    """
    listings = [RemoteRequest("GET", name, query={"max-keys": "1"}) for name in buckets]
    for request in (RemoteRequest("GET"), *listings):
        try:
            headers, body = await with_retries(partial(_list, server, request))
        except RemoteError as error:
            if error.is_transient:
                raise
            continue
        if headers.get("server", "").startswith("MinIO") or _OWNER in body:
            return True
        if b"<Owner>" in body:  # another owner proves that it is not MinIO
            break
    return False


async def _list(server: RemoteS3, request: RemoteRequest) -> tuple[Mapping[str, str], bytes]:
    """Raises RemoteError for the page of a proxy, which would hide that the server is MinIO."""
    with doubting_absence():
        headers, body = await server.call(request)
    parse_answer(server, headers, body)
    return headers, body
