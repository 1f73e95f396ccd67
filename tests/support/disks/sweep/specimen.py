"""A store that has every kind of file and page. It is populated once, and restored for each cell of the sweep."""

import contextlib
import enum
from collections.abc import Iterator
from pathlib import Path

import msgspec

from cluster.base.ids import BucketId, DataId
from cluster.engine.index.rows import Batch, CheckKind, CheckRow
from cluster.engine.index.sqlite import INDEX_FILE, Index
from cluster.register.keys import object_row
from cluster.register.remote_bodies import unreferenced_check
from tests.support.disks.bucket import WrongAnswerError, content_of, for_each, hashed_keys
from tests.support.disks.disk import KIB, MIB, Snapshot
from tests.support.disks.index_pages import Page, settle_index
from tests.support.disks.store import Shape, Store, running_store
from tests.support.waiting import block_until

NEW_PREFIX = "written-under-fault"
_LONG = "x" * 700  # few such keys fit into a page, so that few make a deep tree
_INLINE = hashed_keys(30, "inline")
_SHARDED = hashed_keys(30, f"sharded/{_LONG}")  # their shards are in the index
_LARGE = hashed_keys(3, "large")
_OVERFLOWING = hashed_keys(2, f"overflowing/{'x' * 940}")
_DELETED = hashed_keys(12, f"deleted/{_LONG}")
_UPLOADS = hashed_keys(8, f"upload/{_LONG}")
_PADDING = hashed_keys(520, "padding")  # gives the table `body` inner pages
KEPT_BYTES = content_of(_INLINE[2], 4 * KIB)[-32:]  # the end of a body that is never replaced
_NEVER_MS = 1 << 60
_SETTINGS = {
    "STORECTL_LOG_FORMAT": "json",
    "STORECTL_DRIVE_TIMEOUT_SECONDS": "10",  # shortens the delay after repeated failures
}


class Moment(enum.Enum):
    """The state from which the store starts."""

    STOPPED = enum.auto()  # the log is empty, so every page is read from the index file
    CRASHED = enum.auto()  # acknowledged commits are in the log alone


class Specimen:
    """The store, and snapshots of its disks. Faults go to its first drive and its first state directory."""

    def __init__(self, store: Store) -> None:
        self.store, self.drive, self.state = store, store.disks[0], store.state_disks[0]
        self.index_root = (self.drive.path / INDEX_FILE).resolve().parent
        self.index_disk = next(
            disk for disk in store.all_disks if self.index_root.is_relative_to(disk.path)
        )
        self.earlier: dict[int, bytes] = {}  # by offset, what each page held before its last change
        self._saved: dict[Moment, tuple[list[Snapshot], dict[str, bytes | None]]] = {}
        self.pages: list[Page] = []
        self._populate()
        self._save(Moment.STOPPED)
        store.start()
        store.wait_healthy()
        for key in hashed_keys(6, "logged"):
            store.bucket.put(key, KIB)
        store.wait_healthy()
        store.kill()
        self._save(Moment.CRASHED)

    def restore(self, moment: Moment) -> None:
        """Leaves the store stopped, in an earlier state."""
        self.store.kill()
        snapshots, expected = self._saved[moment]
        self.store.bucket.expected = expected.copy()
        for disk, snapshot in zip(self.store.all_disks, snapshots, strict=True):
            disk.restore(snapshot)

    def read(self) -> None:
        """Lists all objects and uploads, and reads all objects except most of the padding."""
        bucket = self.store.bucket
        for_each(bucket.check, sorted(bucket.expected.keys() - _PADDING[10:]), clients=4)
        bucket.check_listing()
        if bucket.request("GET", query="uploads=").count(b"<Upload>") != len(_UPLOADS):
            raise WrongAnswerError("the listing of the uploads is wrong")

    def write(self) -> None:
        """Creates, overwrites and deletes objects of each kind."""
        bucket = self.store.bucket
        for size in 100, 4 * KIB, 20 * KIB, 600 * KIB:
            bucket.put(f"{NEW_PREFIX}/{size}", size)
        bucket.put_all([*_INLINE[::6], _SHARDED[0], _DELETED[0]], 2 * KIB)
        for_each(bucket.delete, [_INLINE[1], _SHARDED[1]])

    def _populate(self) -> None:
        store, bucket = self.store, self.store.bucket
        bucket.put_all(_INLINE + _OVERFLOWING + _DELETED, 4 * KIB)
        bucket.put_all(_SHARDED, 20 * KIB)
        bucket.put_all(_LARGE, 600 * KIB)
        for key in _UPLOADS:
            bucket.request("POST", key, query="uploads=")
        with contextlib.closing(store.cluster.client(0)) as client:
            assert [client.ask(method, "/fenced")[0] for method in ("PUT", "DELETE")] == [200, 204]
        if len(store.nodes) == 1:
            store.wait_healthy()
            store.stop()
            self._note_pages()
            store.load(_PADDING, 2100)
            if len(store.disks) > 1:  # a journal would not have them
                self._add_reference_checks()
            self._note_pages()
            store.start()
            if len(store.disks) == 1:  # the load has deleted it
                block_until((self.drive.path / "journal").exists)
        for_each(bucket.delete, [*_DELETED, _SHARDED[-1]])
        store.wait_healthy()
        store.stop()
        self._note_pages()

    def _add_reference_checks(self) -> None:
        """Gives the table `note` leaves. A running store has that many checks only by chance."""
        batch = Batch()
        for number, key in enumerate(hashed_keys(12, f"unreferenced/{_LONG}"), 1):
            data_id = DataId(number.to_bytes(16))
            owner = object_row(BucketId(data_id), key.encode())
            check = unreferenced_check(data_id, owner, 0, None)
            row = CheckRow(_NEVER_MS, check.rank, msgspec.msgpack.encode(check))
            batch.checks[CheckKind.OWN.value, data_id] = row
        with contextlib.closing(Index(self.index_root, writable=True)) as index:
            index.apply(batch)

    def _note_pages(self) -> None:
        before, self.pages = self.pages, settle_index(self.index_root)
        contents = {page.offset: page.content for page in self.pages}
        self.earlier |= {
            old.offset: old.content for old in before if old.content != contents.get(old.offset)
        }

    def _save(self, moment: Moment) -> None:
        snapshots = [disk.snapshot() for disk in self.store.all_disks]
        self._saved[moment] = snapshots, self.store.bucket.expected.copy()


@contextlib.contextmanager
def new_specimen(root: Path, shape: Shape) -> Iterator[Specimen]:
    """Yields a specimen. Its disks are small, so that their logs are checkpointed early."""
    code = {"STORECTL_NODE_ERASURE": "1+1"} if shape.drives == 2 else {}
    with running_store(root, shape, disk_bytes=400 * MIB, settings=_SETTINGS | code) as store:
        yield Specimen(store)
