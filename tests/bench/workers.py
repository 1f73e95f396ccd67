"""A node of two workers against one, and of four against two.

A shared machine changes its speed within seconds. So all three nodes run, and get many short loads in turn.
"""

import contextlib
import os
import signal
import statistics
import time

import attrs

from tests.bench.core import ALL, KIB, MIB, coded
from tests.bench.measure import family
from tests.bench.report import Row

COUNTS = (1, 2, 4)
LARGE = 16
SMALL = 4000  # in a turn, at most
GET_SECONDS, PUT_SECONDS = 0.7, 1.5


def workers(bench):
    """Rates as ratios. Two cores must be there for two workers, and the load generator shares them."""
    rounds = 4 if bench.quick else 16
    sets = rounds // 4  # of large objects; a single one may lie mostly on one worker
    # In this order: the GETs read what was put.
    loads = {
        "put-4k": (rounds, _put),
        "get-4k": (rounds, lambda node, _: _get(node, "hot-", 1000, 16)),
        "put-16m": (sets, lambda node, n: node.put_many(f"large-{n}-", LARGE, 16 * MIB, 4)),
        "get-16m": (rounds, lambda node, n: _get(node, f"large-{n % sets}-", LARGE, 4)),
    }
    room, fours = len(COUNTS) * sets * coded(LARGE * 16 * MIB), {}
    with contextlib.ExitStack() as stack:
        nodes = {n: stack.enter_context(bench.fresh_node(room, NODE_WORKERS=n)) for n in COUNTS}
        for node in nodes.values():
            node.put_many("hot-", 1000, 4 * KIB)
        for name, (times, load) in loads.items():
            rates, cpu, rss = _load_in_turn(nodes, load, times)
            fours[name] = round(rates[4] / rates[2], 3)
            bench.add(
                Row(
                    row=f"workers.{name}", case=f"{name}, two workers", ops=round(rates[2], 1), cpu_us=cpu[2],
                    rss_mib=rss[2], ratio=round(rates[2] / rates[1], 3), baseline="one worker",
                    note=_describe(rates, cpu),
                )
            )  # fmt: skip
        _replace_workers(bench, nodes[2])
    worst = min(fours, key=fours.get)
    bench.add(
        Row(
            row="workers.four",
            case=f"four workers, {worst}",
            ratio=fours[worst],
            baseline="two workers",
        )
    )


def separate(bench):
    """Four separate nodes against two, all of one worker: what sharing cores costs where no client moves."""
    with contextlib.ExitStack() as stack:
        groups = {}
        for count in (2, 4):
            first, *others = (stack.enter_context(bench.fresh_node()) for _ in range(count))
            groups[count] = attrs.evolve(first, peers=[other.node for other in others])
            groups[count].put_many("hot-", 1000, 4 * KIB)
        rates, cpu, _ = _load_in_turn(groups, _put, 4 if bench.quick else 16)
    bench.add(
        Row(
            row="separate.put-4k", case="put-4k, four separate nodes", ratio=round(rates[4] / rates[2], 3),
            baseline="two separate nodes", note=_describe(rates, cpu),
        )
    )  # fmt: skip


def _load_in_turn(nodes, load, times):
    """Loads each node so many times. Returns their mean rates, their CPU of an operation in µs, and their last RSS."""
    found = {count: [] for count in nodes}
    for number in range(times):
        for count in nodes if number % 2 == 0 else reversed(nodes):
            found[count].append(load(nodes[count], number))
    rates = {n: statistics.mean(one.result.rate for one in found[n]) for n in nodes}
    cpu = {n: round(statistics.mean(one.cpu for one in found[n]) * 1e6) for n in nodes}
    return rates, cpu, {n: found[n][-1].rss for n in nodes}


def _describe(rates, cpu):
    return "; ".join(f"{n}: {rates[n]:.1f}/s, {cpu[n]} µs" for n in rates)


def _replace_workers(bench, node):
    """Kills the workers in turn. One is back when keys of both can be written again."""
    found = []
    for _ in range(4):
        os.kill(family(node.node.process.pid)[1], signal.SIGKILL)  # the older one
        killed = time.perf_counter()
        while not _is_whole(node):
            assert time.perf_counter() < killed + ALL, "the worker does not come back"
        found.append(round(time.perf_counter() - killed, 2))
        time.sleep(1)
    bench.add(
        Row(
            row="workers.replaced", case="a worker is killed; the longest time until it is back",
            seconds=max(found), note=f"all: {found}",
        )
    )  # fmt: skip


def _is_whole(node):
    try:
        for number in range(16):  # on both workers, but for one run in 32,768
            node.ask("PUT", f"/bench/again-{number}", b"again")
    except (AssertionError, OSError):
        return False
    return True


def _put(node, turn):
    """All clients write until the turn is over. With a count for each, its last part would have only a few of them."""
    return node.put_many(f"small-{turn}-", SMALL, 4 * KIB, seconds=PUT_SECONDS)


def _get(node, prefix, count, clients):
    requests = [node.request("GET", f"/bench/{prefix}{n}") for n in range(count)]
    return node.get_again(requests, clients, seconds=GET_SECONDS)
