"""Creates a bucket in the target, and carries its settings over."""

from collections.abc import Awaitable, Callable
from functools import partial

from msgspec.structs import replace

from cli.migrate.account_numbers import names_account_number, portable_denials
from cli.migrate.acls import examine_acls
from cli.migrate.attributes import portable_key_id
from cli.migrate.aws_settings import report_aws_settings, without_event_hold
from cli.migrate.context import BucketMigration, Migration
from cli.migrate.provenance import Provenance, setting_digest, weakens_lock
from cli.migrate.report import Finding
from cli.migrate.server import ServerSource
from ext.minio.bucket_policies import translate_bucket_policy
from s3.objects.imports import FIRST_PROVENANCE, SLASHES_HEADER, takes_ids
from s3.policies.conditions import PolicyError
from s3.protocol.xml import Element, document, element
from s3.remote import RemoteError, RemoteRequest, RemoteS3, with_retries

# The sub-resources that are copied. The policy comes last, because it may deny the other changes.
_SETTINGS = (
    "object-lock",
    "encryption",
    "tagging",
    "cors",
    "lifecycle",
    "notification",
    "replication",
    "website",
    "logging",
    "ownershipControls",
    "publicAccessBlock",
    "policy",
)
# These name targets or roles of the source, which mean nothing here.
_NOT_PORTABLE = frozenset({"notification", "replication", "logging"})
_DELETABLE = frozenset(
    {"encryption", "tagging", "cors", "lifecycle", "website", "ownershipControls", "policy"}
)
_GRANTING_OR_EXPIRING = frozenset({"cors", "lifecycle", "website", "policy"})
_BLOCK = "publicAccessBlock"
_CHANGED = (
    "This setting differs, and may have been set or removed in the target on purpose, so it stays as it is. --delete "
    "replaces it."
)
_STRICTER = "This setting is stricter in the target, and stays so. --delete replaces it."
_NUMBERED = (
    "This policy names an account by its number, which would mean the default account here, so it is not copied. A "
    "bucket without a policy gets only the Deny statements that name no number. Write the policy for this store."
)
_IDS_CHANGE = (
    "The target has not finished its upgrade, so null versions and the versions of MinIO get new ids. To keep them, "
    "run `storectl cluster upgrade` there first, and migrate into an empty bucket."
)
_MAY_BE_UNLISTED = (
    "A running MinIO does not list the key a/b if there is also an object or a delete marker a, so such keys are not "
    "copied. If your applications may have written any, stop MinIO and migrate from its directories, too."
)
_UNLIKE_MINIO = {
    "acl": (
        "MinIO ignores ACLs. Here they are stored, and a grant to another account is in force. Public grants are "
        "ignored only while a bucket keeps the setting IgnorePublicAcls."
    ),
    "policy": (
        "A bucket policy that is set after the migration may have the meaning that it has in AWS: "
        "it also decides signed requests, and a Deny of s3:GetObject or s3:DeleteObject does not cover versions. "
        "Check the jobs that set one."
    ),
}


def report_unlike_minio(run: Migration) -> None:
    """Reports how all buckets may differ from those of MinIO, whatever their settings are."""
    for setting, reason in _UNLIKE_MINIO.items():
        _report(run, "", f"{setting} of every bucket", reason, is_loss=False)
    if isinstance(run.source, ServerSource):
        _report(run, "", "keys of every bucket", _MAY_BE_UNLISTED, is_loss=False)


async def prepare_migration(bucket: BucketMigration) -> None:
    """Prepares a bucket for a run that copies only what S3 can express. Raises RemoteError."""
    await prepare_bucket(bucket)
    await _attempt(bucket, "acl", partial(examine_acls, bucket))
    await _attempt(bucket, "settings of AWS", partial(report_aws_settings, bucket))


