"""Runs S3 operations for commands, through the admin interface of a node. Bodies must fit into memory."""

from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote, urlencode
from xml.etree import ElementTree as ET

from cli import exits
from cli.client import describe_silence, exchange, exit_status_of
from cli.exits import fail
from cli.target import announce_found_node
from cluster.base.echoed_keys import make_parseable


class S3Refusal(Exception):  # noqa: N818 - S3Error is the server's class
    """An error response, with its HTTP status and its S3 error code, which is empty for a HEAD."""

    def __init__(self, status: int, code: str, message: str) -> None:
        super().__init__(f"{message} ({code})" if code else message)
        self.status = status
        self.code = code


class S3Answer(NamedTuple):
    """A successful response. The names of the headers are in lower case."""

    status: int
    headers: Mapping[str, str]
    body: bytes
    refusal: str = ""  # the message, if it is a refusal that the caller has accepted

    def xml(self) -> ET.Element:
        """Parses the body, and removes the namespace from its tags. Raises OSError if it is malformed."""
        try:
            root = ET.fromstring(make_parseable(self.body))  # noqa: S314 - it comes from the node
        except ET.ParseError as error:
            raise OSError(f"the response is not XML: {error}") from error
        for element in root.iter():
            element.tag = element.tag.rpartition("}")[2]
        return root


def call_s3(
    state: Path | None,
    method: str,
    bucket: str = "",
    key: str = "",
    *,
    query: Mapping[str, str] | None = None,
    headers: Mapping[str, str] | None = None,
    body: bytes = b"",
    account: str = "*",
    accept: str | None = None,
) -> S3Answer:
    """Like `send_s3`, but ends the command if the node refuses the request or does not answer.

    A refusal with the S3 error code `accept` is returned instead, as an answer that has only its status and `refusal`.
    """
    try:
        return send_s3(
            state, method, bucket, key, query=query, headers=headers, body=body, account=account
        )
    except S3Refusal as error:
        if error.code == accept:
            return S3Answer(error.status, {}, b"", str(error))
        subject = f"{bucket}: " if bucket else ""
        fail(f"{subject}{error}", exit_status_of(error.status))
    except OSError as error:
        fail(describe_silence(state, error), exits.UNREACHABLE)


def send_s3(
    state: Path | None,
    method: str,
    bucket: str = "",
    key: str = "",
    *,
    query: Mapping[str, str] | None = None,
    headers: Mapping[str, str] | None = None,
    body: bytes = b"",
    account: str = "*",
) -> S3Answer:
    """Runs an S3 operation. For `account`, see s3.delegation.S3Call; by default it is the one that owns the bucket.

    Raises:
        S3Refusal: The node has refused the request.
        OSError: No node answers.
    """
    if method not in {"GET", "HEAD"}:
        announce_found_node()
    address = {"bucket": bucket, "key": key, "account": account}
    parameters = {name: value for name, value in address.items() if value} | dict(query or {})
    target = f"/s3?{urlencode(parameters, errors='surrogateescape', quote_via=quote)}"
    with exchange(state, method, target, headers or {}, body) as response:
        received = {name.lower(): value for name, value in response.getheaders()}
        answer = S3Answer(response.status, received, response.read())
    # A long operation that has already sent status 200 reports its error in the body.
    if received.get("content-type") == "application/xml" and b"<Error>" in answer.body:
        root = answer.xml()
        if root.tag == "Error":
            raise S3Refusal(answer.status, root.findtext("Code", ""), root.findtext("Message", ""))
    if answer.status >= 300:
        raise S3Refusal(answer.status, "", answer.body.decode(errors="replace").strip())
    return answer
