"""The TLS context of connections to other systems, and the explanation of their failures."""

import ssl
from collections.abc import Iterator

from cluster.base.errors import ConfigError

# The default context has the strict flag. That refuses an authority without a key usage, as
# `openssl req -x509` makes it, which curl and Go accept.
EXCLUDED_FLAGS = ssl.VERIFY_X509_STRICT
# An intermediate authority can be trusted without its root.
INCLUDED_FLAGS = ssl.VERIFY_X509_PARTIAL_CHAIN
_NO_TLS = frozenset({"WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE", "UNKNOWN_PROTOCOL"})


def trust_authorities(pem: str = "") -> ssl.SSLContext:
    """Returns a client's context that trusts these certificates, or those of the system if there are none. Blocking.

    Raises ConfigError for unusable text, and for a private key, because these settings are not stored encrypted.
    """
    if "PRIVATE KEY" in pem:
        raise ConfigError("the CA certificates include a private key: leave it out")
    try:
        context = ssl.create_default_context(cadata=pem or None)
    except (ssl.SSLError, TypeError, ValueError) as error:
        raise ConfigError(f"the CA certificates are not in PEM format: {error}") from error
    context.verify_flags &= ~EXCLUDED_FLAGS
    context.verify_flags |= INCLUDED_FLAGS
    return context


def describe_failure(error: BaseException) -> str:
    """Returns why a connection has failed. Client libraries wrap an error of TLS in others that have no text."""
    causes = list(_causes(error))
    for cause in causes:
        if isinstance(cause, ssl.SSLError) and (reason := getattr(cause, "reason", None)):
            return f"it does not speak TLS: {cause}" if reason in _NO_TLS else str(cause)
    return next(filter(None, map(str, causes)), type(error).__name__)


def _causes(error: BaseException | None) -> Iterator[BaseException]:
    while error is not None:
        yield error
        error = error.__cause__ or error.__context__