async def prepare_bucket(bucket: BucketMigration) -> None:
    """Creates a bucket if necessary, and sets versioning and Object Lock as its versions need. Raises RemoteError.

    All other settings follow the objects, because lifecycle rules and policies could interfere with the copying.
    """
    run = bucket.run
    name = bucket.name
    wanted = _status_of(await run.source.setting(name, "versioning"))
    lock = await run.source.setting(name, "object-lock")
    has_lock = lock is not None and lock.get("ObjectLockEnabled") == "Enabled"
    if not (run.is_dry_run or bucket.is_known):
        await _create_bucket(bucket)
    status = _status_of(await _read_target(run, name, "versioning"))
    if not run.is_dry_run and (wanted or status):
        await _prepare_versioning(bucket, status, wanted or status)
    if not run.is_dry_run and has_lock and await _read_target(run, name, "object-lock") is None:
        enabled = document("ObjectLockConfiguration", element("ObjectLockEnabled", "Enabled"))
        await _write(run, name, "object-lock", enabled)
    bucket.is_versioned = bool(wanted or status)
    bucket.has_lock = has_lock
    bucket.has_order_keys = bucket.is_versioned and await run.source.has_order_keys(name)


async def _create_bucket(bucket: BucketMigration) -> None:
    run = bucket.run
    headers = {SLASHES_HEADER: "keep"} if await run.source.keeps_slashes(bucket.name) else {}
    if run.is_whole_store and bucket.provenance is not None:
        headers[FIRST_PROVENANCE] = bucket.provenance.encode()
    try:
        await _call(run.target, RemoteRequest("PUT", bucket.name, headers=headers))
    except RemoteError as error:
        if error.code != "BucketAlreadyOwnedByYou":
            raise


async def _prepare_versioning(bucket: BucketMigration, status: str, wanted: str) -> None:
    run = bucket.run
    name = bucket.name
    headers = bucket.target_headers
    if bucket.is_new:
        headers, _ = await with_retries(partial(run.target.call, RemoteRequest("HEAD", name)))
    bucket.takes_ids = takes_ids(headers)
    if not bucket.takes_ids:
        _report(run, name, "versioning", _IDS_CHANGE, is_loss=False)
        wanted = "Enabled"
    if status == "Enabled" and not run.deletes:
        return  # suspending it would let the null versions be replaced for good
    if status != wanted:
        try:
            await _set_versioning(run, name, wanted)
        except RemoteError as error:
            if error.code != "InvalidBucketState" or status != "Enabled":
                raise
            return  # Object Lock or replication keeps it enabled, which `copy_settings` reports.
    bucket.is_suspended = wanted == "Suspended"


async def copy_settings(bucket: BucketMigration) -> None:
    """Copies the settings of a bucket, and reports those that fail. Raises RemoteError if a server is down."""
    run = bucket.run
    steps = {"versioning": partial(copy_versioning, bucket)}
    steps |= {setting: partial(_copy_setting, bucket, setting) for setting in _SETTINGS}
    if run.is_from_minio:
        steps[_BLOCK] = partial(_ignore_public_acls, run, bucket.name)
    for setting, step in steps.items():
        await _attempt(bucket, setting, step)


async def _attempt(
    bucket: BucketMigration, setting: str, step: Callable[[], Awaitable[None]]
) -> None:
    try:
        await step()
    except RemoteError as error:
        if error.is_general:
            raise
        _report(bucket.run, bucket.name, setting, f"This setting was not copied. {error}")


async def copy_versioning(bucket: BucketMigration) -> None:
    """Suspends the versioning of the target if that of the source is suspended. Raises RemoteError."""
    run = bucket.run
    name = bucket.name
    versioning = await run.source.setting(name, "versioning") or Element("")
    if versioning.get("Status") == "Suspended" and not run.is_dry_run:
        if bucket.takes_ids and not (bucket.is_suspended or run.deletes):
            _report(run, name, "versioning", _STRICTER, is_loss=False)
        else:
            await _set_versioning(run, name, "Suspended")
    if "Enabled" in {versioning.get("MfaDelete"), versioning.get("MFADelete")}:
        _report(run, name, "versioning", "MFA delete does not exist here. Use Object Lock instead.")
    if versioning.all("ExcludedPrefixes") or versioning.get("ExcludeFolders") == "true":
        reason = "Prefixes cannot be excluded from versioning here. Use a lifecycle rule for their old versions."
        _report(run, name, "versioning", reason)


