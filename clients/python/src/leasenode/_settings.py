"""Reads the LEASENODE_* variables by the rules of the CLI.

See "Empty and damaged values" in docs/reference/cli.md. Such a value could silently turn off TLS
or the pin of the cluster. Nothing is repaired, because the user may mean it.
"""

import os
import re

from ._errors import require

SPACE = r"\x20\xa0\u1680\u2000-\u200a\u202f\u205f\u3000"  # Unicode's space separators

# The traces that a file or a template leaves in a value, and what the value must be instead.
DAMAGES = {
    r"[\x00-\x1f\x7f-\x9f]\Z": "free of a final control character, as from CRLF line endings",
    r"\ufeff": "free of a byte order mark: save its file without one",
    r"""^["'“‘]|/"[^/]*"(/|\Z)""": "free of quotes, which files such as Docker's --env-file keep",
    r"[\t\n\f\r ]#|^#[\t\n\f\r ]": "free of a comment, which an environment file keeps",
    rf"^[\t\n\f\r{SPACE}]|[{SPACE}]\Z": "free of white space at its start and end",
    r"\$\{\w|\$\(\w+\)|^~/|(^|/)\$[A-Z_][A-Z0-9_]*(/|\Z)": "free of an unexpanded variable or ~",
}
TRUE = ("1", "t", "T", "true", "True", "TRUE")

DURATION_PART = r"([0-9]+(?:\.[0-9]*)?|\.[0-9]+)(ns|[uµμ]s|ms|s|m|h)"  # a number and its unit
SECONDS_PER_UNIT = {
    "ns": 1e-9,
    "us": 1e-6,
    "µs": 1e-6,  # the micro sign
    "μs": 1e-6,  # the Greek letter
    "ms": 0.001,
    "s": 1,
    "m": 60,
    "h": 3600,
}


def setting(name: str) -> str:
    """Returns LEASENODE_<name>, or "" if it is not set. Raises INVALID if it is empty or damaged."""
    variable = f"LEASENODE_{name}"
    value = os.environ.get(variable)
    if value is None:
        _require_no_misnamed(variable)
        return ""

    checked = value
    if name == "ENDPOINTS":  # line endings and spaces only separate those
        checked = " ".join(re.findall(r"[^,\s\ufeff]+", value))
    require(checked, variable, "unset or have a value, but it is empty")
    if os.environ.get("LEASENODE_LITERAL") not in TRUE:
        for pattern, rule in DAMAGES.items():
            require(not re.search(pattern, checked, re.ASCII), variable, rule)
    return value


def _require_no_misnamed(variable: str) -> None:
    for name in list(os.environ):
        if name.strip("\ufeff \t").removeprefix("export ") == variable:
            rule = f"named exactly so, in a file without a byte order mark, and not {name!a}"
            require(False, variable, rule)


def timeout_setting() -> float | None:
    """Returns LEASENODE_TIMEOUT in seconds, or None if it is not set."""
    text = setting("TIMEOUT")
    if not text:
        return None
    parts = re.findall(DURATION_PART, text)
    seconds = sum(float(number) * SECONDS_PER_UNIT[unit] for number, unit in parts)
    valid = "".join(map("".join, parts)) == text.removeprefix("+") and seconds > 0
    require(valid, "LEASENODE_TIMEOUT", "a positive duration such as 500ms or 1m30s")
    return seconds
