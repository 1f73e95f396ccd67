"""A client that remembers what a bucket must hold, and checks each answer. Unlike an SDK, it never retries."""

import contextlib
import hashlib
import http.client
import itertools
import random
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import quote, urlencode
from xml.etree import ElementTree as ET

from tests.support.e2e.client import Client
from tests.support.e2e.node import NodeProcess

BUCKET = "disks"


class RequestFailedError(AssertionError):
    """A request got an error, or no complete answer, in which case `status` is None."""

    def __init__(self, request: str, status: int | None, detail: object) -> None:
        super().__init__(f"{request}: {status} {detail!r}")
        self.status = status


class WrongAnswerError(AssertionError):
    """An answer contradicts what the store has acknowledged."""


class Bucket:
    """Sends requests to all nodes in turn. Threads may share it if they write different keys."""

    def __init__(self, nodes: Sequence[NodeProcess]) -> None:
        self._nodes = itertools.cycle(nodes)
        # None stands for a deleted key. A key whose last write has failed is left out.
        self.expected: dict[str, bytes | None] = {}

    def request(self, method: str, key: str = "", body: bytes = b"", query: str = "") -> bytes:
        """Returns the body of a successful answer. Raises RequestFailedError."""
        node, path = next(self._nodes), f"/{BUCKET}/{key}"
        try:
            with contextlib.closing(
                Client(node.endpoint, node.access_key, node.secret_key)
            ) as client:
                status, _, content = client.ask(method, path, body, query)
        except (OSError, http.client.HTTPException) as error:
            raise RequestFailedError(f"{method} {path}", None, error) from error
        if status >= 300:
            raise RequestFailedError(f"{method} {path}", status, content)
        return content

    def put(self, key: str, size: int) -> None:
        """Stores an object whose content depends on its key and its size."""
        content = content_of(key, size)
        self.expected.pop(key, None)
        self.request("PUT", key, content)
        self.expected[key] = content

    def put_all(self, keys: Iterable[str], size: int) -> None:
        """Stores objects concurrently."""
        for_each(lambda key: self.put(key, size), keys)

    def delete(self, key: str) -> None:
        """Deletes an object."""
        self.expected.pop(key, None)
        self.request("DELETE", key)
        self.expected[key] = None

    def list_names(self, prefix: str = "", delimiter: str = "") -> list[str]:
        """Returns the keys and the common prefixes of all pages of a listing."""
        names, query = [], {"list-type": "2", "prefix": prefix, "delimiter": delimiter}
        while True:
            page = ET.fromstring(self.request("GET", query=urlencode(query, quote_via=quote)))
            names += [one.text for one in page.findall("{*}Contents/{*}Key")]
            names += [one.text for one in page.findall("{*}CommonPrefixes/{*}Prefix")]
            if not (token := page.findtext("{*}NextContinuationToken")):
                return names
            query["continuation-token"] = token

    def check(self, key: str) -> None:
        """Reads an object. Raises WrongAnswerError or RequestFailedError."""
        try:
            content = self.request("GET", key)
        except RequestFailedError as error:
            if error.status != 404:
                raise
            content = None
        if content != self.expected[key]:
            raise WrongAnswerError(f"{key} is {'missing' if content is None else 'wrong'}")

    def check_listing(self, prefix: str = "") -> None:
        """Lists keys that no thread is writing. Raises WrongAnswerError or RequestFailedError."""
        known = {key: one for key, one in self.expected.copy().items() if key.startswith(prefix)}
        listed = [key for key in self.list_names(prefix) if key in known]
        present = sorted(key for key, content in known.items() if content is not None)
        if listed != present:
            raise WrongAnswerError(f"the listing is wrong about {set(listed) ^ set(present)}")

    def check_all(self) -> None:
        """Lists and reads everything."""
        self.check_listing()
        for_each(self.check, list(self.expected))


def content_of(key: str, size: int) -> bytes:
    """Returns the bytes that `Bucket.put` stores."""
    return random.Random(f"{key} {size}").randbytes(size)


def hashed_keys(count: int, prefix: str = "data") -> list[str]:
    """Returns keys in up to 256 directories, in the manner of backup programs that name their pieces by a hash."""
    digests = (hashlib.sha256(b"%d" % number).hexdigest() for number in range(count))
    return [f"{prefix}/{digest[:2]}/{digest}" for digest in digests]


def for_each(action: Callable[[str], object], keys: Iterable[str], clients: int = 8) -> None:
    """Calls a function for each key in several threads, and raises the first error."""
    with ThreadPoolExecutor(clients) as pool:
        list(pool.map(action, keys))
