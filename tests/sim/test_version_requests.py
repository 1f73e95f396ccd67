"""The version workload finds nothing in the store, and finds a planted bug in each operation that changes a version."""

import pytest

from cli.chaos.versions.model import ListedVersions, Outcome, Put, Read, Remove
from cluster.objects import multipart
from cluster.objects.spill import listing as spilled_listing, registers as spilled
from cluster.objects.write import attributes
from cluster.register import spill
from s3.ops import acl, copying, delete_objects, object_lock, updates
from tests.sim.seeds import find_violation, sweep_until_covered
from tests.sim.version_requests import scenario
from tests.support.sim.mutants import edited
from tests.support.sim.run import simulate

pytestmark = [pytest.mark.sim, pytest.mark.slow]
UNEXPLAINED = "no order explains"

# For each bug: the function, the right text, the wrong text, and what the checker says.
BUGS = {
    "a batch reports locked versions as deleted": (delete_objects._delete_one, "return error",
                                                   "return None", UNEXPLAINED),
    "tags go to the current version": (updates.write_attributes, "need.version_id", "None", UNEXPLAINED),
    "an ACL is dropped": (acl.put_object_acl, "acl=acl", "acl=()", UNEXPLAINED),
    "a retention is dropped": (object_lock.put_retention, "return new", "return lock", UNEXPLAINED),
    "an upload ends twice": (multipart.complete_upload, "UploadOpen(upload_id=upload), ", "", "ended twice"),
    "a copy takes the current version": (
        copying.parse_source, "version_id=version_id", "version_id=None", UNEXPLAINED,
    ),
    "a deletion misses a version that has moved back": (
        spilled.change_version, "continue  # it has just moved back", "return _no_such_version(state)  #", UNEXPLAINED,
    ),
    "a retention can be shortened": (object_lock.put_retention,
                                     "_may_bypass(request, request.key, retention_arguments(mode, until_ms))", "True",
                                     UNEXPLAINED),
    "a read misses a version that has moved back": (
        spilled.find_register, "again = (await registers.read(ref)).state", "again = state", UNEXPLAINED,
    ),
    "attributes change while their version moves": (
        spill.may_change, "version.version_id >= edge", "True", UNEXPLAINED,
    ),
    "attributes overwrite each other": (
        attributes.change_attributes, "(unchanged, *is_current)", "is_current", UNEXPLAINED,
    ),
    "tags go to a version that is no longer current": (
        attributes.change_attributes, "(unchanged, *is_current)", "(unchanged,)", UNEXPLAINED,
    ),
    "a deletion overtakes a lock": (object_lock.remove, "(*expect, unchanged)", "expect", UNEXPLAINED),
    "a listing mixes two moments": (spilled_listing.read_versions, "spills == previous_spills", "True", UNEXPLAINED),
}  # fmt: skip


def test_the_same_seed_gives_the_same_trace():
    assert simulate(scenario, seed=3).digest == simulate(scenario, seed=3).digest


@pytest.mark.long  # a search through random runs
def test_every_kind_of_operation_succeeds():
    def seen(world):
        operations = [op for key in world.clients.workload.keys for op in key.operations]
        return {(getattr(op, "attribute", type(op)), op.outcome) for op in operations}

    kinds = (Put, Remove, Read, ListedVersions, "tags", "acl", "retention", "hold")
    wanted = {
        *((kind, Outcome.OK) for kind in kinds),
        (Remove, Outcome.REFUSED),
        ("retention", Outcome.REFUSED),
    }
    sweep_until_covered(scenario, range(50), wanted, seen, "requests")


@pytest.mark.long
@pytest.mark.parametrize("name", BUGS)
def test_a_planted_bug_is_found(name):
    function, right, wrong, output = BUGS[name]
    with edited(function, right, wrong):
        find_violation(scenario, range(2000), output)


def test_the_mutants_still_apply_to_the_code():
    for *edit, _ in BUGS.values():
        with edited(*edit):
            pass
