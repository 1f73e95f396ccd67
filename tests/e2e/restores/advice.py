"""The advice that an operator understands: the words by which a message gives it, and what to do then."""

import json
import re
from collections.abc import Callable
from pathlib import Path

import attrs

from tests.e2e.restores.machines import Machine
from tests.e2e.restores.snapshots import erase
from tests.e2e.restores.stores import Store, wait_until_ready
from tests.e2e.restores.witness import Witness
from tests.support.restores.outcomes import Step
from tests.support.waiting import block_until


class RefusedError(Exception):
    """A command has failed. Its output may give further advice."""


@attrs.frozen
class Occasion:
    """A message that gives advice."""

    store: Store
    machine: Machine  # that has given it
    words: re.Match[str]
    witness: Witness  # is told what the operator gives up

    @property
    def subject(self) -> Machine:
        """The machine that the message suspects of a restore, or else the one that has given it."""
        for machine in self.store.machines:
            if f"Unless node {machine.name} is waiting to join" in self.words.string:
                return machine
        return self.machine

    def run(self, *arguments: str) -> None:
        """Runs a command on the machine. Raises RefusedError."""
        ended = self.machine.run(*arguments)
        if ended.returncode != 0:
            raise RefusedError(" ".join(f"{ended.stdout} {ended.stderr}".split()))


@attrs.frozen
class Advice:
    """A step, the pattern of the messages that ask for it, and the function that takes it."""

    step: Step
    pattern: str
    follow: Callable[[Occasion], object]


def _name_seeds(at: Occasion) -> None:
    at.machine.seeds = tuple(machine.peer_address for machine in at.store.machines)
    at.machine.start()


def _empty_node(at: Occasion) -> None:
    machine = at.subject
    others = [other.ask_status() for other in at.store.machines if other is not machine]
    if not any(status is not None and status.has_quorum for status in others):
        raise RefusedError("the advice applies only if the other nodes have a quorum")
    machine.kill()
    for directory in (machine.state, *machine.disks):
        erase(directory)
    machine.start(STORECTL_NODE_REPLACE_VOLUMES=at.words[1])


def _give_up_newer_nodes(at: Occasion) -> None:
    """Returns the store to the time of the restored machines. The last machine is not among them."""
    first, *_, last = at.store.machines
    if last.ask_status().has_quorum:
        raise RefusedError("the advice applies only if the newer nodes have no quorum")
    at.store.kill()
    at.witness.has_returned = True
    restored = [machine for machine in at.store.machines[:-1] if machine.has_drives]
    newer = [machine for machine in at.store.machines if machine not in restored]
    for machine in restored:
        machine.start()
    for machine in restored:
        wait_until_ready(machine)
    for machine in newer:
        for directory in (machine.state, *machine.disks):
            erase(directory)
        machine.start(STORECTL_NODE_REPLACE_VOLUMES="mounted")
        wait_until_ready(machine)
    if first.ask_status().code == "1+0":  # the growth was among the later changes
        block_until(lambda: first.run("layout", "code", "2+1", "--yes").returncode == 0)


def _restore_secrets(at: Occasion) -> None:
    _restore_backup(
        at, at.store.backup, must_be_empty="newest backup into an empty" in at.words.string
    )


def _restore_older_secrets(at: Occasion) -> None:
    _restore_backup(at, at.store.older_backup, must_be_empty=True)


def _restore_backup(at: Occasion, backup: Path, *, must_be_empty: bool) -> None:
    at.machine.kill()
    if must_be_empty:
        erase(at.machine.state)
    try:
        at.run("cluster", "restore", str(backup))
    finally:
        at.machine.start()


def _replace_volumes(at: Occasion) -> None:
    at.machine.start(STORECTL_NODE_REPLACE_VOLUMES=at.words[1])


def _recover(at: Occasion) -> None:
    at.run("cluster", "recover", "--old-members-stopped")


def _replace_drives(at: Occasion) -> None:
    at.run("drive", "replace", "--yes", "--no-wait")


def _retire_node(at: Occasion) -> None:
    at.run("node", "retire", at.words[1], "--yes", "--no-wait")


def _remove_node(at: Occasion) -> None:
    at.run("node", "remove", at.words[1], "--yes")


def _give_up_objects(at: Occasion) -> None:
    report = json.loads(at.machine.run("heal", "status", "--json").stdout)
    if not report["lost"]:
        raise RefusedError("`heal status` lists no object")
    for lost in report["lost"]:
        at.witness.given_up.add(lost["key"])
        version = f"--version-id={lost['version_id']}"
        at.run("heal", "give-up", lost["bucket"], lost["key"], version, "--yes")


def _resume_collection(at: Occasion) -> None:
    at.run("cluster", "resume-gc")


def _promote(at: Occasion) -> None:
    at.run("cluster", "promote", "--all", "--yes")


# If the messages give several pieces of advice, the operator tries the earlier one first.
ADVICE = (
    Advice(Step.NAME_SEEDS, r"give it all other nodes as --seed", _name_seeds),
    Advice(Step.REPLACE_VOLUMES, r"the node once with \w+_REPLACE_VOLUMES=(\w+)", _replace_volumes),
    Advice(Step.RESTORE_OLDER_SECRETS, r"restore the backup from before", _restore_older_secrets),
    Advice(Step.RESTORE_SECRETS, r"storectl cluster restore", _restore_secrets),
    Advice(Step.EMPTY_NODE, r"move the contents of its drives.*VOLUMES=(\w+)", _empty_node),
    Advice(Step.RETURN, r"stop the newer nodes, start the restored ones", _give_up_newer_nodes),
    Advice(Step.REPLACE_DRIVE, r"storectl drive replace", _replace_drives),
    Advice(Step.RECOVER, r"storectl cluster recover", _recover),
    Advice(Step.RETIRE_NODE, r"join, run `storectl node retire (\S+)`", _retire_node),
    Advice(Step.REMOVE_NODE, r"storectl node remove (\S+)`", _remove_node),
    Advice(Step.GIVE_UP, r"storectl heal (give-up|status)", _give_up_objects),
    Advice(Step.RESUME_GC, r"storectl cluster resume-gc", _resume_collection),
    Advice(Step.PROMOTE, r"storectl cluster promote --all", _promote),
)
