"""What an argument of `mc` can name: a local path, or ALIAS/BUCKET/KEY. Both are listed, read and written alike."""

import itertools
import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple
from urllib.parse import quote, unquote_plus, urlencode

import attrs

from cli.mc.aliases import find_alias, require_alias
from cli.mc.client import McClient
from cli.mc.session import McError
from cli.s3_client import S3Answer
from cluster.base.presence import exists, is_dir, is_file, is_symlink
from s3.remote import RemoteError, RemoteObject

_PIECE_BYTES = 16 << 20  # with 10,000 parts, an object has at most 156 GiB
_MAX_COPY_BYTES = 5 << 30  # for CopyObject
_COPIED_HEADERS = (
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
    "x-amz-meta-",
)


class McEntry(NamedTuple):
    """A file, an object or a directory, whose name ends in a slash. The name is relative to what was listed."""

    name: str
    modified: datetime
    size: int = 0
    etag: str = ""
    storage_class: str = ""
    headers: Mapping[str, str] = {}


@attrs.frozen
class LocalLocation:
    """A path. The methods raise OSError or McError."""

    text: str

    def join(self, name: str) -> LocalLocation:
        """Returns a path below this one. The name may come from a server, and must not lead elsewhere."""
        if ".." in name.split("/") or "\0" in name:
            raise McError(f"{name!r} cannot be the name of a file below {self.text}")
        return LocalLocation(f"{self.text.removesuffix('/')}/{name}")

    def is_directory(self) -> bool:
        """Returns whether this is a directory that exists."""
        return is_dir(Path(self.text))

    def stat(self) -> McEntry | None:
        """Describes the file, if there is one."""
        path = Path(self.text)
        return _describe_file(path, path.name) if exists(path) and not is_dir(path) else None

    def entries(self, *, is_recursive: bool) -> Iterator[McEntry]:
        """Yields what begins with this path, with names from its last slash on.

        Links to directories are not entered.
        """
        directory, start = os.path.split(self.text)
        for path in sorted(Path(directory).iterdir()):
            if not path.name.startswith(start):
                continue
            if is_file(path):
                yield _describe_file(path, path.name)
            elif is_dir(path) and not is_recursive:
                yield _describe_file(path, f"{path.name}/")
            elif is_dir(path) and not is_symlink(path):
                for below in LocalLocation(f"{path}/").entries(is_recursive=True):
                    yield below._replace(name=f"{path.name}/{below.name}")

    def read(self, entry: McEntry) -> Iterator[bytes]:
        """Yields the content in pieces."""
        with Path(self.text).open("rb") as file:
            yield from read_in_pieces(file)

    def write(self, pieces: Iterable[bytes], headers: Mapping[str, str]) -> None:
        """Replaces the file once all of it has arrived."""
        path = Path(self.text)
        if self.text.endswith("/"):
            path.mkdir(parents=True, exist_ok=True)
            return
        if exists(path) and not is_file(path.resolve()):
            raise McError(f"{path} is not a regular file: use `mc cat`")
        path.parent.mkdir(parents=True, exist_ok=True)
        incomplete = path.with_name(f".mc-{os.urandom(8).hex()}.part")
        try:
            with incomplete.open("xb") as file:
                file.writelines(pieces)
            incomplete.replace(path)
        finally:
            incomplete.unlink(missing_ok=True)


