"""`storectl top`: shows the current traffic of the cluster, and who causes it."""

import shutil
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import click
import msgspec

from cli.client import call_node
from cli.commands.observe.polling import poll_node
from cli.commands.options import JSON, STATE
from cli.output.console import paragraph, print_warning, show, table
from cli.output.text import format_size, format_time, print_line
from cluster.admin.api.feed import ActiveShare, Activity, GetActivity
from cluster.admin.api.traffic import GetTraffic, TrafficRates, TrafficReport

_OTHER_LINES = 13  # of a report, beside the rows of its four tables
_TRAFFIC_COLUMNS = ("requests/s", "4xx/s", "5xx/s", "in/s", "out/s", "p50", "p99")
_SHARE_COLUMNS = ("requests/s", "errors/s", "in/s", "out/s")


class _Report(msgspec.Struct, frozen=True):
    traffic: TrafficReport
    activity: Activity


@click.command("top")
@click.option(
    "--interval",
    type=click.FloatRange(0.2, 10),
    default=2.0,
    show_default=True,
    metavar="SECONDS",
    help="The time between two reports.",
)
@click.option("--once", is_flag=True, help="Measure for one interval, print one report, and exit.")
@STATE
@JSON
def top(*, interval: float, once: bool, state: Path | None, as_json: bool) -> None:
    """Show the rates, latency and errors of requests, and the busiest clients and buckets, until Ctrl-C."""
    traffic = GetTraffic(seconds=0)
    activity = GetActivity(limit=20)
    report = _Report(call_node(state, traffic), call_node(state, activity))  # starts the counting
    is_screen = sys.stdout.isatty() and not (once or as_json)
    with suppress(KeyboardInterrupt):
        while True:
            if is_screen:
                click.clear()
                _print_report(report, shutil.get_terminal_size().lines - _OTHER_LINES)
            time.sleep(interval)  # noqa: TID251 - a command has no event loop
            ask = call_node if once else poll_node
            report = _Report(ask(state, traffic), ask(state, activity))
            if not is_screen:
                show(report, _print_report, as_json=as_json)
                sys.stdout.flush()
            if once:
                return


def _print_report(report: _Report, rows: int = 1000) -> None:
    """Prints all nodes. The three other tables share what that leaves of `rows`."""
    traffic = report.traffic
    activity = report.activity
    total = traffic.current
    most = max(1, (rows - len(traffic.nodes)) // 3)
    paragraph(
        f"{format_time(traffic.now_ms)} UTC   {total.requests_per_second:,.1f} requests/s   "
        f"in {_rate(total.received_bytes_per_second)}/s   out {_rate(total.sent_bytes_per_second)}/s   "
        f"p99 {_latency(total.p99_seconds)}"
    )
    if silent := sorted({*traffic.unreachable, *activity.unreachable}):
        print_warning(f"the figures lack {', '.join(silent)}, which did not answer")
    print_line()
    nodes = [
        (
            node.node_name,
            *_traffic_cells(node),
            f"{node.cpu_cores:.0%}",
            format_size(node.memory_bytes),
        )
        for node in traffic.nodes
    ]
    table(("node", *_TRAFFIC_COLUMNS, "CPU", "memory"), nodes)
    print_line()
    operations = [(row.operation, *_traffic_cells(row)) for row in traffic.operations[:most]]
    table(("operation", *_TRAFFIC_COLUMNS), operations)
    print_line()
    clients = [
        (client.name, client.remote, *_share_cells(client)) for client in activity.clients[:most]
    ]
    table(("client", "address", *_SHARE_COLUMNS), clients)
    print_line()
    table(
        ("bucket", *_SHARE_COLUMNS),
        [(bucket.name, *_share_cells(bucket)) for bucket in activity.buckets[:most]],
    )


def _traffic_cells(rates: TrafficRates) -> Sequence[str]:
    counts = (
        rates.requests_per_second,
        rates.client_errors_per_second,
        rates.server_errors_per_second,
    )
    return (
        *(f"{count:,.1f}" for count in counts),
        *map(_rate, (rates.received_bytes_per_second, rates.sent_bytes_per_second)),
        *map(_latency, (rates.p50_seconds, rates.p99_seconds)),
    )


def _share_cells(share: ActiveShare) -> Sequence[str]:
    return (
        *(f"{count:,.1f}" for count in (share.requests_per_second, share.errors_per_second)),
        *map(_rate, (share.received_bytes_per_second, share.sent_bytes_per_second)),
    )


def _rate(bytes_per_second: float) -> str:
    return format_size(round(bytes_per_second))


def _latency(seconds: float | None) -> str:
    if seconds is None:
        return "-"
    return f"{seconds:.1f} s" if seconds >= 1 else f"{seconds * 1000:.3g} ms"
