"""The known shortcomings of the store in the sweep, with their reasons. All other cells must have no findings."""

import attrs

from tests.support.disks.sweep.targets import (
    CORRUPTIONS,
    LAST_COPY,
    READ_FAULTS,
    SINGLE,
    TARGETS,
    WRITE_FAULTS,
    Fault,
    Target,
)
from tests.support.disks.sweep.trial import Finding


@attrs.frozen
class Deviation:
    """A finding that the sweep must make in some cells."""

    targets: str  # their names, separated by spaces
    faults: tuple[Fault, ...]
    finding: Finding
    reason: str
    uncertain: tuple[Finding, ...] = ()  # these depend on timing, and are not checked


NEVER_WRITTEN = Deviation(
    "drive/format.json drive/format.json.2 drive/opened drive/whereabouts.json drive/key-share drive/node-key "
    "state/cluster.key state/root-credentials.json state/node.json state/authority.pem state/node.pem "
    "state/node-key.pem",
    WRITE_FAULTS,
    Finding.NOT_HIT,
    "Neither a start, nor requests, a scrub or a stop write the file, which the sweep verifies. It is written when it "
    "is repaired, or when drives or secrets change. The sweep does not fail those writes.",
)

DEVIATIONS = (
    Deviation(
        "index/header index/head-root index/body-root index/shard-root index/ctl-root index/fence-root "
        "log/header log/frame ssd/index/head-root ssd/log/frame",
        READ_FAULTS,
        Finding.INDEX_REBUILT,
        "The loss cannot be bounded, so the drive does not vote until the other drives have filled a new index. It "
        "keeps and serves its shard files.",
    ),
    Deviation(
        "index/header index/head-leaf index/body-leaf index/free-trunk log/header log/frame ssd/index/head-leaf",
        WRITE_FAULTS,
        Finding.DRIVE_OUT,
        "After a failed sync, the page cache no longer says what is on the disk. The drive leaves service, is "
        "verified, and returns by itself when writes succeed again.",
    ),
    Deviation(
        "shard/header shard/footer",
        (Fault.WRITE_ERROR,),
        Finding.DRIVE_OUT,
        "A failed write of a shard file is treated in the same way. A lack of space only makes the drive `readonly`.",
    ),
    Deviation(
        "log/last-frame",
        (Fault.READ_ERROR,),
        Finding.INDEX_REBUILT,
        "The drive cannot tell whether the unreadable end of its log has held a commit.",
    ),
    Deviation(
        "log/last-frame",
        CORRUPTIONS,
        Finding.NOT_REPORTED,
        "After a crash, a damaged last commit looks like a torn write, unless a watermark has recorded it "
        "([ADR 18](../adr/0018-a-drive-returns-if-it-has-its-commits.md)). The drive votes without that commit until "
        "anti-entropy brings it back. A write that only a bare majority had stored can be lost in this way.",
    ),
    Deviation(
        "index/free-leaf",
        READ_FAULTS,
        Finding.NOT_REPORTED,
        "A free page holds nothing, and may consist of zeros. The scrub reports other damage, unless the page has "
        "been reused by then, which repairs it.",
        uncertain=(Finding.NOT_REPORTED, Finding.NOT_HIT),
    ),
    NEVER_WRITTEN,
    Deviation(
        "drive/meta.db-origin",
        READ_FAULTS,
        Finding.NOT_REPORTED,
        "The start uses `whereabouts.json` instead, and writes the file anew.",
    ),
    Deviation(
        "index/ctl-overflow",
        (Fault.READ_ERROR, Fault.GARBAGE),
        Finding.INDEX_REBUILT,
        "The page belongs to the control values, which concern every row.",
    ),
    Deviation(
        "index/ctl-overflow",
        (Fault.ZEROS,),
        Finding.NOT_REPORTED,
        "The drive's copy of the layout cannot be decoded, and the start writes it anew.",
    ),
    Deviation(
        "drive/standing",
        READ_FAULTS,
        Finding.NOT_REPORTED,
        "The start relies on the other witnesses of a rollback, and writes the file anew.",
    ),
    Deviation(
        "drive/ballast",
        READ_FAULTS,
        Finding.NOT_HIT,
        "The file only reserves space. The file system knows that it was never written, and does not read it.",
    ),
    Deviation(
        "index/head-inner index/head-leaf index/body-leaf index/shard-leaf index/fence-root ssd/index/head-leaf",
        (Fault.MISDIRECTED_WRITE,),
        Finding.INDEX_REBUILT,
        "Rows are out of place, and the page that should have been written is unknown.",
    ),
    Deviation(
        "index/ctl-root",
        (Fault.LOST_WRITE,),
        Finding.INDEX_REBUILT,
        "The number of the last commit has gone back, as after a rollback.",
    ),
    Deviation(
        "index/head-inner index/head-deleted-leaf index/body-leaf index/usage-root",
        (Fault.LOST_WRITE,),
        Finding.NOT_REPORTED,
        "If the old page still fits into its tree, the drive looks like one that has missed writes. The others outvote "
        "it, and anti-entropy and the scrub correct it. If the page does not fit, that is reported, and the index is "
        "rebuilt.",
        uncertain=(Finding.NOT_REPORTED, Finding.INDEX_REBUILT),
    ),
    Deviation(
        " ".join(
            target.name
            for target in TARGETS
            if target.shape == LAST_COPY and "shard-leaf" not in target.name
        )
        + " single/shard/block",
        tuple(Fault),
        Finding.INTERRUPTED,
        "Requests that need the sector fail until the fault passes, or another drive returns. Nothing overwrites it.",
        uncertain=(Finding.DRIVE_OUT,),
    ),
    Deviation(
        " ".join(
            target.name for target in TARGETS if target.shape == SINGLE and "meta.db" in target.file
        ),
        tuple(Fault),
        Finding.INDEX_REBUILT,
        "The drive builds a new index from its journal, and serves nothing meanwhile.",
        uncertain=(Finding.INTERRUPTED,),
    ),
)

