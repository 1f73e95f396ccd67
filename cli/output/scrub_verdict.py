"""Prints the verdict of a scrub."""

from cli.output.console import paragraph, print_warning, table
from cli.output.text import format_size, plural, print_line
from cluster.admin.api.healing import ScrubReport
from cluster.admin.api.scrub_verdict import ScrubVerdict

_SHOWN_REPAIRS = 20
_METHOD = (
    "method: each shard and each row was compared with its own checksum; no object was decoded"
)
_OUTCOMES = {
    "scrubbing": "none yet, because the scrub has not ended",
    "repairing": "none yet, because damage is being repaired",
    "intact": "no damage remains in what was verified",
    "lost": "DATA IS LOST; `storectl heal status` says what you can do",
    "incomplete": "no loss was found, but NOT ALL DATA WAS VERIFIED",
}


class JudgedScrub(ScrubReport, frozen=True):
    """A scrub with its verdict, which is null if the node cannot give one now, or the caller may not ask for it."""

    verdict: ScrubVerdict | None = None


def print_verdict(verdict: ScrubVerdict, drive: str) -> None:
    """Prints what was verified, repaired and lost, and last the outcome. `drive` is empty if it covers all drives."""
    print_line()
    shards = "" if verdict.verified_shards is None else f"{verdict.verified_shards:,} shards, "
    size = (
        "an unknown amount"
        if verdict.verified_bytes is None
        else format_size(verdict.verified_bytes)
    )
    paragraph(f"verified: {shards}{size} with parity and metadata")
    paragraph(_METHOD)
    paragraph(f"repaired: {_count_repairs(verdict)}")
    if verdict.repaired:
        shown = verdict.repaired[:_SHOWN_REPAIRS]
        table(("bucket", "key"), [(row.bucket or "-", row.key or "(shared data)") for row in shown])
        if len(shown) < len(verdict.repaired):
            paragraph("and more, which --json lists")
    lost = [(row.bucket, row.key, row.options) for row in verdict.lost]
    lost += [(copy.bucket, copy.key, f"on tier {copy.tier}") for copy in verdict.lost_copies]
    paragraph(f"lost: {plural(len(lost), 'object')}")
    if lost:
        table(("bucket", "key", "version"), lost)
    if verdict.unreadable:
        paragraph(f"unreadable now: {plural(len(verdict.unreadable), 'object')}")
        rows = [(row.bucket, row.key, row.options) for row in verdict.unreadable]
        table(("bucket", "key", "version"), rows)
    for gap in verdict.gaps:
        print_warning(gap)
    paragraph(f"verdict: {_describe_outcome(verdict, drive)}")


def _describe_outcome(verdict: ScrubVerdict, drive: str) -> str:
    if drive and verdict.outcome == "intact":
        return f"no damage remains on drive {drive}; the others were not verified"
    if verdict.unreadable and verdict.outcome == "incomplete":
        return "no loss is proven, but SOME DATA IS UNREADABLE NOW, while drives are absent"
    return _OUTCOMES[verdict.outcome]


def _count_repairs(verdict: ScrubVerdict) -> str:
    count = plural(len(verdict.repaired), "key")
    if verdict.are_all_repaired_shown:
        return count
    if verdict.repaired:
        return f"at least {count}"
    return "not known, because a node has restarted or does not answer"
