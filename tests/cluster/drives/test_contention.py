"""The number of waiting requests includes those that wait only for the CPU, and those of other nodes."""

import trio

from cluster.drives.contention import ClientWaits, NodeLoad, count_competitors


async def test_cached_requests_count_while_they_queue_for_the_event_loop(mock_clock):
    waits = ClientWaits()

    async def client():
        for _ in range(300):
            await waits.note_request()
            mock_clock.jump(0.001)
            await trio.lowlevel.checkpoint()

    await client()
    assert waits.average() == 0
    async with trio.open_nursery() as nursery:
        for _ in range(16):
            nursery.start_soon(client)
    assert 4 < waits.average() < 32


def test_the_clients_of_all_nodes_are_divided_among_the_nodes_that_repair():
    assert count_competitors(0, [NodeLoad(6), NodeLoad(6)]) == 12
    assert count_competitors(0, [NodeLoad(6, is_repairing=True)] * 2) == 4
    assert count_competitors(6, [NodeLoad(0, is_repairing=True)] * 2) == 6
