"""A node gives its peers time to start before it reports that a declaration was refused."""

import pytest

from cli.declared.steps import PlanStep
from cli.serve.declaration import DeclarationApplied, DeclarationApplier, DeclarationRefused
from cluster.admin.api.base import AdminError
from cluster.node.waits import NodeWaits

APPLIED, REFUSED = DeclarationApplied("file", 0), DeclarationRefused("file", "no")


@pytest.mark.parametrize(
    ("status", "failures", "expected"),
    [
        (503, 6, [APPLIED]),  # the seventh attempt begins after 16 seconds
        (503, 9, [REFUSED, APPLIED]),
        (400, 1, [APPLIED]),  # as after a race against another node
        (400, 2, [REFUSED, APPLIED]),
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
    applier = DeclarationApplier(
        "file", plan, tmp_path, emit, lambda _, why: notes.append(why), lambda: None
    )
    await applier.run()
    assert events == expected
    assert notes == ["no" if event == REFUSED else "" for event in expected]


@pytest.mark.parametrize(
    ("attempts", "expected"), [(3, []), (9, ["the node waits for drives: few"])]
)
async def test_no_step_is_tried_while_the_node_waits(tmp_path, autojump_clock, attempts, expected):
    refusals, reasons, waits_at_steps = [NodeWaits("drives", "few")] * attempts, [], []
    step = PlanStep("create", "bucket b", (), lambda: waits_at_steps.append(len(refusals)))

    def emit(event):
        if isinstance(event, DeclarationApplied):
            applier.stop()
        else:
            reasons.append(event.reason)

    def find_refusal():
        return refusals.pop() if refusals else None

    applier = DeclarationApplier(
        "file", lambda _: [step], tmp_path, emit, lambda *_: None, find_refusal
    )
    await applier.run()
    assert waits_at_steps == [0]
    assert reasons == expected
