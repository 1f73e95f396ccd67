"""A cluster grows by single machines of mixed sizes and then moves to others, while a client works."""

import contextlib

import pytest

from tests.support.e2e.cluster import running_cluster
from tests.support.e2e.commands import holds_shards, json_output
from tests.support.e2e.drive_loss import CRAWL
from tests.support.e2e.ledger import filled_ledger
from tests.support.e2e.moves import (
    begin_retirement,
    crash,
    finish_retirement,
    mounted,
    remove,
    shares_of,
    wait_moving,
    wait_settled,
    wait_until,
)
from tests.support.tier.processes import run

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.long, pytest.mark.mounts]
# The sizes of the drives of each machine, in MiB.
MACHINES = (*[(400, 400)] * 4, (200, 600), *[(600, 600)] * 3)


def check_proportions(node):
    drives, shares = json_output(node, "drive", "list"), shares_of(node)
    total = sum(row["total_bytes"] for row in drives)
    for row in drives:
        assert shares[row["drive"]] == pytest.approx(6 * row["total_bytes"] / total, rel=0.15)


@pytest.mark.parametrize("kills", [False, True], ids=["calm", "kills"])
def test_three_machines_become_four_then_five_then_three_others(tmp_path, kills):
    with contextlib.ExitStack() as stack:
        for machine, sizes in enumerate(MACHINES):
            for number, size in enumerate(sizes, 1):
                stack.enter_context(mounted(tmp_path / f"node{machine}/drive{number}", size))
        cluster = stack.enter_context(running_cluster(tmp_path))
        nodes, ledger = cluster.nodes, stack.enter_context(filled_ledger(cluster.nodes))

        def join(*numbers):
            token = cluster.token(2, "--uses", str(len(numbers)))
            for number in numbers:
                cluster.join(tmp_path / f"node{number}", 2, token, 2)
            cluster.wait_ready(*numbers)
            ledger.use([node for node in nodes if node.process is not None])

        @contextlib.contextmanager
        def disturbed(victim):
            """Throttles the moves that the block causes, so that they cannot end before the kill."""
            run(nodes[2], "heal", "speed", CRAWL)
            yield
            wait_moving(nodes[2])
            if kills:
                crash(cluster, victim)
            run(nodes[2], "heal", "speed", "max")

        def retire(leaving, staying, victim):
            with disturbed(victim):
                names = begin_retirement(staying[0], *leaving)
            for name in names:
                finish_retirement(staying[0], name)
            wait_until(staying[0], lambda: not any(map(holds_shards, leaving)))
            ledger.use(staying)
            for name, node in zip(names, leaving, strict=True):
                remove(staying[0], name)
                node.kill()
            wait_settled(staying[0], 2 * len(staying))

        with ledger.working():
            # The first victim plans the moves, and the second receives the data.
            for number, victim in (3, 0), (4, 4):
                with disturbed(victim):
                    join(number)
                wait_settled(nodes[1], 2 * len(nodes))
                check_proportions(nodes[1])
                ledger.check()

            retire(nodes[:2], nodes[2:], victim=1)
            join(5, 6, 7)
            new = nodes[5:]
            retire(nodes[2:5], new, victim=6)
            ledger.wait_for_progress()
        assert kills or not ledger.failures

        ledger.check_quota()
        ledger.check_events()
        new[0].wait_caught_up()
        new[0].kill()  # from now on, every read needs all shards of the other two machines
        ledger.use(new[1:])
        ledger.check()
