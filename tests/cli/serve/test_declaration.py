"""A node gives its peers time to start before it reports that a declaration was refused."""

import pytest

from cli.serve.declaration import DeclarationApplied, DeclarationApplier, DeclarationRefused
from cluster.admin.api.base import AdminError

APPLIED, REFUSED = DeclarationApplied("file", 0), DeclarationRefused("file", "no")


@pytest.mark.parametrize(
    ("status", "failures", "expected"),
    [
        (503, 6, [APPLIED]),  # the seventh attempt begins after 16 seconds
        (503, 9, [REFUSED, APPLIED]),
        (400, 1, [REFUSED, APPLIED]),
    ],
)
async def test_only_a_lasting_failure_is_reported(
    tmp_path, autojump_clock, status, failures, expected
):
    errors, events = [AdminError(status, "no") for _ in range(failures)], []

    def plan(_):
        if errors:
            raise errors.pop()
        return []

    def emit(event):
        events.append(event)
        if event == APPLIED:
            applier.stop()

    notes = []
    applier = DeclarationApplier("file", plan, tmp_path, emit, lambda _, why: notes.append(why))
    await applier.run()
    assert events == expected
    assert notes == ["no" if event == REFUSED else "" for event in expected]
