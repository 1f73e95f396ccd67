"""What must happen in each cell of the sweep of restores. The test and the page both read this table."""

from enum import Enum, Flag, auto

import attrs

from tests.support.restores.cells import Cell, Kind, Moment, Part


class Step(Enum):
    """Something that a message tells the operator to do. The page shows them in this order."""

    NAME_SEEDS = "name all nodes as `--seed`"
    RESTORE_SECRETS = "`cluster restore` with the newest backup"
    RESTORE_OLDER_SECRETS = "`cluster restore` with the backup from before the rotation"
    RECOVER = "`cluster recover`"
    RETURN = "stop the newer node, start the restored ones, and replace the newer one"
    EMPTY_NODE = (
        "move the node's files away, and start once with `STORECTL_NODE_REPLACE_VOLUMES=mounted`"
    )
    REPLACE_VOLUMES = "start once with `STORECTL_NODE_REPLACE_VOLUMES=mounted`"
    REPLACE_DRIVE = "`drive replace`"
    RETIRE_NODE = "`node retire`"
    REMOVE_NODE = "`node remove`"
    GIVE_UP = "`heal give-up`"
    RESUME_GC = "`cluster resume-gc`"
    PROMOTE = "`cluster promote --all`"


class Loss(Flag):
    """What clients no longer get afterwards. The page defines these."""

    NOTHING = 0
    LATER_CHANGES = auto()
    CHANGES_AFTER_THE_OLDEST_SNAPSHOT = auto()
    NEW_OBJECTS = auto()
    LARGE_OBJECTS = auto()


@attrs.frozen
class Outcome:
    """The steps that lead back to a healthy store, and what that store has lost."""

    steps: frozenset[Step]
    loss: Loss


def _after(*steps: Step, loss: Loss = Loss.NOTHING) -> Outcome:
    return Outcome(frozenset(steps), loss)


def _with_backup(outcome: Outcome) -> Outcome:
    return _after(Step.RESTORE_SECRETS, *outcome.steps, loss=outcome.loss)


def _in_turn(outcome: Outcome) -> Outcome:
    """Returns the outcome if the newest copy is from a snapshot, too."""
    return _after(*outcome.steps, loss=outcome.loss | Loss.LATER_CHANGES)


_FORCED = (Step.RECOVER, Step.RESUME_GC)

_HEALS = _after()
_NEEDS_BACKUP = _after(Step.RESTORE_SECRETS)
_NEW_DRIVE = _after(Step.REPLACE_DRIVE)
_NEW_HALF = _after(*_FORCED, Step.REPLACE_DRIVE)
_NEW_MEMBER = _after(Step.REPLACE_VOLUMES)
_REINSTALLED = _after(Step.EMPTY_NODE)

_RESTORED = _after(loss=Loss.LATER_CHANGES)
_PROMOTED = _after(Step.PROMOTE, loss=Loss.LATER_CHANGES)
_WITH_OLD_KEY = _after(Step.RESTORE_OLDER_SECRETS, Step.PROMOTE, loss=Loss.LATER_CHANGES)
_TAKEN_BACK = _after(*_FORCED, loss=Loss.LATER_CHANGES)

_RECOVERED = _after(*_FORCED, Step.GIVE_UP, loss=Loss.NEW_OBJECTS)
_NEW_DRIVES = _after(*_FORCED, Step.REPLACE_DRIVE, Step.GIVE_UP, loss=Loss.LARGE_OBJECTS)
_NEW_MEMBERS = _after(
    *_FORCED, Step.RETIRE_NODE, Step.REMOVE_NODE, Step.GIVE_UP, loss=Loss.LARGE_OBJECTS
)
_RETURNED = _after(Step.RETURN, loss=Loss.CHANGES_AFTER_THE_OLDEST_SNAPSHOT)

_COLUMNS = (Moment.EMPTY, Moment.MINUTE, Moment.ROTATION, Moment.GROWTH)

