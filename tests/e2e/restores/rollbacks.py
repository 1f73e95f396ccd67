"""Takes a part of a stopped store back to an earlier moment."""

from pathlib import Path

import attrs

from tests.e2e.restores.machines import Machine
from tests.e2e.restores.stores import Store
from tests.support.restores.cells import Cell, Moment, Part


@attrs.frozen
class Rollback:
    """The result of a restore."""

    machines: list[Machine]  # that have an outdated part
    newest: Moment  # that any drive still has


def return_to_present(store: Store, logs: Path) -> Store:
    """Undoes all that an earlier cell has done. Returns the store with machines that a cell may reconfigure."""
    machines = [attrs.evolve(machine, logs=logs, process=None) for machine in store.machines]
    for machine in machines:
        store.snapshot(Moment.PRESENT).restore_machine(machine)
    return attrs.evolve(store, machines=machines)


def roll_back(store: Store, cell: Cell) -> Rollback:
    """Restores the part of the store that the cell names."""
    snapshot = store.snapshot(cell.moment)
    first = store.machines[0]
    if cell.part is Part.ALL_IN_TURN:
        return _restore_in_turn(store, cell.moment)
    if cell.part is Part.OWN_SEED:
        for machine in store.machines:
            machine.seeds = (first.peer_address,)
    if machines := _choose_machines(store, cell.part):
        for machine in machines:
            snapshot.restore_machine(machine)
        is_any_drive_current = len(machines) < len(store.machines)
    else:
        machines = [first]
        directories = _choose_directories(first, cell.part)
        for directory in directories:
            if cell.part is Part.FIRST_DISK_BLOCKS:
                snapshot.restore_blocks(first, directory)
            else:
                snapshot.restore_files(directory)
        drives = {drive for machine in store.machines for drive in machine.drives}
        is_any_drive_current = not drives.issubset(directories)
    return Rollback(machines, Moment.PRESENT if is_any_drive_current else cell.moment)


def _restore_in_turn(store: Store, moment: Moment) -> Rollback:
    """Restores everything. The last machine, or the last disk of a single one, was saved later than the rest."""
    for machine in store.machines:
        store.snapshot(moment).restore_machine(machine)
    last = store.machines[-1]
    if len(store.machines) > 1:
        store.snapshot(Moment.SECONDS).restore_machine(last)
        return Rollback(store.machines[:-1], Moment.SECONDS)
    store.snapshot(Moment.SECONDS).restore_blocks(last, last.disks[-1])
    return Rollback([last], Moment.SECONDS)


def _choose_machines(store: Store, part: Part) -> list[Machine]:
    choices = {
        Part.FIRST_MACHINE: store.machines[:1],
        Part.OWN_SEED: store.machines[:1],
        Part.LAST_MACHINE: store.machines[-1:],
        Part.MOST_MACHINES: store.machines[:2],
        Part.ALL_AT_ONCE: store.machines,
    }
    return choices.get(part, [])


def _choose_directories(machine: Machine, part: Part) -> list[Path]:
    majority = machine.drives[: len(machine.drives) // 2 + 1]
    choices = {
        Part.FIRST_DISK: machine.disks[:1],
        Part.FIRST_DISK_BLOCKS: machine.disks[:1],
        Part.LAST_DISK: machine.disks[-1:],
        Part.STATE: [machine.state],
        Part.MOST_DRIVES: majority,
        Part.MOST_WITH_STATE: [*majority, machine.state],
    }
    return choices[part]
