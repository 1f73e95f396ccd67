"""What both ends of the backup's path on the S3 port agree on (docs/formats/imports.md)."""

import hmac

BACKUP_ROOT = "_storectl"  # no bucket can have this name
BACKUP_PATH = f"/{BACKUP_ROOT}/".encode()  # the name of an admin operation follows
NONCE_QUERY = "nonce"
KEEPS_RUNS_QUERY = "keeps-runs"  # the commands of version 2.1 lack it
PROOF_HEADER = "x-storectl-proof"


def prove_response(secret: str, nonce: str, body: bytes) -> str:
    """Returns the HMAC by which a client knows that a response to its request is from the holder of its secret.

    Signatures cover only requests. Without TLS, anyone on the path could otherwise have identities encrypted for their
    own key, or add some.
    """
    return hmac.digest(
        secret.encode(), b"storectl backup %s\n%s" % (nonce.encode(), body), "sha256"
    ).hex()
