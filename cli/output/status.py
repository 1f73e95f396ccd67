"""Prints the health of the cluster, and the placement of an object."""

from cli.output.console import paragraph, print_warning, short_id, table
from cli.output.drives import print_drives
from cli.output.healing import describe_scrub_age, format_tier_scrub
from cli.output.snapshots import print_snapshot_summary
from cli.output.text import format_duration, format_size, plural, print_line
from cli.output.topology import names_machines, print_nodes
from cluster.admin.api.forks import ForkState
from cluster.admin.api.status import (
    BackupAge,
    ClusterStatus,
    CodeChangeInfo,
    FaultTolerance,
    MoveInfo,
    ObjectPlacement,
    SetHealth,
    SpaceForecast,
)
from cluster.layout.outbound import OUTBOUND_WORK

_LARGEST_PUT = 5 << 30  # S3's limit: a store with this much free space accepts every PUT
_USUAL_FREE_PAGES = 8 << 20  # bytes on a drive
_CODE_STEPS = {
    "widening": "preparing the drives",
    "verifying": "checking that no object has the old code",
    "narrowing": "removing the metadata from the drives that no longer need it",
}


def print_cluster_status(status: ClusterStatus) -> None:
    """Prints the output of `cluster status`."""
    code = status.code if status.has_parity else f"{status.code} (no parity)"
    if (change := status.code_change) is not None:
        code = f"{', '.join(change.former)} to {change.code}".removeprefix(" to ")
    paragraph(f"cluster {status.cluster}   layout epoch {status.epoch}   code {code}")
    if status.fork is not None:
        paragraph(_format_fork(status.fork))
    if status.sign_of_copy is not None:
        paragraph(f"MAY BE A COPY   turned off: {', '.join(OUTBOUND_WORK)}")
    paragraph("ready" if status.ready else f"NOT READY: {status.reason}")
    _print_availability(status)
    print_line()
    print_drives(status.drives, is_summary=True)
    print_line()
    if len(status.nodes) > 1:
        print_nodes(status.nodes)
        print_line()
    paragraph(f"repair queue: {_describe_repairs(status)}")
    if status.moves is not None:
        paragraph(f"moving data: {_describe_moves(status.moves)}")
    if change is not None:
        paragraph(f"changing the code to {change.code}: {format_code_change(change)}")
    if status.catching_up:
        paragraph(
            f"catching up: the metadata of about {plural(status.catching_up, 'recent write')} is on the way to a "
            "busy drive"
        )
    if status.uploads_waiting:
        paragraph(f"at capacity: {plural(status.uploads_waiting, 'upload')} in the queue")
    paragraph(f"space: {_describe_forecast(status.forecast)}")
    _print_other_space(status)
    _print_protection(status)
    paragraph(_describe_versions(status))
    for warning in status.warnings:
        print_warning(warning)
    if (advice := status.code_advice) is not None:
        paragraph(
            f"with the code {advice.code}, the store would {advice.benefit}: `storectl layout code {advice.code}`",
            label="advice: ",
        )


def _print_availability(status: ClusterStatus) -> None:
    paragraph(f"reads: {_describe_reads(status)}")
    paragraph(f"writes: {_describe_writes(status)}")
    if status.tolerates.write_zones is not None:
        paragraph(f"zones: {describe_zone_tolerance(status.tolerates)}")
    health = status.sets[0]
    paragraph(f"drives up: {health.voting} of {health.drives}")


def _describe_forecast(forecast: SpaceForecast | None) -> str:
    if forecast is None:
        return "no forecast, which needs all drives, and the measurement of an earlier day"
    period = format_duration(forecast.measured_days * 86_400)
    if forecast.days_until_full is None:
        return f"the used space has not grown in the last {period}"
    return (
        f"the drives will be full in about {plural(round(forecast.days_until_full), 'day')}, at the rate of the last "
        f"{period} ({format_size(forecast.bytes_per_day)} a day)"
    )


