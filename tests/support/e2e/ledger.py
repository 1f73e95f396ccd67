"""A client that tracks what a store must hold, and compares its objects, listings, usage and events with that.

It sends one request at a time, each to a random node. It uses versions, multipart uploads, shared bodies and a quota,
and a webhook receives the events of all its buckets. A request that fails is recorded, and sent again.
"""

import contextlib
import hashlib
import http.client
import json
import random
import re
import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import NamedTuple
from xml.etree import ElementTree as ET

import attrs

from cli.client import send_request
from cluster.admin.api.buckets import ListBucketUsage
from tests.support.e2e.client import Client
from tests.support.e2e.node import READY_SECONDS, NodeProcess
from tests.support.notifications.receivers import Receiver, rules_xml
from tests.support.tier.processes import run
from tests.support.waiting import block_until, eventually

BUCKETS = PLAIN, VERSIONED, SHARED, LIMITED = "plain", "versioned", "shared", "limited"
QUOTA = 12  # objects
_VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
_SIZES = (100, 100, 20_000, 300_000)  # stored with the record, in the indexes, and in shard files
_PAUSE_SECONDS = 0.3
_PAGE = 40


class Version(NamedTuple):
    """A version of a key. A delete marker has no ETag."""

    id: str
    etag: str = ""
    parts: tuple[tuple[int, int], ...] = ()  # the seed and the size of each

    @property
    def body(self) -> bytes:
        return b"".join(random.Random(seed).randbytes(size) for seed, size in self.parts)

    @property
    def size(self) -> int:
        return sum(size for _, size in self.parts)


class Upload(NamedTuple):
    """A multipart upload whose parts are stored."""

    bucket: str
    key: str
    id: str
    parts: tuple[tuple[int, int], ...]


class Reply(NamedTuple):
    status: int
    headers: dict[str, str]
    body: bytes
    tries: int


