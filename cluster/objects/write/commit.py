"""Adds a version to the register of its key, which is the step that makes an object or a delete marker visible."""

from collections.abc import Mapping
from functools import partial

from cluster.metadata.attempt import EarlyPrepare
from cluster.metadata.commit import Revise
from cluster.metadata.register_client import RegisterClient, RegisterRef
from cluster.objects.write.imported import commit_imported
from cluster.register.changes import Announcement
from cluster.register.mutations import CompleteUpload, Precondition, PutVersion
from cluster.register.order import place_version
from cluster.register.proposer import Committed
from cluster.register.records import BodyId, Version


async def commit_version(
    registers: RegisterClient,
    ref: RegisterRef,
    mutation: PutVersion | CompleteUpload,
    *,
    expect: tuple[Precondition, ...],
    bodies: Mapping[BodyId, bytes] | None = None,
    early: EarlyPrepare | None = None,
    revise: Revise | None = None,
    announce: Announcement | None = None,
) -> Committed:
    """Commits a mutation that adds a version. Raises the errors of RegisterClient.commit and `commit_imported`.

    An ordinary version becomes the newest one of its key, with a single compare-and-set. A version that keeps its id
    from another store has a `mutation.insertion`, and may take several, because it can belong among the old versions.

    Args:
        registers: The client for the registers of the store.
        ref: The register of the key, or that of a part of an upload.
        mutation: The version, and how it gets its id.
        expect: The conditions that the record must meet.
        bodies: The data of the version, if it is inline.
        early: A PREPARE that was sent in advance, and saves the commit its first round.
        revise: Adapts the mutation if the layout changes during the commit.
        announce: Puts the write into the change feed.
    """
    if mutation.insertion is None:
        return await registers.commit(
            ref,
            mutation,
            expect=expect,
            bodies=bodies,
            early=early,
            revise=revise,
            announce=announce,
        )
    commit = partial(registers.commit, expect=expect, bodies=bodies, announce=announce)
    return await commit_imported(registers, ref, mutation, commit, early=early, revise=revise)


def committed_version(done: Committed, mutation: PutVersion | CompleteUpload) -> Version:
    """Returns the version that `commit_version` has added, with the id and the ballot that the commit gave it."""
    ballot = done.version_ballot
    assert ballot is not None
    for version in done.state.versions:
        if version.version_ballot == ballot:
            return version
    # A later operation has already replaced or moved it, so it is derived again from the state before the commit.
    return place_version(
        mutation.version, done.base, ballot, mutation.insertion, named=mutation.named
    )
