"""A refusal of a declaration is reported only if it lasts."""

import pytest

from cli.serve.declaration import DeclarationApplied, DeclarationApplier, DeclarationRefused
from cluster.base.errors import ConfigError


@pytest.mark.parametrize(("failures", "event"), [(1, DeclarationApplied), (2, DeclarationRefused)])
async def test_a_lost_race_with_another_node_is_no_refusal(nursery, tmp_path, failures, event):
    errors = [ConfigError("the plan is outdated")] * failures

    def plan(_):
        if errors:
            raise errors.pop()
        return []

    events = []
    applier = DeclarationApplier(
        "file", plan, tmp_path, events.append, lambda *_: None, lambda: None
    )
    nursery.start_soon(applier.run)
    await applier.wait_settled()
    assert type(events[0]) is event
