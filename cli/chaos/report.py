"""Presents the result of a chaos run, as text or JSON."""

from typing import Any

from cli.chaos.clients import ClientStats
from cli.chaos.run import Verdict
from cli.output.console import paragraph, table


def describe(verdict: Verdict) -> dict[str, Any]:
    """Returns the verdict as a JSON object."""
    return {
        "seed": verdict.seed,
        "seconds": round(verdict.seconds, 1),
        "good": verdict.is_good,
        "operations": dict(verdict.stats.operations),
        "errors": dict(verdict.stats.errors),
        "longest_stall_seconds": round(verdict.stats.longest_seconds, 2),
        "version_operations": dict(verdict.version_outcomes),
        "checked_keys": verdict.objects,
        "lost_or_wrong": [{"key": wrong.key, "found": wrong.found} for wrong in verdict.wrong],
        "faults": [
            {
                "fault": fault.what,
                "target": fault.target,
                "seconds": round(fault.seconds, 1),
                "whole_after_seconds": None
                if fault.whole_seconds is None
                else round(fault.whole_seconds, 1),
                "operations": fault.stats.operations.total(),
                "errors": fault.stats.errors.total(),
                "failed_first_attempts": fault.stats.first_errors.total(),
                "longest_stall_seconds": round(fault.stats.longest_seconds, 2),
            }
            for fault in verdict.faults
        ],
    }


def show_verdict(verdict: Verdict) -> None:
    """Prints the verdict as text."""
    rows = [
        (
            fault.what,
            f"{fault.seconds:.0f} s",
            "NEVER" if fault.whole_seconds is None else f"{fault.whole_seconds:.0f} s",
            *_columns(fault.stats),
            fault.target,
        )
        for fault in verdict.faults
    ]
    names = ("fault", "lasted", "recovered in", "operations", "errors", "stall", "target")
    table(names, rows)
    print()
    stats = verdict.stats
    counts = ", ".join(f"{count} {kind}" for kind, count in sorted(stats.operations.items()))
    paragraph(
        f"operations: {counts}; the longest took {stats.longest_seconds:.1f} s, with its retries"
    )
    paragraph(f"errors that persisted after retries: {stats.errors.total()}")
    for what, count in stats.errors.most_common():
        paragraph(f"  {count} × {what}")
    for fault in verdict.faults:
        if fault.is_planned:
            failed = fault.stats.first_errors.total()
            paragraph(f"requests that failed at the first attempt in a {fault.what}: {failed}")
            for what, count in fault.stats.first_errors.most_common():
                paragraph(f"  {count} × {what}")
    outcomes = ", ".join(
        f"{times} {outcome}" for outcome, times in sorted(verdict.version_outcomes.items())
    )
    paragraph(f"operations on versions, without retries, checked for linearizability: {outcomes}")
    paragraph(
        f"keys checked: {verdict.objects}; lost or wrong objects, and other violations: {len(verdict.wrong)}"
    )
    for wrong in verdict.wrong[:20]:
        paragraph(f"{wrong.key}: {wrong.found}", label="  ", colour="red")
    paragraph(f"seed {verdict.seed}: " + ("passed" if verdict.is_good else "FAILED"))


def _columns(stats: ClientStats) -> tuple[int, int, str]:
    return stats.operations.total(), stats.errors.total(), f"{stats.longest_seconds:.1f} s"