async def _copy_setting(bucket: BucketMigration, setting: str) -> None:
    run = bucket.run
    name = bucket.name
    wanted = await run.source.setting(name, setting)
    if wanted is None and setting not in _DELETABLE:
        return
    if setting in _NOT_PORTABLE and not (setting == "notification" and run.shares_targets):
        _report(run, name, setting, "This setting names other systems, and is not copied.")
        return
    if wanted is not None:
        wanted = await _portable_part(run, name, setting, wanted)
        if wanted is None:
            return
    actual = await _read_target(run, name, setting)
    if setting_digest(wanted) != setting_digest(actual):
        if not await _change(bucket, setting, wanted, actual):
            return
        actual = await _read_target(run, name, setting)
    if (known := bucket.provenance) is not None:
        digests = {**known.settings, setting: setting_digest(actual)}
        bucket.provenance = replace(known, settings=digests)


async def _portable_part(
    run: Migration, name: str, setting: str, original: Element
) -> Element | None:
    """Returns what has the same meaning here, and reports the rest. With None, the target's setting stays."""
    if setting == "object-lock" and (lock := without_event_hold(original)) != original:
        _report(run, name, setting, "A default event hold does not exist here, and is not copied.")
        return lock
    if setting != "policy":
        return original
    policy = await _translate_policy(run, name, original.text) if run.is_from_minio else original
    if policy is None or not names_account_number(policy.text):
        return policy
    if await run.source.has_order_keys(name):  # a storectl gives numbers the same meaning
        return policy
    _report(run, name, setting, _NUMBERED)
    denials = portable_denials(policy.text)
    if denials and await _read_target(run, name, setting) is None:
        return Element(setting, denials)
    return None


async def _change(
    bucket: BucketMigration, setting: str, wanted: Element | None, actual: Element | None
) -> bool:
    """Changes a setting that differs, and returns True, or else reports why it stays."""
    run = bucket.run
    name = bucket.name
    # A setting that only the target has may stand in for one that the source could not read.
    if wanted is None and (bucket.has_gaps or not run.deletes):
        reason = "Only the target has this setting. --delete removes it."
        _report(run, name, setting, reason, is_loss=False)
        return False
    if wanted is None:
        if not run.is_dry_run:
            await _call(run.target, RemoteRequest("DELETE", name, query={setting: ""}))
        return True
    if not (run.deletes or bucket.is_new):
        if setting == _BLOCK:
            wanted = _with_blocks_of(bucket, wanted, actual)
        elif setting == "object-lock":
            if weakens_lock(wanted, actual):
                _report(
                    run, name, setting, _STRICTER, is_loss=weakens_lock(actual or wanted, wanted)
                )
                return False
        elif not _is_untouched(bucket.provenance, setting, actual):
            _report(run, name, setting, _CHANGED)
            return False
    if setting == "policy":
        await _write(run, name, setting, wanted.text.encode())
    elif setting == "lifecycle":
        await _copy_lifecycle(run, name, wanted)
    else:
        await _write(run, name, setting, document(wanted.name, _content_of(wanted)))
    return True


def _is_untouched(known: Provenance | None, setting: str, actual: Element | None) -> bool:
    """Returns whether a setting of the target is as the last run has left it, or cannot have been a restriction."""
    if known is None:
        return actual is None and setting not in _GRANTING_OR_EXPIRING
    return known.settings.get(setting, "") == setting_digest(actual)


