"""The rows and columns of the sweep: the kinds of files and pages, and the faults that each is given."""

import enum
import random
from collections.abc import Callable
from pathlib import Path

import attrs

from cluster.engine.index.sqlite import INDEX_FILE, PAGE_BYTES
from tests.support.disks.disk import SECTOR_BYTES, Disk
from tests.support.disks.model import Defect, DefectKind
from tests.support.disks.store import Shape
from tests.support.disks.sweep.specimen import KEPT_BYTES, NEW_PREFIX, Moment, Specimen

NODE, CLUSTER = Shape("xfs"), Shape("ext4", nodes=3)
LOG_FILE = f"{INDEX_FILE}-wal"
SHARD_FILES = "shards/*/*"


class Fault(enum.StrEnum):
    """A column of the sweep."""

    READ_ERROR = enum.auto()
    ZEROS = enum.auto()
    GARBAGE = enum.auto()
    WRITE_ERROR = enum.auto()
    NO_SPACE = enum.auto()


CORRUPTIONS = Fault.ZEROS, Fault.GARBAGE
READ_FAULTS = Fault.READ_ERROR, *CORRUPTIONS
WRITE_FAULTS = Fault.WRITE_ERROR, Fault.NO_SPACE
ALL_FAULTS = READ_FAULTS + WRITE_FAULTS
GARBAGE = random.Random(0).randbytes(SECTOR_BYTES)
_DEFECTS = {
    Fault.READ_ERROR: DefectKind.UNREADABLE,
    Fault.WRITE_ERROR: DefectKind.UNWRITABLE,
    Fault.NO_SPACE: DefectKind.UNPROVISIONED,
}


@attrs.frozen
class Target:
    """A row of the sweep: a sector of a file."""

    name: str
    file: str  # a glob pattern
    faults: tuple[Fault, ...] = ALL_FAULTS
    locate: Callable[[bytes], int] = lambda _: 0  # finds the offset in the content of the file
    pattern: bytes = b""  # identifies its writes; by default, the first bytes of the file do
    moment: Moment = Moment.STOPPED
    shape: Shape = NODE

    def disk(self, specimen: Specimen) -> Disk:
        """Returns the disk that has the file."""
        return specimen.state if self.name.startswith("state/") else specimen.drive

    def path(self, specimen: Specimen) -> Path:
        """Returns the file."""
        return min(self.disk(specimen).path.glob(self.file))

    def inject(self, specimen: Specimen, fault: Fault) -> list[Defect]:
        """Injects a fault below the page cache."""
        if fault in WRITE_FAULTS:
            return self._fail_writes(specimen, _DEFECTS[fault])
        disk, path, offset = self.disk(specimen), self.path(specimen), self._offset(specimen)
        if fault is Fault.READ_ERROR:
            return [disk.make_unreadable(path, offset)]
        return [
            disk.corrupt(path, offset, GARBAGE if fault is Fault.GARBAGE else bytes(SECTOR_BYTES))
        ]

    def _offset(self, specimen: Specimen) -> int:
        return self.locate(self.path(specimen).read_bytes())

    def _fail_writes(self, specimen: Specimen, kind: DefectKind) -> list[Defect]:
        disk, pattern = self.disk(specimen), self.pattern or self.path(specimen).read_bytes()[:24]
        return [disk.add_defect(kind, 0, disk.size_bytes, pattern)]


@attrs.frozen(kw_only=True)
class PageTarget(Target):
    """A kind of page of the index. One of them is damaged, or the writes of all of them fail."""

    tree: str
    role: str
    holding: bytes = b""

    def _offsets(self, specimen: Specimen) -> list[int]:
        pages = (
            page for page in specimen.pages if (page.tree, page.role) == (self.tree, self.role)
        )
        return [page.offset for page in pages if self.holding in page.content]

    def _offset(self, specimen: Specimen) -> int:
        return self._offsets(specimen)[:2][-1]  # the second has neighbours on both sides

    def _fail_writes(self, specimen: Specimen, kind: DefectKind) -> list[Defect]:
        disk = specimen.drive
        return [
            disk.add_defect(kind, disk.sector_of(self.file, at)) for at in self._offsets(specimen)
        ]


