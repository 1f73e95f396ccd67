"""Gives an application what an operator would: a bucket, and a key of its own that may do only what it needs."""

import json
import secrets
from collections.abc import Sequence

from tests.support.e2e.node import NodeProcess

OBJECT_ACTIONS = ("s3:GetObject", "s3:PutObject", "s3:DeleteObject")


def declare_application(
    node: NodeProcess, name: str, actions: Sequence[str], prefix: str = ""
) -> tuple[str, str]:
    """Applies a declaration of a bucket and a user called `name`, and returns the user's key pair.

    With `prefix`, the user may use and list only the keys that begin with it, as with the keys of a table's catalog.
    """
    access_key, secret = f"{name}-key", secrets.token_hex(20)
    resources = [f"arn:aws:s3:::{name}", f"arn:aws:s3:::{name}/{prefix}*"]
    statements = [{"Effect": "Allow", "Action": actions, "Resource": resources}]
    if prefix:
        condition = {"StringLike": {"s3:prefix": f"{prefix}*"}}
        statements.append({**statements[0], "Action": "s3:ListBucket", "Condition": condition})
    declaration = {
        "policies": {name: {"Statement": statements}},
        "users": {name: {"policies": [name], "keys": {access_key: {"secret": {"file": "secret"}}}}},
        "buckets": {name: None},
    }
    (node.root / "secret").write_text(secret)
    (node.root / "store.json").write_text(json.dumps(declaration))
    applied = node.storectl("apply", str(node.root / "store.json"))
    assert applied.returncode == 0, applied.stderr
    return access_key, secret
