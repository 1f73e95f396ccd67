"""Text that others have chosen, made safe for a terminal and a log."""


def escaped(text: str) -> str:
    """Escapes control characters, line separators and marks that change the direction of text."""
    if text.isprintable():
        return text
    return "".join(
        char if char.isprintable() else char.encode("unicode_escape").decode() for char in text
    )