def _with_blocks_of(bucket: BucketMigration, wanted: Element, actual: Element | None) -> Element:
    """Returns the blocks of public access that either side has, and reports if the target has more."""
    blocks = {child.name for child in wanted.children if child.text.strip() == "true"}
    own = {child.name for child in (actual or wanted).children if child.text.strip() == "true"}
    if own - blocks:
        _report(bucket.run, bucket.name, _BLOCK, _STRICTER, is_loss=False)
    return Element(wanted.name, children=[Element(name, "true") for name in sorted(blocks | own)])


async def _ignore_public_acls(run: Migration, name: str) -> None:
    """Keeps an upload with a public ACL private, as it is on MinIO. The target's other blocks stay."""
    block = await _read_target(run, name, "publicAccessBlock") or Element("")
    if block.get("IgnorePublicAcls") != "true":
        others = [child for child in block.children if child.name != "IgnorePublicAcls"]
        content = _content_of(Element("", children=others)) + element("IgnorePublicAcls", "true")
        body = document("PublicAccessBlockConfiguration", content)
        await _write(run, name, "publicAccessBlock", body)


async def _translate_policy(run: Migration, name: str, text: str) -> Element | None:
    has_versions = bool(_status_of(await run.source.setting(name, "versioning")))
    try:
        policy = translate_bucket_policy(text, name, has_versions=has_versions)
    except PolicyError as error:
        _report(run, name, "policy", f"This setting was not copied. It cannot be read: {error}")
        return None
    for reason in policy.losses:
        _report(run, name, "policy", reason)
    for reason in policy.notes:
        _report(run, name, "policy", reason, is_loss=False)
    return Element("policy", policy.text)


async def _copy_lifecycle(run: Migration, name: str, original: Element) -> None:
    """Copies all rules that the target accepts. A rule is never copied in part, as it might then expire more."""

    async def write(rules: list[Element]) -> None:
        content = _content_of(Element("", children=rules))
        await _write(run, name, "lifecycle", document("LifecycleConfiguration", content))

    try:
        await write(original.all("Rule"))
    except RemoteError as error:
        if error.status not in {400, 501}:
            raise
    else:
        return
    accepted: list[Element] = []
    for rule in original.all("Rule"):
        try:
            await write([*accepted, rule])
            accepted.append(rule)
        except RemoteError as error:
            if error.status not in {400, 501}:
                raise
            subject = f"lifecycle rule {rule.get('ID') or ''}".strip()
            _report(run, name, subject, f"This rule was not copied. {error}")


def _status_of(versioning: Element | None) -> str:
    """Returns "Enabled", "Suspended", or "" for a bucket that never had versions."""
    if versioning is None:
        return ""
    return versioning.get("Status") or ""


async def _set_versioning(run: Migration, name: str, status: str) -> None:
    body = document("VersioningConfiguration", element("Status", status))
    await _write(run, name, "versioning", body)


async def _read_target(run: Migration, name: str, setting: str) -> Element | None:
    try:
        return await ServerSource(run.target).setting(name, setting)
    except RemoteError as error:
        if run.is_dry_run and error.code == "NoSuchBucket":
            return None
        raise


async def _write(run: Migration, name: str, setting: str, body: bytes) -> None:
    if not run.is_dry_run:
        await _call(run.target, RemoteRequest("PUT", name, query={setting: ""}, body=body))


async def _call(server: RemoteS3, request: RemoteRequest) -> bytes:
    _, body = await with_retries(partial(server.call, request))
    return body


def _content_of(parent: Element) -> str:
    """Formats the children of an element. Only the name of a KMS key is kept."""
    formatted = []
    for child in parent.children:
        if child.children:
            formatted.append(f"<{child.name}>{_content_of(child)}</{child.name}>")
        elif child.name == "KMSMasterKeyID":
            formatted.append(element(child.name, portable_key_id(child.text)))
        else:
            formatted.append(element(child.name, child.text))
    return "".join(formatted)


def _report(run: Migration, name: str, subject: str, reason: str, *, is_loss: bool = True) -> None:
    run.report.add(Finding(is_loss=is_loss, reason=reason, bucket=name, subject=subject))
