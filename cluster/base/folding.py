"""The form in which searches compare texts."""

import unicodedata


def fold(text: str) -> str:
    """Returns a text that is the same for all letter cases, and for composed and decomposed accents.

    This is the canonical caseless matching of the Unicode Standard, section 3.13.
    """
    if text.isascii():
        return text.lower()
    decomposed = unicodedata.normalize("NFD", text)
    return unicodedata.normalize("NFD", decomposed.casefold())
