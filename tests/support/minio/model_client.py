"""A random S3 client that knows every version below its own prefix, and checks each response against that.

It never retries. At most one of its writes is in doubt after a crash, and that key must then be in one of two states.
"""

import hashlib
import http.client
import random
import xml.etree.ElementTree as ET
from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import NamedTuple
from urllib.parse import quote, urlencode

from tests.support.e2e.client import Client
from tests.support.s3.client import md5_header

DISCONNECTED = OSError, http.client.HTTPException
# MinIO keeps up to 128 KiB in xl.meta, and has a checksum for each MiB. We keep up to 4 KiB with the record.
_SIZES = 0, 1, 100, 100, 1400, 1400, 5000, 5000, 70_000, 200_000, (1 << 20) + 7
# Because "-" and "." sort before "/", the order of these keys is not that of their directories.
_STEMS = "a", "a-", "a.", "a/", "a/b/", "a b+", "z/", "ü/"
_PART_BYTES = 5 << 20


class ServerFailedError(Exception):
    """The response has a status of 500 or more."""


class Entry(NamedTuple):
    """A version, or a delete marker if it has no ETag. Its data follows from `seed`, which is also its metadata."""

    version_id: str = ""  # empty until the server has chosen it
    etag: str = ""
    size: int = 0
    seed: int = 0
    tag: str = ""

    @property
    def data(self) -> bytes:
        return random.Random(self.seed).randbytes(self.size)


History = tuple[Entry, ...]  # newest first


