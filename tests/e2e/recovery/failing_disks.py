"""Makes the disks of a running node fail."""

from contextlib import suppress

from cli.chaos.faults import pretend
from cli.client import send_request
from cluster.admin.api.base import AdminError
from cluster.admin.api.drives import ListDrives
from cluster.admin.api.healing import StartScrub
from tests.support.e2e.client import client_of
from tests.support.waiting import block_until

BODY = bytes(range(256)) * 400


def write(node, key):
    """Returns the status of a PUT."""
    with client_of(node) as client:
        client.ask("PUT", "/kept")
        return client.ask("PUT", f"/kept/{key}", BODY)[0]


def states(node):
    return [row.state for row in send_request(node.state, ListDrives())]


def break_disks(node, fault, *numbers):
    """Simulates a fault on the drives with these numbers."""
    for row in send_request(node.state, ListDrives()):
        if row.path in {str(node.drive(number)) for number in numbers}:
            pretend(node.state, row.drive, fault)


def fail_disks(node, *numbers):
    """Makes writes to these disks fail, and waits until their drives are out of service.

    A drive notices the fault at its next commit. A PUT does not always cause one, because it is refused outright if
    background work has already taken out too many drives. A scrub commits its checkpoint even then.
    """
    break_disks(node, "errors", *numbers)
    assert write(node, "meanwhile") == 503
    block_until(lambda: "faulty" in states(node))
    for number in numbers:
        with suppress(AdminError):  # the drive is out of service already
            send_request(node.state, StartScrub(str(node.drive(number))))
    block_until(lambda: states(node).count("faulty") >= len(numbers))