def _print_other_space(status: ClusterStatus) -> None:
    """Prints what takes space on the drives apart from objects, if that is more than usual."""
    if garbage := sum(drive.garbage_bytes or 0 for drive in status.drives):
        paragraph(
            f"garbage: about {format_size(garbage)} of replaced, deleted or abandoned data waits for its removal"
        )
    pages = [drive.reclaimable_bytes or 0 for drive in status.drives]
    if max(pages, default=0) > _USUAL_FREE_PAGES:
        paragraph(f"free index pages: {format_size(sum(pages))} have yet to be returned")
    if status.queues is None:
        paragraph("backlogs of notifications and replication: unknown")
        return
    for backlog in status.queues.backlogs:
        if backlog.changes:
            paragraph(
                f"backlog of {backlog.name}: {plural(backlog.changes, 'change')}, "
                f"about {format_size(backlog.bytes)}, waiting for {format_duration(backlog.oldest_seconds)}"
            )
    if status.queues.unlisted:
        paragraph(f"and {plural(status.queues.unlisted, 'more backlog')}")


def _format_fork(fork: ForkState) -> str:
    """Returns a line that names the parent of a fork, and what is turned off in it."""
    return f"fork of cluster {fork.parent}   turned off: {', '.join(fork.turned_off) or 'nothing'}"


def _print_protection(status: ClusterStatus) -> None:
    scrubs = [drive.scrub for drive in status.drives if drive.set is not None]
    paragraph(describe_scrub_age(status.scrub, scrubs))
    for tier in status.tiers or ():
        paragraph(format_tier_scrub(tier, status.scrub.now_ms))
    print_snapshot_summary(status.snapshots)
    for backup in status.backups or ():
        paragraph(_describe_backup(backup))


def _describe_backup(backup: BackupAge) -> str:
    subject = "the backup of this store" if backup.role == "source" else "the backup in this store"
    age = format_duration(backup.age_seconds)
    if backup.complete_ms is None:
        return f"{subject} has had no complete run since it was begun {age} ago"
    return f"{subject} has completed its last run {age} ago"


def _describe_versions(status: ClusterStatus) -> str:
    versions = sorted({node.version for node in status.nodes if not node.is_excluded})
    line = f"storectl {' and '.join(versions)}"
    if status.supported_level > status.feature_level:
        return f"{line}; `storectl cluster upgrade` finishes the upgrade"
    return line


def _reads(counts: FaultTolerance) -> str:
    return "NO" if counts.read_drives == -1 else "yes"


def _writes(health: SetHealth) -> str:
    if health.can_write:
        return "yes"
    return "OUT OF SPACE" if health.is_full else "NO"


def _describe_reads(status: ClusterStatus) -> str:
    counts = status.tolerates
    unreadable = status.unreadable
    if unreadable.objects:
        least = "at least " if unreadable.may_be_more else ""
        return (
            f"NOT ALL; too few shards can be reached for {least}{plural(unreadable.objects, 'object')} "
            "(`storectl heal status` lists them)"
        )
    if counts.read_drives != -1 and any(tier.lost for tier in status.tiers or ()):
        return "NOT ALL, unless the versions whose copies a tier has lost are restored"
    if counts.read_drives != -1 and not status.has_quorum:
        return (
            "NOT GUARANTEED; without a write quorum, a bucket or an object that was changed around the time of the "
            "fault gets 503"
        )
    if counts.read_drives is None:
        answer = "not known for all objects" if unreadable.may_be_more else "yes"
        return f"{answer}; the fault tolerance is {_describe_unknown(status)}"
    return _reads(counts) + _describe_tolerance(
        status, counts.read_drives, counts.read_disks, counts.read_nodes
    )


def _describe_writes(status: ClusterStatus) -> str:
    counts = status.tolerates
    health = status.sets[0]
    largest = health.largest_object_bytes
    answer = _writes(health)
    if answer == "yes" and largest < _LARGEST_PUT:
        answer = f"limited by free space, the largest object that fits is {format_size(largest)}"
    return answer + _describe_tolerance(
        status, counts.write_drives, counts.write_disks, counts.write_nodes
    )


