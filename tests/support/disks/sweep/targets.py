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
ON_SSD, SINGLE, LAST_COPY = Shape(ssds=3), Shape(drives=1), Shape(drives=2)
LOG_FILE = f"{INDEX_FILE}-wal"
SHARD_FILES = "shards/*/*"


class Fault(enum.StrEnum):
    """A column of the sweep."""

    READ_ERROR = enum.auto()
    ZEROS = enum.auto()
    GARBAGE = enum.auto()
    WRITE_ERROR = enum.auto()
    NO_SPACE = enum.auto()
    PASSING_ERROR = enum.auto()
    PASSING_ZEROS = enum.auto()
    LOST_WRITE = enum.auto()
    MISDIRECTED_WRITE = enum.auto()


CORRUPTIONS = Fault.ZEROS, Fault.GARBAGE
READ_FAULTS = Fault.READ_ERROR, *CORRUPTIONS
WRITE_FAULTS = Fault.WRITE_ERROR, Fault.NO_SPACE
ALL_FAULTS = READ_FAULTS + WRITE_FAULTS
PASSING_FAULTS = Fault.PASSING_ERROR, Fault.PASSING_ZEROS
WRONG_PAGES = Fault.LOST_WRITE, Fault.MISDIRECTED_WRITE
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

    @property
    def _is_with_index(self) -> bool:
        return self.file in {INDEX_FILE, LOG_FILE}

    def disk(self, specimen: Specimen) -> Disk:
        """Returns the disk that has the file."""
        if self._is_with_index:
            return specimen.index_disk
        return specimen.state if self.name.startswith("state/") else specimen.drive

    def path(self, specimen: Specimen) -> Path:
        """Returns the file."""
        return min(
            (specimen.index_root if self._is_with_index else self.disk(specimen).path).glob(
                self.file
            )
        )

    def inject(self, specimen: Specimen, fault: Fault) -> list[Defect]:
        """Injects a fault below the page cache."""
        if fault in WRITE_FAULTS:
            return self._fail_writes(specimen, _DEFECTS[fault])
        disk, path, offset = self.disk(specimen), self.path(specimen), self._offset(specimen, fault)
        if fault in {Fault.READ_ERROR, Fault.PASSING_ERROR}:
            return [disk.make_unreadable(path, offset)]
        return [disk.corrupt(path, offset, self._content(specimen, fault))]

    def _content(self, specimen: Specimen, fault: Fault) -> bytes:
        if fault is Fault.MISDIRECTED_WRITE:  # the same sector of the next such file
            start = self._offset(specimen, fault) // SECTOR_BYTES * SECTOR_BYTES
            return max(specimen.drive.path.glob(self.file)).read_bytes()[
                start : start + SECTOR_BYTES
            ]
        return GARBAGE if fault is Fault.GARBAGE else bytes(SECTOR_BYTES)

    def _offset(self, specimen: Specimen, fault: Fault) -> int:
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

    def _offset(self, specimen: Specimen, fault: Fault) -> int:
        offsets = [
            at
            for at in self._offsets(specimen)
            if fault is not Fault.LOST_WRITE or at in specimen.earlier
        ]
        return offsets[:2][-1]  # the second has neighbours on both sides

    def _content(self, specimen: Specimen, fault: Fault) -> bytes:
        offset = self._offset(specimen, fault)
        if fault is Fault.MISDIRECTED_WRITE:  # of the same tree, or else of the totals
            kind = ("usage" if self.role == "root" else self.tree), self.role
            return next(
                p.content for p in specimen.pages if (p.tree, p.role) == kind and p.offset != offset
            )
        return (
            specimen.earlier[offset]
            if fault is Fault.LOST_WRITE
            else super()._content(specimen, fault)
        )

    def _fail_writes(self, specimen: Specimen, kind: DefectKind) -> list[Defect]:
        disk, path = self.disk(specimen), self.path(specimen)
        return [disk.add_defect(kind, disk.sector_of(path, at)) for at in self._offsets(specimen)]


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
_SMALL_TREES = "heal", "hint", "garbage", "garbage_due", "note_due", "outbox"  # fmt: skip

