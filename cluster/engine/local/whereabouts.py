"""Records where a drive is, so that a later start can tell whether it has been copied or moved (ADR 66).

Only facts that survive reboots, remounts and new containers are compared. That rules out device numbers, the ids of
file systems, host names and IP addresses. The functions that access files block.
"""

from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path

import msgspec

from cluster.base.presence import exists, is_visible, list_matching
from cluster.engine.local.opened_mark import OPENED_FILE
from cluster.state.durable_files import is_disk_error, write_private

WHEREABOUTS_FILE = "whereabouts.json"
_PERMANENT = "0"  # NET_ADDR_PERM in linux/netdevice.h


class Whereabouts(msgspec.Struct, frozen=True, kw_only=True):
    """Where a drive is. Zero and empty values are unknown.

    Attributes:
        path: The drive's directory, as configured.
        inode: The inode number of a file that is written only once.
        changed_ns: The ctime of that file, which no copying program can preserve.
        hardware: The permanent addresses of the machine's network adapters.
        instance: What tells the data of a drive at a URL from a restored dump of it.
    """

    path: str
    inode: int = 0
    changed_ns: int = 0
    hardware: tuple[str, ...] = ()
    instance: str = ""


def find_move(recorded: Mapping[Path, Whereabouts], present: Mapping[Path, Whereabouts]) -> str:
    """Returns a sign that the drives of a node were copied or moved, or an empty string if most of them were not.

    A minority of changed drives is the work of an operator who has exchanged disks. Both arguments are by directory.
    """
    paths = {then.path for then in recorded.values()}
    compared = [_compare(then, present[root], paths) for root, then in recorded.items()]
    signs = [sign for sign in compared if sign]
    return signs[0] if signs and 2 * len(signs) >= len(recorded) else ""


def _compare(then: Whereabouts, now: Whereabouts, paths: Collection[str]) -> str:
    """Returns a sign that one drive was copied or moved, or "". `paths` are the former paths of all drives."""
    if not then.path:
        return "this node is new, and has met only nodes whose drives were copied or moved"
    if now.path not in paths:  # drives may swap their mount points
        return f"the drive at {now.path} was at {then.path} before"
    if is_copied(then, now):
        return f"the files at {now.path} are copies of those that were there before"
    if then.instance and now.instance and then.instance != now.instance:
        return f"the drive at {now.path} was restored from a dump, or its server was upgraded"
    if then.hardware and now.hardware and set(then.hardware).isdisjoint(now.hardware):
        return f"the drive at {now.path} was in a machine with other network adapters before"
    return ""


def is_copied(then: Whereabouts, now: Whereabouts) -> bool:
    """Returns whether the files are copies of those that were observed before."""
    # Some network and FUSE file systems renumber their inodes at each mount, and chown changes the ctime.
    return bool(then.inode) and then.inode != now.inode and then.changed_ns != now.changed_ns


def observe_drive(root: Path, hardware: tuple[str, ...]) -> Whereabouts:
    """Returns the present whereabouts of an open drive. Raises OSError."""
    stat = (root / OPENED_FILE).stat()
    return Whereabouts(
        path=str(root), inode=stat.st_ino, changed_ns=stat.st_ctime_ns, hardware=hardware
    )


def list_hardware_addresses(system_root: Path = Path("/")) -> tuple[str, ...]:
    """Returns the permanent MAC addresses of this machine, which a hypervisor changes in a clone.

    A container gets none, because it may be given new ones at each start, or run on any machine of a pool. The test
    for a whole machine is that of sd_booted(3).
    """
    if not is_visible(system_root / "run/systemd/system"):
        return ()
    addresses = set()
    adapters = []
    with suppress(PermissionError):  # a service may be shut out of /sys
        adapters = list_matching(system_root / "sys/class/net")
    for adapter in adapters:
        with suppress(OSError):  # it was just removed, or is no adapter
            kind = (adapter / "addr_assign_type").read_text().strip()
            if kind == _PERMANENT and exists(adapter / "device"):
                addresses.add((adapter / "address").read_text().strip())
    return tuple(sorted(addresses))


def read_whereabouts(root: Path) -> Whereabouts | None:
    """Returns what a drive has recorded, or None if its file is missing or damaged. Raises OSError."""
    try:
        return msgspec.json.decode((root / WHEREABOUTS_FILE).read_bytes(), type=Whereabouts)
    except FileNotFoundError, msgspec.DecodeError, UnicodeDecodeError:
        return None
    except OSError as error:
        if not is_disk_error(error):
            raise
        return None


def write_whereabouts(root: Path, whereabouts: Whereabouts) -> None:
    """Records whereabouts durably, unless the drive has them already. Raises OSError."""
    if read_whereabouts(root) != whereabouts:
        write_private(root / WHEREABOUTS_FILE, msgspec.json.encode(whereabouts) + b"\n")
