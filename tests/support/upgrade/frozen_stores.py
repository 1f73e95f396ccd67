"""Unpacks and runs the stores that earlier releases wrote."""

import contextlib
import shutil
import tarfile

from tests.support.checkout import ROOT
from tests.support.tier.processes import run
from tests.support.upgrade.sample_store import point_at_itself, sample_node

FROZEN = ROOT / "tests/upgrade/frozen"


def unpack_frozen(name, root):
    with tarfile.open(FROZEN / f"{name}.tar.xz") as archive:
        archive.extractall(root)


def unpack_frozen_store(root, name):
    unpack_frozen(name, root)
    return sample_node(root)


@contextlib.contextmanager
def running_frozen_store(root, name, *, without_drive=None, source=None):
    node = unpack_frozen_store(root, name)
    node.source = source
    if without_drive is not None:
        shutil.rmtree(node.drive(without_drive))
    try:
        node.start()
        run(node, "cluster", "promote", "--all", "--yes")  # the unpacked drives are copies
        point_at_itself(node, knows_force=source is None)
        yield node
    finally:
        node.kill()


def assert_unchanged(then, now, path=""):
    """Compares two descriptions, allowing a later version to return more fields."""
    if isinstance(then, dict):
        for name, value in then.items():
            assert name in now, f"{path}/{name}"
            assert_unchanged(value, now[name], f"{path}/{name}")
    elif isinstance(then, list):
        assert len(now) == len(then), path
        for number, pair in enumerate(zip(then, now, strict=True)):
            assert_unchanged(*pair, f"{path}/{number}")
    else:
        assert now == then, path