_PLACES = (
    _page("sqlite_schema", "root", ALL_FAULTS, name="header"),
    _page("head", "root"),
    _page("head", "inner", READ_FAULTS + WRONG_PAGES),
    _page(
        "head",
        "leaf",
        (*ALL_FAULTS, Fault.PASSING_ERROR, Fault.MISDIRECTED_WRITE),
        holding=b"inline/",
    ),
    _page("head", "leaf", (Fault.LOST_WRITE,), name="head-deleted-leaf", holding=b"deleted/"),
    _page("head", "leaf", name="head-system-leaf", holding=bytes(16) + b"slayout"),
    _page("head", "overflow"),
    _page("body", "root"),
    _page("body", "inner"),
    _page("body", "leaf", ALL_FAULTS + WRONG_PAGES),
    _page("body", "overflow", holding=KEPT_BYTES),
    *(_page("shard", role) for role in ("root", "inner")),
    _page("shard", "leaf", (*READ_FAULTS, Fault.MISDIRECTED_WRITE)),
    _page("shard", "leaf", name="shard-file-leaf", holding=b"large/"),
    *(_page(tree, role) for tree in ("upload", "gone", "note") for role in ("root", "leaf")),
    _page("ctl", "root", (*READ_FAULTS, Fault.LOST_WRITE)),
    _page("ctl", "overflow"),
    _page("fence", "root", (*READ_FAULTS, Fault.MISDIRECTED_WRITE)),
    _page("usage", "root", (*READ_FAULTS, Fault.LOST_WRITE)),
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
    Target(
        "shard/block",
        SHARD_FILES,
        (*READ_FAULTS, Fault.MISDIRECTED_WRITE),
        lambda shard: len(shard) // 2,
    ),
    Target("shard/footer", SHARD_FILES, locate=lambda shard: len(shard) - 1, pattern=b"STCTLEND"),
    Target("drive/format.json", "format.json"),
    Target("drive/format.json.2", "format.json.2"),
    Target("drive/opened", "opened"),
    Target("drive/whereabouts.json", "whereabouts.json"),
    Target("drive/meta.db-origin", "meta.db-origin", READ_FAULTS),
    Target("drive/standing", "standing", READ_FAULTS),
    Target("drive/key-share", "key-share"),
    Target("drive/ballast", "ballast", READ_FAULTS),
    Target("state/cluster.key", "cluster.key"),
    Target("state/root-credentials.json", "root-credentials.json"),
    Target("state/node.json", "node.json"),
    Target("state/standing", "standing", pattern=b"watermarks"),
    Target("state/state-mirror", "state-mirror/cluster.key", READ_FAULTS),
    Target("drive/node-key", "node-key", shape=CLUSTER),
    Target("state/authority.pem", "authority.pem", shape=CLUSTER),
    Target("state/node.pem", "node.pem", shape=CLUSTER),
    Target("state/node-key.pem", "node-key.pem", shape=CLUSTER),
)
_PREFIXES = {ON_SSD: "ssd", SINGLE: "single", LAST_COPY: "last"}


def _again(shape: Shape, names: str, *faults: Fault) -> list[Target]:
    """Returns some of the rows above for another store."""
    places = {place.name: place for place in _PLACES}
    return [
        attrs.evolve(places[name], name=f"{_PREFIXES[shape]}/{name}", faults=faults, shape=shape)
        for name in names.split()
    ]


# The tables of the sweep, by their headings.
TABLES = {
    "Six drives": _PLACES,
    "Six drives with their indexes on three SSDs": (
        *_again(ON_SSD, "index/head-root log/frame", Fault.READ_ERROR),
        *_again(
            ON_SSD, "index/head-leaf", Fault.READ_ERROR, Fault.WRITE_ERROR, Fault.MISDIRECTED_WRITE
        ),
        *_again(ON_SSD, "index/body-leaf", Fault.GARBAGE),
    ),
    "One drive": (
        *_again(
            SINGLE, "index/header index/head-system-leaf", Fault.READ_ERROR, Fault.PASSING_ERROR
        ),
        *_again(SINGLE, "index/head-inner", Fault.GARBAGE, Fault.LOST_WRITE),
        *_again(SINGLE, "index/head-leaf", Fault.ZEROS, Fault.MISDIRECTED_WRITE),
        *_again(SINGLE, "index/body-overflow", Fault.ZEROS),
        *_again(SINGLE, "index/body-leaf index/shard-leaf index/ctl-root log/frame", Fault.GARBAGE),
        *_again(SINGLE, "shard/block", *PASSING_FAULTS),
        Target("single/journal/header", "journal", READ_FAULTS, shape=SINGLE),
        Target(
            "single/journal/frame",
            "journal",
            READ_FAULTS,
            lambda journal: len(journal) // 2,
            shape=SINGLE,
        ),
    ),
    "The last drive of a store with the code 1+1": (
        *_again(LAST_COPY, "index/head-inner index/body-leaf", Fault.GARBAGE, *PASSING_FAULTS),
        *_again(
            LAST_COPY,
            "index/head-root index/head-system-leaf index/shard-leaf",
            Fault.PASSING_ERROR,
        ),
        *_again(
            LAST_COPY, "index/head-overflow index/body-overflow shard/block", Fault.PASSING_ZEROS
        ),
    ),
}
TARGETS = tuple(target for targets in TABLES.values() for target in targets)
