"""Handles the admin operations on targets and their dead letters, and reads the gauges of their queues."""

import base64
import hmac
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec
from msgspec.structs import replace

from cluster.access.registries import RegistryEntry
from cluster.admin.service import AdminContext, AdminOperation
from cluster.base.errors import (
    ConfigError,
    NotEmptyError,
    NotFoundError,
    SealedError,
    UnavailableError,
)
from cluster.base.ids import principal_name
from cluster.base.meters import GaugeMeter
from cluster.feed.limit import overflow_counts
from cluster.node.core import Core
from cluster.objects.model import Bucket, Resubscribe
from ext.metrics.status import Sample
from ext.notifications import api
from ext.notifications.dead_letters import DEAD_PREFIX, DeadLetters, drain_queue
from ext.notifications.delivery import TargetStates
from ext.notifications.overflow import count_dropped, forget_dropped
from ext.notifications.rules import PENDING_PREFIX, rules_of
from ext.notifications.s3_operations import write_notification_rules
from ext.notifications.senders.base import DeliveryError, Notification, send_in_time
from ext.notifications.targets import (
    SIGNING_PREFIX,
    TARGETS,
    TargetSecrets,
    check_target,
    close_sender,
    make_sender,
    may_use,
    secrets_of,
)
from s3.objects.lock import date_text

_gauge = partial(GaugeMeter, is_summed=False)
_PENDING = _gauge(
    "notification_pending_events", "Events of the whole cluster that wait for delivery.", "target"
)
_OLDEST = _gauge(
    "notification_oldest_pending_seconds", "The age of the oldest of them, or 0.", "target"
)
_DEAD = _gauge(
    "notification_dead_letters", "Events of the whole cluster that a target has refused.", "target"
)


def target_operations(states: TargetStates) -> list[AdminOperation[Any]]:
    """Returns the operations."""
    return [
        AdminOperation(api.AddTarget, _add),
        AdminOperation(api.CompareTargetSecrets, _compare),
        AdminOperation(api.ListTargets, partial(_list, states)),
        AdminOperation(api.RemoveTarget, _remove),
        AdminOperation(api.ProbeTarget, _probe),
        AdminOperation(api.ListDeadLetters, _list_dead_letters),
        AdminOperation(api.ReplayDeadLetters, _take_dead_letters),
        AdminOperation(api.DiscardDeadLetters, _take_dead_letters),
    ]


async def sample_targets(core: Core) -> Sequence[Sample]:
    """Returns the gauges of all targets. Raises UnavailableError."""
    entries = await core.registries.of(TARGETS).all()
    samples: list[Sample] = []
    for target in await _describe_queues(core, list(entries.values())):
        labels = (target.name,)
        samples += [
            (_PENDING, labels, target.pending),
            (_OLDEST, labels, target.oldest_seconds),
            (_DEAD, labels, target.dead_letters),
        ]
    return samples


async def _add(context: AdminContext, request: api.AddTarget) -> api.AddedTarget:
    core = context.node.core
    name = request.target
    settings = request.settings
    secrets = TargetSecrets(request.token, request.signing_secret)
    await core.runtime.offload(partial(check_target, settings, secrets))
    settings = replace(settings, accounts=await core.directory.account_ids(settings.accounts))
    old = (await core.registries.of(TARGETS).read()).get(name) if request.replace else None
    if old is not None:
        await _check_replacement(core, old, settings)
        with suppress(SealedError):  # the master key has been replaced
            kept = secrets_of(core, old).signing_secret
            secrets = replace(secrets, signing_secret=secrets.signing_secret or kept)
    generated = None
    if settings.kind == "webhook" and not secrets.signing_secret:
        generated = SIGNING_PREFIX + base64.b64encode(core.runtime.rng.randbytes(32)).decode()
    url, _, query = settings.url.partition("?")
    secrets = replace(secrets, query=query, signing_secret=generated or secrets.signing_secret)
    await core.registries.of(TARGETS).put(
        name,
        replace(settings, url=url),
        msgspec.json.encode(secrets).decode(),
        may_replace=request.replace,
    )
    return api.AddedTarget(api.target_arn(name, settings.kind), generated)


async def _compare(context: AdminContext, request: api.CompareTargetSecrets) -> list[str]:
    core = context.node.core
    stored = TargetSecrets()
    if entry := (await core.registries.of(TARGETS).read()).get(request.target):
        with suppress(SealedError):  # the master key has been replaced
            stored = secrets_of(core, entry)
    return [
        field
        for field, secret in msgspec.structs.asdict(stored).items()
        if not hmac.compare_digest(secret.encode(), getattr(request, field).encode())
    ]


async def _check_replacement(
    core: Core, old: RegistryEntry[api.TargetSettings], new: api.TargetSettings
) -> None:
    if new.kind != old.settings.kind:
        raise ConfigError(
            f"target {old.name} is of the kind {old.settings.kind}, which is part of its ARN: add another target"
        )
    async for bucket in core.store.iterate_buckets():
        if old.name in _targets_of(bucket) and not may_use(new, bucket):
            raise ConfigError(
                f"bucket {bucket.name} uses target {old.name}: allow its account {bucket.owner}, or remove its rule"
            )