def _page(
    tree: str,
    role: str,
    faults: tuple[Fault, ...] = READ_FAULTS,
    *,
    name: str = "",
    holding: bytes = b"",
) -> Target:
    name = name or f"{tree}-{role}"
    return PageTarget(f"index/{name}", INDEX_FILE, faults, tree=tree, role=role, holding=holding)


def _frames(log: bytes) -> list[int]:
    """Returns the middle of each frame that has the salt of the header (https://sqlite.org/fileformat2.html)."""
    starts = range(32, len(log), 24 + PAGE_BYTES)
    return [at + PAGE_BYTES // 2 for at in starts if log[at + 8 : at + 16] == log[16:24]]


def _middle_frame(log: bytes) -> int:
    frames = _frames(log)
    return frames[len(frames) // 2]


# Their roots are their only pages in the specimen.
_SMALL_TREES = "ctl", "fence", "usage", "heal", "hint", "garbage", "garbage_due", "note", "note_due", "outbox"  # fmt: skip

TARGETS = (
    _page("sqlite_schema", "root", ALL_FAULTS, name="header"),
    _page("head", "root"),
    _page("head", "inner"),
    _page("head", "leaf", ALL_FAULTS, holding=b"inline/"),
    _page("head", "leaf", name="head-system-leaf", holding=bytes(16) + b"slayout"),
    _page("head", "overflow"),
    _page("body", "root"),
    _page("body", "inner"),
    _page("body", "leaf", ALL_FAULTS),
    _page("body", "overflow", holding=KEPT_BYTES),
    *(_page("shard", role) for role in ("root", "inner", "leaf")),
    _page("shard", "leaf", name="shard-file-leaf", holding=b"large/"),
    *(_page(tree, role) for tree in ("upload", "gone") for role in ("root", "leaf")),
    *(_page(tree, "root") for tree in _SMALL_TREES),
    _page("free", "trunk", ALL_FAULTS),
    _page("free", "leaf"),
    Target(
        "log/header", LOG_FILE, pattern=bytes.fromhex("377f0682002de218"), moment=Moment.CRASHED
    ),
    Target(
        "log/frame",
        LOG_FILE,
        locate=_middle_frame,
        pattern=NEW_PREFIX.encode(),
        moment=Moment.CRASHED,
    ),
    Target(
        "log/last-frame",
        LOG_FILE,
        READ_FAULTS,
        lambda log: _frames(log)[-1],
        moment=Moment.CRASHED,
    ),
    Target("shard/header", SHARD_FILES, pattern=b"STCTLSHD"),
    Target("shard/block", SHARD_FILES, READ_FAULTS, lambda shard: len(shard) // 2),
    Target("shard/footer", SHARD_FILES, locate=lambda shard: len(shard) - 1, pattern=b"STCTLEND"),
    Target("drive/format.json", "format.json"),
    Target("drive/format.json.2", "format.json.2"),
    Target("drive/opened", "opened"),
    Target("drive/whereabouts.json", "whereabouts.json"),
    Target("drive/key-share", "key-share"),
    Target("drive/ballast", "ballast", READ_FAULTS),
    Target("state/cluster.key", "cluster.key"),
    Target("state/root-credentials.json", "root-credentials.json"),
    Target("state/node.json", "node.json"),
    Target("state/drive-faults.json", "drive-faults.json", pattern=b'"watermarks"'),
    Target("state/state-mirror", "state-mirror/cluster.key", READ_FAULTS),
    Target("drive/node-key", "node-key", shape=CLUSTER),
    Target("state/authority.pem", "authority.pem", shape=CLUSTER),
    Target("state/node.pem", "node.pem", shape=CLUSTER),
    Target("state/node-key.pem", "node-key.pem", shape=CLUSTER),
    Target("state/peer-watermarks", "peer-watermarks", shape=CLUSTER),
)
