"""Runs and observes the scrub of a drive."""

from cluster.drives.throttle import BackgroundSettings
from tests.support.waiting import until


async def scrub(bench, drive):
    """Requests a full scrub, waits for its end, and returns the number of corruptions found."""
    switch, plan = bench.settings.background, drive._scrubber._checkpoint
    switch.apply(BackgroundSettings(scrub_request=switch.scrub_request + 1))
    await until(lambda: plan.request == switch.scrub_request and (status_of(drive).share == 1))
    return status_of(drive).corruptions


def status_of(drive):
    return drive._scrubber.status()


def count_reads(bench):
    """Records the shard files that the scrubber opens from now on."""
    opened, open_file = [], bench.tools.open_direct

    def noted(path):
        if path.parent != bench.root:
            opened.append(path.name)
        return open_file(path)

    bench.tools.open_direct = noted
    return opened