async def _list(
    states: TargetStates, context: AdminContext, request: api.ListTargets
) -> list[api.TargetInfo]:
    core = context.node.core
    entries = list((await core.registries.of(TARGETS).all()).values())

    async def report_problems() -> list[api.TargetInfo]:
        return [replace(_describe(entry), problem=states.problem_of(entry)) for entry in entries]

    if context.caller.via or not entries:
        return await report_problems()
    answers, _ = await context.ask_nodes(request, report_problems)
    problems: dict[str, str] = {}
    for node, targets in answers.items():
        where = f" (on node {node})" if len(core.layout.nodes) > 1 else ""
        problems |= {target.name: target.problem + where for target in targets if target.problem}
    users = await _find_users(core)
    return [
        replace(
            target,
            buckets=users.get(target.name, []),
            problem=problems.get(target.name) if target.pending else None,
        )
        for target in await _describe_queues(core, entries)
    ]


def _describe(entry: RegistryEntry[api.TargetSettings]) -> api.TargetInfo:
    arn = api.target_arn(entry.name, entry.settings.kind)
    accounts = tuple(map(principal_name, entry.settings.accounts))
    return api.TargetInfo(
        name=entry.name,
        arn=arn,
        settings=replace(entry.settings, accounts=accounts),
        buckets=[],
        pending=0,
        oldest_seconds=0,
        dead_letters=0,
        problem=None,
    )


async def _describe_queues(
    core: Core, entries: Sequence[RegistryEntry[api.TargetSettings]]
) -> list[api.TargetInfo]:
    if not entries:
        return []
    pending = await core.feed.backlog(PENDING_PREFIX)
    dead = await core.feed.backlog(DEAD_PREFIX)
    overflows = await overflow_counts(core.registers).read()
    return [
        replace(
            _describe(entry),
            pending=pending.of(PENDING_PREFIX + entry.name).changes,
            oldest_seconds=(pending.as_of_ms - pending.high_water_ms(PENDING_PREFIX + entry.name))
            / 1000,
            dead_letters=dead.of(DEAD_PREFIX + entry.name).changes,
            dropped=count_dropped(overflows, entry.name),
        )
        for entry in entries
    ]


async def _remove(context: AdminContext, request: api.RemoveTarget) -> None:
    core = context.node.core
    name = request.target
    entry = await core.registries.of(TARGETS).find(name)
    if request.force:
        async for bucket in core.store.iterate_buckets():
            if name in _targets_of(bucket):
                await _remove_rules(core, bucket, name)
        # A later target with the same name must not get these events.
        for queue in PENDING_PREFIX + name, DEAD_PREFIX + name:
            _, is_complete = await drain_queue(core, queue, lambda _: True)
            if not is_complete:
                raise UnavailableError("there are more events to remove: repeat the command")
    elif users := (await _find_users(core)).get(name):
        names = ", ".join(users)
        raise NotEmptyError(f"target {name} is used by {names}: remove their rules, or use --force")
    else:
        (queues,) = await _describe_queues(core, [entry])
        if queues.pending or queues.dead_letters:
            raise NotEmptyError(
                f"target {name} has undelivered events ({queues.pending} pending, {queues.dead_letters} dead "
                "letters): deliver them, or use --force"
            )
    await forget_dropped(core, name)
    await core.registries.of(TARGETS).remove(name)


async def _remove_rules(core: Core, bucket: Bucket, target: str) -> None:
    before = rules_of(bucket)
    others = tuple(rule for rule in before if rule.target != target)
    queues = {PENDING_PREFIX + rule.target for rule in others}
    subscriptions = tuple(
        subscription for subscription in bucket.subscriptions if subscription.subscriber in queues
    )
    kept = Resubscribe(PENDING_PREFIX, subscriptions)
    with suppress(NotFoundError):
        await write_notification_rules(core.store, bucket, others, kept, instead_of=before)


async def _find_users(core: Core) -> dict[str, list[str]]:
    """Returns the names of the buckets whose rules name each target."""
    users: dict[str, list[str]] = {}
    async for bucket in core.store.iterate_buckets():
        for target in _targets_of(bucket):
            users.setdefault(target, []).append(bucket.name)
    return users


def _targets_of(bucket: Bucket) -> set[str]:
    return {rule.target for rule in rules_of(bucket)}


async def _probe(context: AdminContext, request: api.ProbeTarget) -> None:
    """Sends the message of "Event message structure" in the Amazon S3 User Guide, which names no bucket here."""
    core = context.node.core
    entry = await core.registries.of(TARGETS).find(request.target)
    now_ms = core.runtime.wall_ms()
    core.outbound.require("notifications")
    message_id = core.runtime.rng.randbytes(16).hex()
    document = {
        "Service": "Amazon S3",
        "Event": "s3:TestEvent",
        "Time": date_text(now_ms),
        "Bucket": "",
        "RequestId": message_id,
        "HostId": message_id,
    }
    message = Notification(message_id, "", msgspec.json.encode(document))
    try:
        sender = await make_sender(core, entry)
        try:
            await send_in_time(sender, message, now_ms / 1000)
        finally:
            await close_sender(sender)  # noqa: ASYNC102 - it shields itself
    except DeliveryError as error:
        raise UnavailableError(f"target {entry.name}: {error}") from error


async def _list_dead_letters(
    context: AdminContext, request: api.ListDeadLetters
) -> list[api.DeadLetter]:
    core = context.node.core
    await core.registries.of(TARGETS).find(request.target)
    return await DeadLetters(core, request.target).peek(request.limit)


async def _take_dead_letters(
    context: AdminContext, request: api.ReplayDeadLetters | api.DiscardDeadLetters
) -> api.DeadLettersTaken:
    core = context.node.core
    replay = isinstance(request, api.ReplayDeadLetters)
    await core.registries.of(TARGETS).find(request.target)
    return await DeadLetters(core, request.target).take(
        request.ids, request.before_ms, replay=replay
    )
