"""Cuts the power everywhere while free pages become holes and are used again, and checks every state of the index.

It runs as a process of its own, like engine.py: `python -m tests.cluster.engine.powercut.holes DIRECTORY`.
"""

import sys
from pathlib import Path
from random import Random

from cluster.base.ids import DriveId
from cluster.engine.index.check import IndexCheck
from cluster.engine.index.rows import Batch
from cluster.engine.index.sqlite import CHECKSUM_VFS, Index
from cluster.engine.local.directory import DriveDirectory
from tests.cluster.engine.powercut.engine import body_of
from tests.cluster.engine.powercut.recorder import Log, RecordingFiles, RecordingVFS, materialise

BODY_BYTES = 15_000


def record(root, log):
    """Returns the bodies after each commit. Each acknowledgement in the log is one commit."""
    drive = DriveDirectory(
        root, DriveId(bytes(16)), RecordingFiles(log), CHECKSUM_VFS, ballast_bytes=0
    )
    states, rng = [set()], Random(1)

    def commit(added, dropped):
        bodies = {number: body_of(number, BODY_BYTES) for number in added}
        drive.apply(Batch(bodies=bodies, drop_bodies=set(dropped)))
        states.append((states[-1] | set(added)) - set(dropped))
        log.add("ack")

    for first in range(1, 60, 12):
        commit(range(first, first + 12), ())
        commit((), rng.sample(sorted(states[-1]), 8))
        drive.reclaim(0)
    drive.close()
    drive.release()
    return states


def verify(root, allowed):
    index = Index(root, writable=True)
    check = IndexCheck(root)
    try:
        check.check_pages()
        found = {n for n in range(1, 61) if index.body(n) == body_of(n, BODY_BYTES)}
        assert found in allowed, f"bodies {found} are not those of a commit"
        # New rows reuse the free pages, of which the cut may have left some half punched.
        index.apply(Batch(bodies={n: body_of(n, BODY_BYTES) for n in range(100, 130)}))
        check.check_pages()
    finally:
        check.close()
        index.close()


def main(directory):
    root, base, into = (Path(directory) / name for name in ("drive", "base", "state"))
    root.mkdir()
    base.mkdir()
    log, rng = Log(), Random(5)
    log.root = str(root)
    vfs = RecordingVFS(log)  # unregistered when it is collected
    states = record(root, vfs.log)
    holes = [at for at, io in enumerate(log.entries) if is_hole(io)]
    assert holes
    first = next(at for at, io in enumerate(log.entries) if io.kind == "ack")
    cuts = sorted({*(at + 1 for at in holes), *range(first, len(log.entries), 40)})
    checked = set()
    for cut in cuts:
        acks = sum(io.kind == "ack" for io in log.entries[:cut])
        for variant in ("nothing", "everything", "some"):
            state = materialise(base, log, cut, into, variant, rng), acks
            if state not in checked:
                checked.add(state)
                verify(into, states[acks : acks + 2])
    print(f"{len(checked)} states, 0 broken")


def is_hole(io):
    return io.kind == "write" and io.path.endswith(".db") and not any(io.data)


if __name__ == "__main__":
    main(*sys.argv[1:])