def _describe_tolerance(
    status: ClusterStatus, drives: int, disks: int | None, nodes: int | None
) -> str:
    if drives < 0:
        return ""
    if drives == 0:
        return "; may fail after the loss of one more drive"
    domain = "machine" if names_machines(status.nodes) else "node"
    or_nodes = f" or {plural(nodes, domain)}" if nodes else ""
    if disks is None or disks == drives:
        return f"; can tolerate the loss of {plural(drives, 'more drive')}{or_nodes}"
    if disks > 0:
        return f"; can tolerate the loss of {plural(disks, 'more disk')}{or_nodes}"
    noun = "directory" if drives == 1 else "directories"
    return f"; can tolerate the loss of {drives} more {noun}{or_nodes}, but not of a shared disk"


def describe_zone_tolerance(counts: FaultTolerance) -> str:
    """Returns how many more zones may fail, for reads and for writes if these differ."""

    def describe(zones: int | None) -> str:
        if zones is None:
            return "have an unknown tolerance"
        if zones < 0:
            return "fail already"
        if zones == 0:
            return "may fail after the loss of one more zone"
        return f"can tolerate the loss of {plural(zones, 'more zone')}"

    reads = describe(counts.read_zones)
    writes = describe(counts.write_zones)
    return f"reads and writes {reads}" if reads == writes else f"reads {reads}; writes {writes}"


def format_code_change(change: CodeChangeInfo) -> str:
    """Returns the step and the progress of a change of the erasure code."""
    progress = change.progress
    if change.step != "recoding":
        text = _CODE_STEPS[change.step]
        return (
            f"{text}; it waits, because {progress.waits_because}"
            if progress.waits_because
            else text
        )
    if progress.left_bytes == 0 and not progress.waits_because:
        return "waiting for uploads that began with the old code"
    return f"rewriting objects, {_describe_moves(progress)}"


def _describe_moves(moves: MoveInfo) -> str:
    if moves.moved_bytes is None or moves.left_bytes is None:
        done = "not measured yet"
    else:
        total = moves.moved_bytes + moves.left_bytes
        done = f"{100 * moves.moved_bytes // max(1, total)}% of about {format_size(total)}"
    if moves.waits_because:
        return f"{done}; it waits, because {moves.waits_because}"
    if moves.seconds_left is None:
        return done
    return f"{done}, done in about {format_duration(moves.seconds_left)}"


def _describe_unknown(status: ClusterStatus) -> str:
    waits_for = status.waits_for or "all drives to answer and to catch up"
    return f"unknown, waiting for {waits_for}"


def _describe_repairs(status: ClusterStatus) -> str:
    shards = status.missing_shards
    if shards is None:
        return _describe_unknown(status)
    return f"{plural(shards, 'shard')} to rebuild" if shards else "empty"


def print_object(placement: ObjectPlacement) -> None:
    """Prints the output of `object inspect`."""
    version = placement.version
    paragraph(
        f"{placement.bucket.name}/{placement.key}   {version.size} bytes   ETag {version.etag}"
    )
    storage = "inline" if version.inline else "sharded"
    if version.external:
        storage = "only in MinIO's files"
    if version.tier is not None:
        relation = "restored from" if placement.parts else "on"
        storage = f"{relation} tier {version.tier} as {version.copy}"
    paragraph(f"storage: {storage}")
    if version.copy_state is not None:
        paragraph(f"the copy on the tier is {version.copy_state}")
    for part in placement.parts:
        paragraph(
            f"part {part.number}: {part.size} bytes, data {part.data_id}, code {part.code}"
            + (", shared" if part.shared else "")
        )
        shards = [
            (
                shard.position,
                short_id(shard.drive),
                "written" if shard.staged_at_commit else "missing",
                shard.state,
            )
            for shard in part.shards
        ]
        table(("pos", "drive", "at upload", "now"), shards)