@attrs.frozen
class ServerLocation:
    """A server, a bucket, a prefix or an object, with the methods of LocalLocation. They raise McError."""

    text: str
    client: McClient

    @property
    def bucket(self) -> str:
        """The bucket, or "" for the whole server."""
        return self.text.partition("/")[2].partition("/")[0]

    @property
    def key(self) -> str:
        """The key or the prefix."""
        return self.text.partition("/")[2].partition("/")[2]

    def send(self, method: str, **parts: Any) -> S3Answer:
        """Sends a request for the object. See McClient.send."""
        if not self.key:
            raise McError("name an object, as in ALIAS/BUCKET/KEY")
        return self.client.send(method, self.bucket, self.key, **parts)

    def send_to_bucket(self, method: str, setting: str = "", **parts: Any) -> S3Answer:
        """Sends a request for the bucket, or for one of its settings."""
        if not self.bucket:
            raise McError("name a bucket, as in ALIAS/BUCKET")
        if setting:
            parts["query"] = {setting: ""}
        return self.client.send(method, self.bucket, **parts)

    def join(self, name: str) -> ServerLocation:
        """Returns a location below this one."""
        return ServerLocation(f"{self.text.removesuffix('/')}/{name}", self.client)

    def is_directory(self) -> bool:
        """Returns whether this names a server or a bucket, or the caller can list keys below it."""
        if not self.key:
            return True
        query = {"list-type": "2", "max-keys": "1", "prefix": self.join("").key}
        return b"<Contents>" in self.send_to_bucket("GET", query=query, accept="AccessDenied").body

    def stat(self) -> McEntry | None:
        """Describes the object, if there is one."""
        if not self.key:
            return None
        headers = self.send("HEAD", accept="HTTP 404").headers
        if not headers:
            return None
        return McEntry(
            self.key.rpartition("/")[2],
            parsedate_to_datetime(headers["last-modified"]),
            int(headers["content-length"]),
            headers["etag"].strip('"'),
            headers={
                name: text for name, text in headers.items() if name.startswith(_COPIED_HEADERS)
            },
        )

    def entries(self, *, is_recursive: bool) -> Iterator[McEntry]:
        """Yields the buckets, or what begins with this prefix, with names from its last slash on."""
        if self.bucket:
            yield from self._list_keys({} if is_recursive else {"delimiter": "/"})
            return
        for bucket in self.client.send("GET").xml().iter("Bucket"):
            name = f"{bucket.findtext('Name')}/"
            if not is_recursive:
                yield McEntry(name, datetime.fromisoformat(bucket.findtext("CreationDate", "")))
                continue
            for entry in self.join(name).entries(is_recursive=True):
                yield entry._replace(name=name + entry.name)

    def read(self, entry: McEntry) -> Iterator[bytes]:
        """Yields the content of the object that `stat` has described, and fails if that is replaced meanwhile."""
        for start in range(0, entry.size, _PIECE_BYTES):
            wanted = {
                "range": f"bytes={start}-{start + _PIECE_BYTES - 1}",
                "if-match": f'"{entry.etag}"',
            }
            yield self.send("GET", headers=wanted).body

    def write(self, pieces: Iterable[bytes], headers: Mapping[str, str]) -> None:
        """Stores an object, with one part for each piece if there are several."""
        rest = iter(pieces)
        first = list(itertools.islice(rest, 2))
        if len(first) < 2:
            self.send("PUT", headers=headers, body=b"".join(first))
            return
        run = self.client.run
        if not self.key:
            raise McError("name an object, as in ALIAS/BUCKET/KEY")
        target = RemoteObject(self.client.remote, self.bucket, self.key)
        upload = run(partial(target.begin_upload, headers))
        try:
            for number, piece in enumerate(itertools.chain(first, rest), 1):
                run(partial(upload.put_part, number, piece, {}))
            run(upload.complete)
        except BaseException:
            with suppress(McError):  # the first error is the one to report
                run(upload.abort)
            raise

    def tag_header(self) -> dict[str, str]:
        """Returns the header that gives a copy the tags of the object, which may decide who can read it.

        It always asks, because the headers of an object hide its tags from a caller who may not read them.
        """
        try:
            answer = self.send("GET", query={"tagging": ""}, accept="NotImplemented")
        except McError as error:
            if error.code != "AccessDenied":
                raise
            raise McError(
                "a copy without the object's tags could be read by others: allow s3:GetObjectTagging on the source",
                error.code,
            ) from error
        found = answer.xml().iter("Tag") if answer.body else ()
        tags = {tag.findtext("Key", ""): tag.findtext("Value", "") for tag in found}
        return {"x-amz-tagging": urlencode(tags, quote_via=quote)} if tags else {}

    def copy_from(self, source: ServerLocation, entry: McEntry) -> None:
        """Stores a copy of the object that `stat` has described, with its metadata and its tags."""
        is_same_alias = source.text.partition("/")[0] == self.text.partition("/")[0]
        if not is_same_alias or entry.size > _MAX_COPY_BYTES:
            self.write(source.read(entry), {**entry.headers, **source.tag_header()})
            return
        headers = {
            "x-amz-copy-source": quote(f"{source.bucket}/{source.key}"),
            "x-amz-copy-source-if-match": f'"{entry.etag}"',
        }
        result = self.send("PUT", headers=headers).body
        try:  # a slow copy can fail after its status
            self.client.remote.parse(result, "CopyObjectResult")
        except RemoteError as error:
            raise McError(str(error), error.code) from error

    def _list_keys(self, query: dict[str, str]) -> Iterator[McEntry]:
        query |= {"list-type": "2", "encoding-type": "url", "prefix": self.key}
        start = self.key.rfind("/") + 1
        while True:
            page = self.send_to_bucket("GET", query=query).xml()
            for listed in page.iter("Contents"):
                yield McEntry(
                    unquote_plus(listed.findtext("Key", ""))[start:],
                    datetime.fromisoformat(listed.findtext("LastModified", "")),
                    int(listed.findtext("Size", "")),
                    listed.findtext("ETag", "").strip('"'),
                    listed.findtext("StorageClass", ""),
                )
            for prefix in page.iterfind("CommonPrefixes/Prefix"):
                yield McEntry(unquote_plus(prefix.text or "")[start:], datetime.now(UTC))
            if not (token := page.findtext("NextContinuationToken")):
                return
            query["continuation-token"] = token


McLocation = LocalLocation | ServerLocation


def parse_any_location(text: str) -> McLocation:
    """Raises McError for `a/b` if `a` is neither an alias nor a directory.

    MinIO's client would create that directory, so that a job whose `alias set` has failed reports success.
    """
    first, slash, _ = text.partition("/")
    if not text:
        raise McError("an argument is empty")
    if find_alias(first) or (slash and not is_dir(Path(first))):
        return parse_server_location(text)
    return LocalLocation(text)


def parse_server_location(text: str) -> ServerLocation:
    """Raises McError unless the text begins with an alias."""
    location = ServerLocation(text, McClient(require_alias(text)))
    if location.key and not location.bucket:
        raise McError("the name of the bucket is empty")
    return location


def read_in_pieces(file: BinaryIO) -> Iterator[bytes]:
    """Yields the content of a buffered file, in pieces that can be the parts of an upload."""
    return iter(partial(file.read, _PIECE_BYTES), b"")


def _describe_file(path: Path, name: str) -> McEntry:
    status = path.stat()
    return McEntry(name, datetime.fromtimestamp(status.st_mtime, UTC), status.st_size)