class ModelClient:
    """The only writer below `prefix`. The caller sets `connection`, and keeps `versioning` equal to the bucket's."""

    connection: Client

    def __init__(self, rng: random.Random, bucket: str, prefix: str) -> None:
        self.rng, self.bucket, self.prefix, self.versioning = rng, bucket, prefix, ""
        self.keys: dict[str, History] = {}  # a deleted key stays, so that it is asked for again
        self.writes: list[tuple[str, History]] = []  # the results of all acknowledged writes
        self.next_key, self.steps = f"{prefix}first", 0
        self._in_doubt: tuple[str, History] | None = None

    def step(self, *, only_writes: bool = False) -> None:
        """Runs a random operation. Raises AssertionError, ServerFailedError, or one of DISCONNECTED."""
        self._resolve_doubt()
        rng, key = self.rng, self.next_key
        new = f"{self.prefix}{rng.choice(_STEMS)}{rng.randrange(1000)}"
        recent = [written for written, _ in self.writes[-20:]]
        self.next_key = rng.choice(rng.choice([[new], recent, [*self.keys], [*self.keys]]) or [new])
        writes = [self.put, self.put, self._copy, self._delete, self._remove_version, self._tag]
        reads = [self._get, self._get, self._put_if_absent, self._list, self._list_versions]
        rng.choice(writes if only_writes else writes + reads)(key)
        self.steps += 1

    def check_everything(self) -> None:
        """Compares the whole listing, and the data of each version."""
        self._resolve_doubt()
        listed = self.listed_versions(self.prefix)
        for key in sorted({*listed, *self.keys}):
            history = self.keys.get(key, ())
            assert listed[key] == [entry[:3] for entry in history], (
                self.bucket,
                key,
                listed[key],
                history,
            )
            for entry in history:
                self.check_version(key, entry)

    def settle(self, key: str, allowed: list[History]) -> None:
        """Finds out which of these states a key has, and expects that from now on."""
        found = [Entry(*listed) for listed in self.listed_versions(key)[key]]
        for at, entry in enumerate(found):
            if entry.etag:
                seed = self._ask(200, "HEAD", key, versionId=entry.version_id)[0]["x-amz-meta-seed"]
                found[at] = entry._replace(
                    seed=int(seed), tag=self._read_tag(key, entry.version_id)
                )
        allowed = [_named(history, found[0].version_id if found else "") for history in allowed]
        assert tuple(found) in allowed, (self.bucket, key, found, allowed)
        self._record(key, tuple(found))

    # -- writes

    def put(self, key: str, size: int | None = None, **headers: str) -> None:
        entry = Entry(
            size=self.rng.choice(_SIZES) if size is None else size, seed=self.rng.getrandbits(48)
        )
        data, headers = entry.data, headers | {"x-amz-meta-seed": str(entry.seed)}
        entry = entry._replace(etag=hashlib.md5(data).hexdigest())
        self._add(key, entry, lambda: self._ask(200, "PUT", key, data, headers))

    def upload(self, key: str) -> None:
        """Stores an object of two parts."""
        entry = Entry(size=_PART_BYTES + 1000, seed=self.rng.getrandbits(48))
        created = self._ask(200, "POST", key, b"", {"x-amz-meta-seed": str(entry.seed)}, uploads="")
        upload, listed, digests = ET.fromstring(created[1]).findtext("{*}UploadId"), "", b""
        for number, part in enumerate((entry.data[:_PART_BYTES], entry.data[_PART_BYTES:]), 1):
            etag = self._ask(200, "PUT", key, part, uploadId=upload, partNumber=number)[0]["etag"]
            listed += f"<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>"
            digests += hashlib.md5(part).digest()
        body = f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>".encode()
        entry = entry._replace(etag=f"{hashlib.md5(digests).hexdigest()}-2")
        self._add(key, entry, lambda: self._ask(200, "POST", key, body, uploadId=upload))

    def _put_if_absent(self, key: str) -> None:
        if self._live(key):
            self._ask(412, "PUT", key, b"", {"if-none-match": "*"})
        else:
            self.put(key, **{"if-none-match": "*"})

    def _copy(self, key: str) -> None:
        source = self.rng.choice([key, *self.keys])
        if source != key and (entry := self._any_object(source)):
            named = f"{self.bucket}/{quote(source)}?versionId={entry.version_id}"
            entry = entry._replace(etag=hashlib.md5(entry.data).hexdigest())
            self._add(
                key, entry, lambda: self._ask(200, "PUT", key, b"", {"x-amz-copy-source": named})
            )

    def _delete(self, key: str) -> None:
        if not self.versioning:
            self._write(key, (), lambda: self._ask(204, "DELETE", key))
        elif self._live(key):  # otherwise, MinIO and AWS differ
            self._add(key, Entry(), lambda: self._ask(204, "DELETE", key))

    def _remove_version(self, key: str) -> None:
        if history := self.keys.get(key):
            doomed = self.rng.choice(history).version_id
            body = f"<Delete><Object><Key>{key}</Key><VersionId>{doomed}</VersionId></Object></Delete>".encode()
            ways = (
                lambda: self._ask(204, "DELETE", key, versionId=doomed),
                lambda: self._ask(200, "POST", "", body, md5_header(body), delete=""),
            )
            self._write(key, _without(history, doomed), self.rng.choice(ways))

    def _tag(self, key: str) -> None:
        if old := self._any_object(key):
            new = old._replace(tag=str(self.steps))
            body = f"<Tagging><TagSet><Tag><Key>t</Key><Value>{new.tag}</Value></Tag></TagSet></Tagging>".encode()
            after = tuple(new if entry is old else entry for entry in self.keys[key])
            self._write(
                key,
                after,
                lambda: self._ask(200, "PUT", key, body, tagging="", versionId=old.version_id),
            )

    def _add(self, key: str, entry: Entry, send: Callable) -> None:
        version_id = "" if self.versioning == "Enabled" else "null"
        older = _without(self.keys.get(key, ()), version_id)
        self._write(key, (entry._replace(version_id=version_id), *older), send)

    def _write(self, key: str, after: History, send: Callable) -> None:
        self._in_doubt = key, after
        headers, _ = send()
        self._record(key, _named(after, headers.get("x-amz-version-id", "")))

    def _record(self, key: str, history: History) -> None:
        self.keys[key], self._in_doubt = history, None
        self.writes.append((key, history))

    def _resolve_doubt(self) -> None:
        if self._in_doubt is not None:
            key, after = self._in_doubt
            self.settle(key, [self.keys.get(key, ()), after])

    # -- reads

    def check_version(self, key: str, entry: Entry) -> None:
        """Reads a version by its id."""
        if entry.etag:
            headers, data = self._ask(200, "GET", key, versionId=entry.version_id)
            tag = self._read_tag(key, entry.version_id) if "x-amz-tagging-count" in headers else ""
            found = data == entry.data, headers["x-amz-meta-seed"], tag
            assert found == (True, str(entry.seed), entry.tag), (self.bucket, key, entry, found)

    def listed_versions(self, prefix: str) -> dict[str, list[tuple[str, str, int]]]:
        """Returns the id, the ETag and the size of all versions with a prefix, by their keys."""
        found = defaultdict(list)
        for key, *version in self._versions({"prefix": prefix}):
            found[key].append(tuple(version))
        return found

    def _get(self, key: str) -> None:
        if (live := self._live(key)) and live.size:
            first, last = sorted(self.rng.randrange(live.size) for _ in range(2))
            _, data = self._ask(206, "GET", key, b"", {"range": f"bytes={first}-{last}"})
            assert data == live.data[first : last + 1], (self.bucket, key, live, first, last)
        else:
            self._ask(200 if live else 404, "HEAD", key)
        if entry := self._any_object(key):
            self.check_version(key, entry)

    def _list(self, key: str) -> None:
        prefix = key[: self.rng.randint(len(self.prefix), len(key))]
        delimiter, count = self.rng.choice(["", "/", "/", "-"]), self.rng.randint(1, 8)
        after, names, found = "" if delimiter else key, set(), []
        for name in self.keys:
            if name.startswith(prefix) and name > after and self._live(name):
                cut = name.find(delimiter, len(prefix)) if delimiter else -1
                names.add(name if cut < 0 else name[: cut + 1])
        query = {
            "list-type": 2,
            "prefix": prefix,
            "delimiter": delimiter,
            "start-after": after,
            "max-keys": count,
        }
        while len(found) <= count:
            page = ET.fromstring(self._ask(200, "GET", "", **query)[1])
            found += sorted(
                node.text for tag in ("Key", "Prefix") for node in page.findall(f"*/{{*}}{tag}")
            )
            if page.findtext("{*}IsTruncated") != "true":
                break
            query["continuation-token"] = page.findtext("{*}NextContinuationToken")
        expected = sorted(names)[: count + 1]
        assert found[: count + 1] == expected, (self.bucket, query, found, expected)

    def _list_versions(self, key: str) -> None:
        query = {"prefix": self.prefix, "key-marker": key, "max-keys": self.rng.randint(1, 8)}
        expected = [
            (name, *entry[:3])
            for name in sorted(self.keys)
            if name > key
            for entry in self.keys[name]
        ]
        if (history := self.keys.get(key)) and self.rng.random() < 0.5:
            at = self.rng.randrange(len(history))
            query["version-id-marker"] = history[at].version_id
            expected[:0] = [(key, *entry[:3]) for entry in history[at + 1 :]]
        found = [row for _, row in zip(range(8), self._versions(query), strict=False)]
        assert found == expected[:8], (self.bucket, query, found, expected[:8])

    def _versions(self, query: dict) -> Iterator[tuple[str, str, str, int]]:
        while True:
            page = ET.fromstring(self._ask(200, "GET", "", versions="", **query)[1])
            for row in page.findall("*[{*}VersionId]"):
                etag, size = (
                    row.findtext("{*}ETag", "").strip('"'),
                    int(row.findtext("{*}Size", "0")),
                )
                yield row.findtext("{*}Key"), row.findtext("{*}VersionId"), etag, size
            if page.findtext("{*}IsTruncated") != "true":
                return
            query = query | {
                "key-marker": page.findtext("{*}NextKeyMarker"),
                "version-id-marker": page.findtext("{*}NextVersionIdMarker", ""),
            }

    def _read_tag(self, key: str, version_id: str) -> str:
        _, body = self._ask(200, "GET", key, tagging="", versionId=version_id)
        return ET.fromstring(body).findtext(".//{*}Value", "")

    def _live(self, key: str) -> Entry | None:
        history = self.keys.get(key)
        return history[0] if history and history[0].etag else None

    def _any_object(self, key: str) -> Entry | None:
        return self.rng.choice([entry for entry in self.keys.get(key, ()) if entry.etag] or [None])

    def _ask(self, expected, method, key, body=b"", headers=None, **query):
        path, text = f"/{self.bucket}/{key}", urlencode(query, quote_via=quote)
        status, headers, received = self.connection.ask(method, path, body, text, headers)
        if status >= 500 or ("delete" in query and b"<Error>" in received):
            raise ServerFailedError(method, path, text, status, received[:500])
        assert status == expected, (method, path, text, status, received[:500], self.keys.get(key))
        return headers, received


def _without(history: History, version_id: str) -> History:
    return tuple(entry for entry in history if entry.version_id != version_id)


def _named(history: History, version_id: str) -> History:
    return tuple(entry._replace(version_id=entry.version_id or version_id) for entry in history)
