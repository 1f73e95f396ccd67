"""Ordinary accidents of operators, machines and clients. Each raises an error if the store handles it wrongly."""

import signal
import time

from cli import exits
from cli.chaos import faults
from cli.demo.local_cluster import start_cluster
from cluster.state.directory import StateDirectory
from tests.support.load.hostile import HOSTILE_CALLERS, Target, prepare

OUTAGE_SECONDS = 20
_REFUSAL_SECONDS = 60
_HOSTILE_SECONDS = 8  # for each kind of caller
_HOSTILE_KINDS = "stalled", "trickling", "hot-key", "aborts"


def suspend_node(_, drive):
    """Stops all processes of a node for a while, as a hypervisor may."""
    faults.signal_node(drive.node.state, signal.SIGSTOP)
    try:
        time.sleep(OUTAGE_SECONDS)
    finally:
        faults.signal_node(drive.node.state, signal.SIGCONT)


def kill_all_nodes(cluster, _):
    """Kills all nodes at the same moment. Unlike a power cut, this loses no cached writes."""
    for node in cluster.nodes:
        faults.signal_node(node.state, signal.SIGKILL)
    for node in cluster.nodes:
        node.process.wait()
    start_cluster(cluster.nodes)


def boot_without_disk(cluster, drive):
    """Starts a node while the directory of one drive is an empty mount point, and mounts the disk later."""
    node = drive.node
    _stop(node)
    faults.kill_drive(drive.directory)
    drive.directory.mkdir()
    node.start()
    assert cluster.wait(lambda _: node.is_ready()), "it does not serve with its other drive"
    time.sleep(OUTAGE_SECONDS)
    written = list(drive.directory.iterdir())
    assert not written, f"the node has written into the mount point: {written}"
    faults.return_drive(drive.directory)


def misspell_path(cluster, drive):
    """Starts a node with a wrong path to its drives, and then with the right one.

    The node must refuse to start, unless it has a drive from `drive replace`, which it finds without being told.
    """
    node = drive.node
    _stop(node)
    knows_a_drive = bool(StateDirectory(node.state).read_record().added)
    node.drive_prefix = "drvie"
    try:
        node.start()
        if knows_a_drive:
            assert cluster.wait(lambda _: node.is_ready()), "it does not serve with that drive"
        else:
            assert node.process.wait(_REFUSAL_SECONDS) == exits.CONFIG, node.log.read_text()
    finally:
        _stop(node)
        node.drive_prefix = "drive"
        node.start()
    created = list(node.directory.glob("drvie*"))
    assert not created, f"the node has created {created}"


def run_hostile_callers(cluster, node):
    """Lets callers stall, trickle and abort their uploads, and rewrite one key, one after the other."""
    keys = cluster.keys()
    target = Target(node.endpoint, keys.access_key, keys.secret_key)
    for kind in _HOSTILE_KINDS:
        prepare(kind, target)
        HOSTILE_CALLERS[kind](target, time.monotonic() + _HOSTILE_SECONDS)


def _stop(node):
    node.process.terminate()
    node.process.wait()
