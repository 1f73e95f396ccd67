"""Reads the files that people write, such as settings, policies, certificates and secrets.

The functions that read block, and raise ConfigError with a message that names the file and the cause.
"""

import re
import unicodedata
from contextlib import nullcontext
from pathlib import Path
from typing import IO

from cluster.base.errors import ConfigError
from cluster.base.strict_json import parse_json
from cluster.state.durable_files import explain_read_error

MAX_TEXT_BYTES = 4 << 20  # twenty times the usual bundle of certificate authorities
MAX_SECRET_BYTES = 64 << 10
BYTE_ORDER_MARK = "\ufeff"
# Unicode has no names for control characters, and an unfamiliar one for the byte order mark.
_NAMES = {
    BYTE_ORDER_MARK: "a byte order mark (BOM)",
    "\n": "a line break",
    "\r": "a line break",
    "\t": "a tab",
    "\0": "a zero byte (is it UTF-16?)",
}
# Unusual spaces and typographic quotes, as text from a web page or a word processor has them.
_LOOKALIKE = re.compile("[\xa0\u2000-\u200b\u2018-\u201f\u202f\u3000\ufeff]")
TYPOGRAPHIC_QUOTES = re.compile("[\u2018-\u201f].*[\u2018-\u201f]")  # and what they enclose

type InputFile = Path | IO[bytes]


def read_bytes(file: InputFile, most_bytes: int = MAX_TEXT_BYTES) -> bytes:
    """Returns the content of a file, which may be a pipe or a device. One of more than `most_bytes` is refused."""
    try:
        with file.open("rb") if isinstance(file, Path) else nullcontext(file) as stream:
            data = stream.read(most_bytes + 1)
    except OSError as error:
        reason = explain_read_error(error)
        raise ConfigError(f"{name_of_file(file)} cannot be read: {reason}") from error
    except ValueError as error:  # the path has a zero byte
        raise ConfigError(f"{name_of_file(file)!r} cannot be read: {error}") from error
    if len(data) > most_bytes:
        raise ConfigError(
            f"{name_of_file(file)} is larger than the limit of {most_bytes >> 10:,} KiB: is it the right file?"
        )
    return data


def read_text(file: InputFile, most_bytes: int = MAX_TEXT_BYTES) -> str:
    """Returns the text of a file in UTF-8, without a byte order mark, and with line feeds as line breaks."""
    return read_exact_text(file, most_bytes).removeprefix(BYTE_ORDER_MARK)


def read_exact_text(file: InputFile, most_bytes: int) -> str:
    """Like `read_text`, but keeps a byte order mark. It is for a secret that may be in use with that mark."""
    try:
        text = read_bytes(file, most_bytes).decode()
    except UnicodeDecodeError as error:
        raise not_text_error(file) from error
    if "\0" in text:
        raise not_text_error(file)
    return text.replace("\r\n", "\n").replace("\r", "\n")


def read_json_text(file: InputFile) -> str:
    """Like `read_text`, for a file that must be JSON, such as a policy."""
    text = read_text(file)
    if not text.strip():
        raise ConfigError(f"{name_of_file(file)} is empty")
    try:
        parse_json(text)
    except ValueError as error:
        raise ConfigError(
            f"{name_of_file(file)} is not JSON: {error}{hint_at_pasting(text)}"
        ) from error
    return text


def read_secret_file(file: InputFile, *, may_have_lines: bool = False) -> str:
    """Returns the secret in a file as an editor shows it. See `visible_secret`."""
    text = read_text(file, MAX_SECRET_BYTES)
    return visible_secret(text, name_of_file(file), may_have_lines=may_have_lines)


def visible_secret(text: str, source: str, *, may_have_lines: bool = False) -> str:
    """Returns a secret without the invisible characters around it. `source` says where it comes from.

    Raises ConfigError if the rest is empty, is in typographic quotes, or has an invisible character other than a space.
    """
    secret = trim(text)
    if not secret:
        raise ConfigError(f"{source} is empty")
    if TYPOGRAPHIC_QUOTES.fullmatch(secret):
        raise ConfigError(f"{source} has typographic quotes around the secret: remove them")
    check_visible(secret.replace("\n", "") if may_have_lines else secret, source)
    return secret


def trim(text: str) -> str:
    """Removes spaces, line breaks and all other invisible characters from both ends of a text."""
    return text.strip(" " + "".join(filter(_is_invisible, set(text))))


def check_visible(secret: str, source: str) -> None:
    """Raises a ConfigError that names the first invisible character of a secret, other than a space."""
    for character in filter(_is_invisible, secret):
        raise ConfigError(
            f"{source} has {describe_character(character)}, which is invisible but would count: remove it"
        )


def hint_at_pasting(text: str) -> str:
    """Returns a sentence to append to an error of syntax if the text has a character that only looks right, or ""."""
    if found := _LOOKALIKE.search(text.removeprefix(BYTE_ORDER_MARK)):
        line = found.string.count("\n", 0, found.start()) + 1
        return f". Line {line} has {describe_character(found[0])}"
    return ""


def describe_character(character: str) -> str:
    """Returns a phrase such as "the character U+00A0 NO-BREAK SPACE"."""
    description = f"the character U+{ord(character):04X} {unicodedata.name(character, '')}"
    return _NAMES.get(character, description.rstrip())


def name_of_file(file: InputFile) -> str:
    """Returns the path of a file, or "<stdin>"."""
    return str(file if isinstance(file, Path) else getattr(file, "name", "<stdin>"))


def _is_invisible(character: str) -> bool:
    """Returns whether it is a control character, a format character, or a separator other than the space."""
    category = unicodedata.category(character)
    return character != " " and category in {"Cc", "Cf", "Zl", "Zp", "Zs"}


def not_text_error(file: InputFile) -> ConfigError:
    """Returns the error for a file that cannot be decoded."""
    return ConfigError(
        f"{name_of_file(file)} is not UTF-8 text: save it as UTF-8 (PowerShell's `>` writes UTF-16), or restore the "
        "file if its disk has damaged it"
    )
