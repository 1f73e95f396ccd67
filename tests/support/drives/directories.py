"""Plans and formats the directories of a node as a start does."""

from cluster.drive_lifecycle.start_plan import (
    format_drives,
    inspect_directories,
    mark_formed,
    plan_drives,
)
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.shards.files import FANOUT, list_directory

FILES = FileOps()


def plan_for(paths, ids, code=None, **remembered):
    """The plan of a start with these directories."""
    return plan_drives(
        inspect_directories(paths),
        code=code,
        new_id=ids,
        **remembered,
    )


def form(paths, ids):
    """Forms a store on these directories, as a first start does."""
    plan = plan_for(paths, ids)
    format_drives(plan, FILES)
    mark_formed(plan, FILES)
    return plan


def list_shards(root):
    """Yields the data id, the position and the path of every shard file of a drive."""
    for number in range(FANOUT):
        yield from list_directory(root, number)