# The files that have no row, by the reason for that.
NOT_SWEPT = {
    "They have no content.": ("admin.sock", "import", "written-by-root"),
    "Each opening of the drive overwrites it.": ("lock",),
    "They exist only beside the files of an imported MinIO.": (
        "import.json", "import-report.jsonl",
    ),
    "They are another name, or another copy, of a file in the table.": ("meta.db-log", "format.json.1"),
    "The node never reads them.": (
        "damaged", "former-index", "node-key.old", "former", "former-2", "missing-objects.jsonl",
        "older-objects.jsonl",
    ),
    "A search skips a damaged line, and names a file that it cannot read.": ("history",),
    "It exists only after a fault of a drive, and is kept like `standing`.": ("drive-faults.json",),
    "It exists only for a moment, to test a disk that has failed already.": ("probe",),
    "They only connect a drive with an index on another disk.": (
        "owner.json", "meta.db-commit", "meta.db-layout", "meta.db.new",
    ),
    "Each start writes it anew. Another test starts a node that cannot write it.": ("endpoint.json",),
    "They exist only during a rotation, a join, a fork, a move, a rewrite or a restore.": (
        "key-share.next", "cluster.key.next", "authority.pem.next", "authority.pem.previous", "node-key.pem.next",
        "admission", "fork.json", "moved-to", "moving-from", "journal.new", "fallbacks",
    ),
    "Most exist only in some stores. All have a copy in `state-mirror` like the files in the table.": (
        "key-server", "clock-jump.json", "last-backup", "last-root", "last-token", "minio-variables.json",
        "past-roots", "cluster-secrets",
    ),
}  # fmt: skip
KNOWN_FILES = {target.file.partition("/")[0] for target in TARGETS}.union(*NOT_SWEPT.values())


def deviations_of(target: Target, fault: Fault) -> list[Deviation]:
    """Returns what is expected of a cell."""
    return [one for one in DEVIATIONS if target.name in one.targets.split() and fault in one.faults]