@attrs.define
class Ledger:
    """Sends requests through `nodes`, which a test may replace with `use`."""

    nodes: list[NodeProcess]
    receiver: Receiver
    failures: list[str] = attrs.field(factory=list)
    steps: int = 0
    # By bucket and key, oldest first.
    versions: dict[str, dict[str, list[Version]]] = attrs.field(
        factory=lambda: {bucket: defaultdict(list) for bucket in BUCKETS}
    )
    _uploads: list[Upload] = attrs.field(factory=list)
    _events: dict[tuple[str, str], str] = attrs.field(factory=lambda: defaultdict(str))  # patterns
    _rng: random.Random = attrs.field(factory=lambda: random.Random(0))
    _lock: threading.Lock = attrs.field(factory=threading.Lock)
    _running: Future | None = None

    def create_buckets(self) -> None:
        node = self.nodes[0]
        run(node, "target", "add", "ledger", "webhook", self.receiver.url)
        rules = rules_xml("ledger:webhook", events=("s3:ObjectCreated:*", "s3:ObjectRemoved:*"))
        for bucket in BUCKETS:
            self._ask("PUT", f"/{bucket}")
            self._ask("PUT", f"/{bucket}", rules, "notification")
        self._ask("PUT", f"/{VERSIONED}", _VERSIONING, "versioning")
        run(node, "bucket", "dedup", SHARED, "on")
        run(node, "bucket", "quota", LIMITED, "--objects", str(QUOTA))

    def fill(self) -> None:
        """Writes some of everything, also a key whose versions spill, and an upload of two parts."""
        for number in range(20):
            self._put(VERSIONED, "deep", number, _SIZES[number % 4])
        self._begin_upload(PLAIN, 5 << 20, 1000)
        for _ in range(80):
            self._step()

    @contextlib.contextmanager
    def working(self) -> Iterator[None]:
        """Keeps sending requests from a thread until the block ends."""
        is_over = threading.Event()

        def work() -> None:
            while not is_over.wait(_PAUSE_SECONDS):
                with self._lock:
                    self._step()

        with ThreadPoolExecutor() as pool:
            self._running = pool.submit(work)
            try:
                yield
            finally:
                is_over.set()
                self._running.result()

    def use(self, nodes: list[NodeProcess]) -> None:
        """Sends all further requests through these nodes, as a load balancer would."""
        with self._lock:
            self.nodes = list(nodes)

    def wait_for_progress(self, steps: int = 10) -> None:
        """Waits until the thread has taken some more steps."""
        goal = self.steps + steps
        block_until(lambda: self.steps >= goal or self._running.done())
        assert not self._running.done(), self._running.result()

    # -- checks

    def check(self) -> None:
        """Reads every version, and compares all listings and the usage."""
        with self._lock:
            for bucket in BUCKETS:
                self._check_listing(bucket)
                for key, versions in self.versions[bucket].items():
                    for version in versions:
                        self._read(bucket, key, version)
            eventually(self._check_usage)

    def check_quota(self) -> None:
        """Fills the bucket that has a quota, and is then refused."""
        for number in range(QUOTA):
            self._put(LIMITED, str(number), number, 100)
        time.sleep(2)  # a node sees the writes of the others after a second
        assert b"Quota" in self._ask("PUT", f"/{LIMITED}/more", b"x", expected=(400, 403)).body

    def check_events(self) -> None:
        """Every write has its event, in order, and there is no other.

        Only a write that was repeated may have several.
        """

        def check() -> None:
            found = defaultdict(dict)
            for post in list(self.receiver.accepted):
                (record,) = json.loads(post.body)["Records"]
                about, kind = record["s3"]["object"], record["eventName"].partition(":")[0]
                name = record["s3"]["bucket"]["name"], about["key"]
                found[name][about["sequencer"]] = f"{kind} {about.get('eTag', '')};"
            for name in found.keys() | self._events.keys():
                events = "".join(event for _, event in sorted(found[name].items()))
                assert re.fullmatch(self._events[name], events), name

        eventually(check)

    def _check_listing(self, bucket: str) -> None:
        expected = [
            (key, one.id, one.etag, one.size)
            for key, versions in sorted(self.versions[bucket].items())
            for one in reversed(versions)
        ]
        assert self._list(bucket) == expected

    def _check_usage(self) -> None:
        for bucket in BUCKETS:
            (row,) = send_request(self._rng.choice(self.nodes).state, ListBucketUsage(bucket))
            keys = [versions for versions in self.versions[row.bucket].values() if versions]
            every = [one for versions in keys for one in versions]
            assert (row.bucket, row.objects, row.versions, row.delete_markers, row.bytes) == (
                row.bucket,
                sum(bool(versions[-1].etag) for versions in keys),
                sum(bool(one.etag) for one in every),
                sum(not one.etag for one in every),
                sum(one.size for one in every),
            )

    def _list(self, bucket: str, prefix: str = "") -> list[tuple[str, str, str, int]]:
        rows, markers = [], ""
        while True:
            query = f"versions&max-keys={_PAGE}&prefix={prefix}{markers}"
            page = ET.fromstring(self._ask("GET", f"/{bucket}", query=query).body)
            rows += [
                (one.findtext("{*}Key"), one.findtext("{*}VersionId"),
                 one.findtext("{*}ETag", "").strip('"'), int(one.findtext("{*}Size", "0")))
                for one in page
                if one.tag.endswith(("}Version", "}DeleteMarker"))
            ]  # fmt: skip
            if page.findtext("{*}IsTruncated") != "true":
                return rows
            markers = f"&key-marker={rows[-1][0]}&version-id-marker={rows[-1][1]}"

    def _read(self, bucket: str, key: str, version: Version) -> None:
        if version.etag:
            body = self._ask("GET", f"/{bucket}/{key}", query=f"versionId={version.id}").body
            is_equal = body == version.body
            assert is_equal, (bucket, key, version)

    # -- the load

    def _step(self) -> None:
        rng, bucket = self._rng, self._rng.choice(BUCKETS)
        key = str(
            rng.randrange({PLAIN: 80, VERSIONED: 20, SHARED: 30, LIMITED: QUOTA // 2}[bucket])
        )
        key = "deep" if bucket == VERSIONED and rng.random() < 0.2 else key
        versions, chance = self.versions[bucket][key], rng.random()
        if chance < 0.05:
            self._check_listing(bucket)
        elif chance < 0.1 and bucket != LIMITED:
            self._begin_upload(bucket, rng.choice(_SIZES))
        elif chance < 0.2 and len(self._uploads) > 4:  # so an upload stays open for a while
            self._complete(self._uploads.pop(0))
        elif chance < 0.3 and versions:
            self._delete(bucket, key, rng.choice([None, *versions]))
        elif chance < 0.55 and versions:
            self._read(bucket, key, rng.choice(versions))
        elif bucket == SHARED:
            self._put(bucket, key, rng.randrange(8), 200_000)
        else:
            self._put(bucket, key, rng.getrandbits(32), rng.choice(_SIZES))
        self.steps += 1

    def _put(self, bucket: str, key: str, seed: int, size: int) -> None:
        version = Version("", parts=((seed, size),))
        reply = self._ask("PUT", f"/{bucket}/{key}", version.body)
        self._add(bucket, key, version._replace(etag=hashlib.md5(version.body).hexdigest()), reply)

    def _begin_upload(self, bucket: str, *sizes: int) -> None:
        key, parts = f"upload{self.steps}", tuple((self._rng.getrandbits(32), one) for one in sizes)
        created = self._ask("POST", f"/{bucket}/{key}", query="uploads").body.decode()
        upload = Upload(bucket, key, re.search("<UploadId>(.*?)<", created)[1], parts)
        for number, part in enumerate(parts, 1):
            query = f"partNumber={number}&uploadId={upload.id}"
            self._ask("PUT", f"/{bucket}/{key}", Version("", parts=(part,)).body, query)
        self._uploads.append(upload)

    def _complete(self, upload: Upload) -> None:
        digests = [hashlib.md5(Version("", parts=(part,)).body) for part in upload.parts]
        listed = "".join(
            f"<Part><PartNumber>{number}</PartNumber><ETag>{one.hexdigest()}</ETag></Part>"
            for number, one in enumerate(digests, 1)
        )
        body = f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>".encode()
        reply = self._ask("POST", f"/{upload.bucket}/{upload.key}", body, f"uploadId={upload.id}")
        whole = hashlib.md5(b"".join(one.digest() for one in digests)).hexdigest()
        version = Version("", f"{whole}-{len(digests)}", upload.parts)
        self._add(upload.bucket, upload.key, version, reply)

    def _delete(self, bucket: str, key: str, version: Version | None) -> None:
        query = "" if version is None else f"versionId={version.id}"
        reply = self._ask("DELETE", f"/{bucket}/{key}", query=query)
        if version is None and bucket == VERSIONED:
            self._add(bucket, key, Version(""), reply)
        else:
            self.versions[bucket][key].remove(version or self.versions[bucket][key][0])
            self._events[bucket, key] += "ObjectRemoved ;"

    def _add(self, bucket: str, key: str, version: Version, reply: Reply) -> None:
        """Records a write. Each of its failed attempts may have added a version, too."""
        versions, ids = self.versions[bucket][key], [reply.headers.get("x-amz-version-id", "null")]
        if bucket != VERSIONED:
            versions.clear()
        elif reply.tries > 1 or ids == ["null"]:  # a slow completion sends its headers early
            listed = [row[1] for row in self._list(bucket, key) if row[0] == key]
            ids = listed[::-1][len(versions) :]
            assert 1 <= len(ids) <= reply.tries
        versions += [version._replace(id=one) for one in ids]
        kind = "ObjectCreated" if version.etag else "ObjectRemoved"
        self._events[bucket, key] += f"(?:{kind} {version.etag};){{1,{reply.tries}}}"

    def _ask(self, method, path, body=b"", query="", expected=(200, 204)) -> Reply:
        deadline, tries = time.monotonic() + READY_SECONDS, 0
        while True:
            node, tries = self._rng.choice(self.nodes), tries + 1
            try:
                client = Client(node.endpoint, node.access_key, node.secret_key)
                with contextlib.closing(client):
                    status, headers, answer = client.ask(method, path, body, query)
            except (OSError, http.client.HTTPException) as error:
                status, headers, answer = 0, {}, repr(error).encode()
            if status in expected:
                return Reply(status, headers, answer, tries)
            failure = f"{time.strftime('%T')} {node.root.name}: {method} {path}: {status} {answer[:400]!r}"
            self.failures.append(failure)
            assert status in {0, 503}, failure
            assert time.monotonic() < deadline, failure
            time.sleep(0.3)


@contextlib.contextmanager
def filled_ledger(nodes: list[NodeProcess]) -> Iterator[Ledger]:
    """Creates the buckets, and writes some of everything. At the end, no node may have logged a bug."""
    with Receiver() as receiver:
        ledger = Ledger(list(nodes), receiver)
        ledger.create_buckets()
        ledger.fill()
        yield ledger
    for log in nodes[0].root.parent.glob("*/log-*.txt"):
        assert " bug " not in log.read_text(), log
