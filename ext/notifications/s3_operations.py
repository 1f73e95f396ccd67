"""PutBucketNotificationConfiguration and GetBucketNotificationConfiguration."""

from collections.abc import Sequence
from functools import partial

from cluster.base.errors import UnavailableError
from cluster.objects.model import Bucket, Objects, Resubscribe
from ext.notifications.dialects import EventDialect
from ext.notifications.rules import (
    NOTIFICATIONS,
    NotificationRule,
    NotificationRules,
    notification_xml,
    parse_notification_rules,
    rules_of,
    subscriptions_for,
)
from ext.notifications.targets import TARGETS, may_use
from s3.buckets.settings import BucketSettings, change_settings
from s3.errors import invalid_argument
from s3.operations import BUCKET, S3Operation
from s3.protocol.messages import Response
from s3.protocol.unsupported import BODY_CHECKSUMS
from s3.protocol.xml import xml_response
from s3.request import Context, Parsed, S3Request, find_bucket, parse_fairly

_MAX_BODY_BYTES = 64 * 1024


async def write_notification_rules(
    objects: Objects,
    bucket: Bucket,
    rules: tuple[NotificationRule, ...],
    subscriptions: Resubscribe,
    *,
    instead_of: tuple[NotificationRule, ...] | None = None,
) -> None:
    """Replaces the rules of a bucket and its subscriptions in one step. Every write that begins later obeys them.

    Raises UnavailableError, also if the bucket's rules are no longer `instead_of`.
    """

    def change(settings: BucketSettings) -> BucketSettings:
        if instead_of and NOTIFICATIONS.within(settings) != NotificationRules(instead_of):
            raise UnavailableError(f"the rules of bucket {bucket.name} have changed: try again")
        return NOTIFICATIONS.set_to(NotificationRules(rules) if rules else None)(settings)

    await objects.change_bucket(bucket, change_settings(change), subscriptions)


async def _put_configuration(context: Context, request: S3Request) -> Response:
    dialects = context.contributed(EventDialect)
    body = await request.body().read_all(_MAX_BODY_BYTES)
    rules = await parse_fairly(context, partial(parse_notification_rules, dialects=dialects), body)
    bucket = await find_bucket(request)
    targets = await context.find_registered(TARGETS.name, TARGETS.settings)
    for rule in rules:
        target = targets.get(rule.target)
        # The same answer in each case, so that an account cannot find out which targets others have.
        if target is None or target.kind != rule.kind or not may_use(target, bucket):
            problem = (
                f"There is no target {rule.arn} that the account of this bucket may use. An administrator adds one "
                "with `storectl target add`."
            )
            raise invalid_argument("Queue", rule.arn, problem)
    await write_notification_rules(
        context.objects, bucket, rules, subscriptions_for(rules, dialects)
    )
    return Response(status=200)


async def _get_configuration(_context: Context, request: S3Request) -> Response:
    rules = rules_of(await find_bucket(request))
    return xml_response("NotificationConfiguration", notification_xml(rules))


NOTIFICATION_OPERATIONS: Sequence[S3Operation[Parsed]] = (
    S3Operation(
        "GetBucketNotificationConfiguration",
        "GET",
        BUCKET,
        query="notification",
        action="s3:GetBucketNotification",
        run=_get_configuration,
    ),
    S3Operation(
        "PutBucketNotificationConfiguration",
        "PUT",
        BUCKET,
        query="notification",
        action="s3:PutBucketNotification",
        run=_put_configuration,
        # The header asks not to send a test message, and none is sent.
        accepts=BODY_CHECKSUMS | {"x-amz-skip-destination-validation"},
    ),
)
