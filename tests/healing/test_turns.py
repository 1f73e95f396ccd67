"""Pieces of repairs run beside each other on an idle node, and one after the other while clients are active."""

import trio

from cluster.drives.background_switch import UpkeepOrders, UpkeepSwitch
from cluster.healing.clients_first import ClientsFirst
from cluster.healing.turns import Turns

LARGE = 1 << 20


async def most_beside(turns: Turns, size: int) -> int:
    """How many of ten pieces ran at the same time."""
    running, most = 0, 0

    async def work() -> None:
        nonlocal running, most
        async with turns.take(size):
            running += 1
            most = max(most, running)
            await trio.sleep(0.01)
            running -= 1

    async with trio.open_nursery() as nursery:
        for _ in range(10):
            nursery.start_soon(work)
    return most


async def test_large_pieces_take_turns_while_clients_are_active(autojump_clock):
    requests = 0
    turns = Turns(ClientsFirst(lambda: requests), UpkeepSwitch(UpkeepOrders()))
    assert await most_beside(turns, LARGE) == 10
    requests += 1
    assert await most_beside(turns, LARGE) == 1
    assert 1 < await most_beside(turns, 1000) < 10
    await trio.sleep(10)
    assert await most_beside(turns, LARGE) == 10


async def test_pieces_keep_the_speed_that_operators_have_set(autojump_clock):
    switch = UpkeepSwitch(UpkeepOrders(mib_per_second=2.0))
    turns = Turns(ClientsFirst(lambda: 0), switch)
    begun = trio.current_time()
    for _ in range(9):
        async with turns.take(LARGE, LARGE):
            pass
    assert trio.current_time() - begun == 4.0
