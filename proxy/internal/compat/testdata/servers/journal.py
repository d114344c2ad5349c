"""The storage that the replicas share: one file per key, with one line per edit."""

import os
from pathlib import Path


def append(key, edit):
    """Store an edit, and return the receipt for the client."""
    replica = os.environ["REPLICA"]
    with Path(os.environ["DATA_DIR"], key).open("a") as file:
        file.write(f"{replica} {edit}\n")
    return {"key": key, "edit": edit}
