"""The reasons for which a web identity is not accepted. Their messages contain no secret."""


class WebIdentityError(Exception):
    """The base class of these errors."""


class IdTokenError(WebIdentityError):
    """The token is malformed, forged, or meant for someone else."""


class IdTokenExpiredError(IdTokenError):
    """The token is genuine, but has expired."""


class UnknownSignerError(IdTokenError):
    """No known key has signed the token. The provider may have a new key."""


class NoPolicyError(WebIdentityError):
    """The token is valid, but its claims are granted no policy."""


class ProviderError(WebIdentityError):
    """The provider cannot be reached, or its answer cannot be used. A retry may succeed."""
