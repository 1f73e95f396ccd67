"""Names the settings of a bucket that AWS has, and that do not exist here."""

from cli.migrate.context import BucketMigration
from cli.migrate.report import Finding
from s3.protocol.xml import Element
from s3.remote import RemoteError

# Each sub-resource, with the element that shows its use, and the text which that has by default.
_SETTINGS = frozendict(
    {
        "abac": ("Status", "Disabled"),
        "accelerate": ("Status", "Suspended"),
        "analytics": ("AnalyticsConfiguration", None),
        "default-storage-class": ("DefaultStorageClass", "STANDARD"),
        "intelligent-tiering": ("IntelligentTieringConfiguration", None),
        "inventory": ("InventoryConfiguration", None),
        "metadataConfiguration": ("MetadataConfigurationResult", None),
        "metadataTable": ("MetadataTableConfigurationResult", None),
        "metrics": ("MetricsConfiguration", None),
        "requestPayment": ("Payer", "BucketOwner"),
    }
)
_UNKNOWN = "This setting does not exist here, and is not copied."
_UNREADABLE = "The source refuses to show this setting. If the bucket has it, it is not copied."
_ANNOTATIONS = (
    "Annotations of objects do not exist here, and no listing shows which objects have any. If your applications use "
    "them, save them as objects first."
)


async def report_aws_settings(bucket: BucketMigration) -> None:
    """Reports those that the bucket uses. Neither storectl nor MinIO has any. Raises RemoteError."""
    source = bucket.run.source

    def report(subject: str, reason: str, *, is_loss: bool) -> None:
        finding = Finding(is_loss=is_loss, reason=reason, bucket=bucket.name, subject=subject)
        bucket.run.report.add(finding)

    if bucket.run.is_from_minio or await source.has_order_keys(bucket.name):
        return
    if await source.is_aws(bucket.name):
        report("annotations", _ANNOTATIONS, is_loss=False)
    for name, (field, default) in _SETTINGS.items():
        try:
            setting = await source.setting(bucket.name, name) or Element("")
        except RemoteError as error:
            if error.is_transient or error.is_general:
                raise
            report(name, _UNREADABLE, is_loss=False)
        else:
            if setting.get(field) not in {None, default}:
                report(name, _UNKNOWN, is_loss=True)


def without_event_hold(setting: Element) -> Element:
    """Returns a configuration of Object Lock without its default event hold."""
    kept = [child for child in setting.children if child.name != "DefaultEventHold"]
    return Element(setting.name, setting.text, [without_event_hold(child) for child in kept])