# Each row has an outcome for each of the columns. None marks a cell that means nothing, or repeats another:
# - If all drives are empty, nothing is left of the store.
# - Only a store that has grown has a time before that. Its later machines were empty then.
# - All copies from one moment are a stopped store, whichever moment that is.
# - The disks of a node differ only in whether they hold the state directory. Another disk is tried once anyway.
# - A single node is its only machine, and with one drive, "most" and "all" are the same.
_TABLES: dict[Kind, dict[Part, tuple[Outcome | None, ...]]] = {
    Kind.SINGLE: {
        Part.FIRST_DISK: (None, _PROMOTED, _WITH_OLD_KEY, None),
        Part.FIRST_DISK_BLOCKS: (None, _TAKEN_BACK, None, None),
        Part.STATE: (_NEEDS_BACKUP, _HEALS, _NEEDS_BACKUP, None),
        Part.ALL_AT_ONCE: (None, _RESTORED, None, None),
    },
    Kind.MIRROR: {
        Part.FIRST_DISK: (_with_backup(_NEW_HALF), _NEW_HALF, _with_backup(_NEW_HALF), None),
        Part.FIRST_DISK_BLOCKS: (None, _NEW_HALF, None, None),
        Part.LAST_DISK: (_NEW_HALF, _NEW_HALF, _NEW_HALF, None),
        Part.STATE: (_HEALS, _HEALS, _HEALS, None),
        Part.MOST_DRIVES: (None, _TAKEN_BACK, _TAKEN_BACK, None),
        Part.ALL_IN_TURN: (None, _in_turn(_NEW_HALF), _with_backup(_in_turn(_NEW_HALF)), None),
        Part.ALL_AT_ONCE: (None, _RESTORED, None, None),
    },
    Kind.SIX: {
        Part.FIRST_DISK: (_NEW_DRIVE, _HEALS, _HEALS, None),
        Part.LAST_DISK: (None, _HEALS, None, None),
        Part.STATE: (_HEALS, _HEALS, _HEALS, None),
        Part.MOST_DRIVES: (_NEW_DRIVES, _RECOVERED, _RECOVERED, None),
        Part.MOST_WITH_STATE: (
            _with_backup(_NEW_DRIVES),
            _RECOVERED,
            _with_backup(_RECOVERED),
            None,
        ),
        Part.ALL_IN_TURN: (None, _in_turn(_RECOVERED), _with_backup(_in_turn(_RECOVERED)), None),
        Part.ALL_AT_ONCE: (None, _RESTORED, None, None),
    },
    Kind.FORMED: {
        Part.FIRST_DISK: (_NEW_DRIVE, _HEALS, _HEALS, None),
        Part.STATE: (_HEALS, _HEALS, _NEEDS_BACKUP, None),
        Part.FIRST_MACHINE: (_NEW_MEMBER, _HEALS, _REINSTALLED, None),
        Part.LAST_MACHINE: (_NEW_MEMBER, _HEALS, _REINSTALLED, None),
        Part.MOST_MACHINES: (_NEW_MEMBERS, _RECOVERED, _RETURNED, None),
        Part.ALL_IN_TURN: (None, _in_turn(_RECOVERED), _RETURNED, None),
        Part.ALL_AT_ONCE: (None, _RESTORED, None, None),
    },
    Kind.GROWN: {
        Part.FIRST_DISK: (_NEW_MEMBER, _HEALS, _REINSTALLED, _REINSTALLED),
        Part.STATE: (_HEALS, _HEALS, _NEEDS_BACKUP, _NEEDS_BACKUP),
        Part.FIRST_MACHINE: (_NEW_MEMBER, _HEALS, _REINSTALLED, _REINSTALLED),
        Part.OWN_SEED: (_after(Step.NAME_SEEDS, Step.REPLACE_VOLUMES), None, None, None),
        Part.LAST_MACHINE: (_NEW_MEMBER, _HEALS, _REINSTALLED, None),
        Part.MOST_MACHINES: (_NEW_MEMBERS, _RECOVERED, _RETURNED, _RETURNED),
        Part.ALL_IN_TURN: (None, _in_turn(_RECOVERED), _RETURNED, None),
        Part.ALL_AT_ONCE: (None, _RESTORED, None, None),
    },
}

OUTCOMES = {
    Cell(kind, part, moment): outcome
    for kind, rows in _TABLES.items()
    for part, row in rows.items()
    for moment, outcome in zip(_COLUMNS, row, strict=True)
    if outcome is not None
}
