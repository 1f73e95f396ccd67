"""Shows the verdict of a chaos run, to people and as data for scripts."""

from typing import Any

from cli.chaos.clients import Felt
from cli.chaos.run import Verdict
from cli.output.console import paragraph, table


def describe(verdict: Verdict) -> dict[str, Any]:
    """The verdict as JSON."""
    return {
        "seed": verdict.seed,
        "seconds": round(verdict.seconds, 1),
        "good": verdict.is_good,
        "operations": dict(verdict.felt.operations),
        "errors": dict(verdict.felt.errors),
        "longest_stall_seconds": round(verdict.felt.longest_seconds, 2),
        "version_operations": dict(verdict.version_outcomes),
        "checked_keys": verdict.objects,
        "lost_or_wrong": [{"key": wrong.key, "found": wrong.found} for wrong in verdict.wrong],
        "faults": [
            {
                "fault": fault.what,
                "target": fault.target,
                "seconds": round(fault.seconds, 1),
                "whole_after_seconds": None if fault.whole_seconds is None else round(fault.whole_seconds, 1),
                "operations": fault.felt.operations.total(),
                "errors": fault.felt.errors.total(),
                "failed_first_attempts": fault.felt.failed_first,
                "longest_stall_seconds": round(fault.felt.longest_seconds, 2),
            }
            for fault in verdict.faults
        ],
    }  # fmt: skip


def show_verdict(verdict: Verdict) -> None:
    """Print the verdict."""
    rows = [
        (
            fault.what,
            f"{fault.seconds:.0f} s",
            "NEVER" if fault.whole_seconds is None else f"{fault.whole_seconds:.0f} s",
            *_columns(fault.felt),
            fault.target,
        )
        for fault in verdict.faults
    ]
    names = ("fault", "lasted", "whole after", "operations", "errors", "stall", "target")
    table(names, rows)
    print()
    felt = verdict.felt
    counts = ", ".join(f"{count} {kind}" for kind, count in sorted(felt.operations.items()))
    paragraph(
        f"operations: {counts}; the longest took {felt.longest_seconds:.1f} s, with its retries"
    )
    paragraph(f"errors that were left after retries: {felt.errors.total()}")
    for what, count in felt.errors.most_common():
        paragraph(f"  {count} × {what}")
    for fault in verdict.faults:
        if fault.is_planned:
            failed = fault.felt.failed_first
            paragraph(f"requests that failed at the first attempt in a {fault.what}: {failed}")
    outcomes = ", ".join(
        f"{n} {outcome}" for outcome, n in sorted(verdict.version_outcomes.items())
    )
    paragraph(f"operations on versions, without retries, checked for linearizability: {outcomes}")
    paragraph(f"acknowledged objects lost or wrong: {len(verdict.wrong)} of {verdict.objects}")
    for wrong in verdict.wrong[:20]:
        paragraph(f"{wrong.key}: {wrong.found}", label="  ", colour="red")
    paragraph(f"seed {verdict.seed}: " + ("passed" if verdict.is_good else "FAILED"))


def _columns(felt: Felt) -> tuple[int, int, str]:
    return felt.operations.total(), felt.errors.total(), f"{felt.longest_seconds:.1f} s"
