"""Refuses those of MinIO's variables that restrict or protect something, and that storectl does not enforce.

A variable that only tunes MinIO, or that enables a further way in, is merely named in the log.
Source: the variables of MinIO RELEASE.2025-01-20, and a few of earlier releases.
"""

import re
from collections.abc import Mapping

from cluster.base.errors import ConfigError
from cluster.base.presence import is_visible
from ext.minio.launch.root_user import secret_paths
from ext.minio.launch.variables import OFF_VALUES, ON_VALUES

_KEY_ADVICE = (
    "the store has a master key of its own, so its objects stay readable without this. To keep that key off a single "
    "volume, put the state directory elsewhere with STORECTL_NODE_STATE, after `storectl node move-state` if it "
    "exists. Several volumes hold shares of the key, unless `node start` runs them with [ext.key_server]"
)
# What to do instead, by the name after MINIO_, which may be followed by _ID. Each restricts unless it is off or 0.
_RESTRICTIONS = {
    r"(API_)?OBJECT_MAX_VERSIONS": "limit versions with a lifecycle rule or a quota",
    r"API_REQUESTS_MAX": "set STORECTL_S3_MAX_CONNECTIONS or STORECTL_S3_REQUESTS_PER_KEY",
    r"API_SECURE_CIPHERS": "TLS has Python's default ciphers, and a reverse proxy can offer fewer",
    r"AUDIT_((WEBHOOK|KAFKA)_ENABLE|LOGGER_HTTP_ENDPOINT)": "set STORECTL_AUDIT_WEBHOOK or STORECTL_AUDIT_FILE",
    r"BROWSER_(CONTENT_SECURITY_POLICY|HSTS_SECONDS|REFERRER_POLICY)": "have a reverse proxy set this header",
    r"BROWSER_SESSION_DURATION": "a sign-in to the console lasts 12 hours",
    r"IDENTITY_OPENID_CLAIM_USERINFO": "have the provider put all claims into the ID token",
    r"IDENTITY_OPENID_(VENDOR|KEYCLOAK_ADMIN_URL)": "a person whom the provider disables keeps a session for 12 hours",
    r"INTERFACE": "give the address of that interface with --address and --console-address",
    r"(KMS|SSE)_AUTO_ENCRYPTION": "run `mc encrypt set sse-s3` for each bucket",
    r"(KMS|SSE)_(KES_ENDPOINT|SERVER|VAULT_ENDPOINT|MASTER_KEY|SECRET_KEY(?!_FILE))": _KEY_ADVICE,
    r"(POLICY_PLUGIN|POLICY_OPA|IAM_OPA)_URL": "no external service is asked, so write its rules as policies",
    r"ROOT(DISK|DRIVE)_THRESHOLD_SIZE": "make sure that the drives are mounted before the node starts",
    r"STORAGE_CLASS_(STANDARD|RRS)": "choose the erasure code with STORECTL_NODE_ERASURE, or `storectl layout code`",
    r"(STS_DURATION|IDENTITY_LDAP_STS_EXPIRY)": "clients choose the duration, unless a role limits it",
    r"WORM": "use Object Lock with a default retention",
}
_KEY_FILE = "MINIO_KMS_SECRET_KEY_FILE"
_DEFAULT_KEY_FILE = (
    "kms_master_key"  # MinIO's image sets the variable to this, whether or not the file exists
)
_HARMLESS_VALUES = OFF_VALUES | {"ec:0"}
_ROOT_ACCESS = "MINIO_API_ROOT_ACCESS"
_ROOT_ADVICE = (
    "the root key pair cannot be disabled, so give it a long random password that nobody keeps"
)


def find_restrictions(environment: Mapping[str, str]) -> dict[str, str]:
    """Returns what to do instead of each variable whose restriction would not be in force."""
    restrictions = {
        name: advice
        for name, value in environment.items()
        for pattern, advice in _RESTRICTIONS.items()
        if value
        and value.lower() not in _HARMLESS_VALUES
        and re.fullmatch(f"MINIO_{pattern}(_.+)?", name)
    }
    if (environment.get(_ROOT_ACCESS) or "on").lower() not in ON_VALUES:
        restrictions[_ROOT_ACCESS] = _ROOT_ADVICE
    return restrictions


def refuse_restrictions(environment: Mapping[str, str]) -> None:
    """Raises ConfigError with the name of each restriction that would not be in force, and what to do instead."""
    restrictions = find_restrictions(environment)
    for key_file in secret_paths(environment.get(_KEY_FILE) or _DEFAULT_KEY_FILE):
        if is_visible(key_file):
            restrictions[f"{_KEY_FILE} (the secret {key_file})"] = _KEY_ADVICE
    if restrictions:
        details = "".join(f". {name}: {advice}" for name, advice in sorted(restrictions.items()))
        raise ConfigError(
            f"storectl does not enforce these restrictions, and starts only if you unset them{details}"
        )
