"""Builds the wheel and installs it in a new virtual environment, without network access.

Only the dependencies that the wheel declares are linked in from this interpreter, so an undeclared
import fails there.
"""

import importlib.metadata
import os
import re
import shutil
import subprocess
import sys
import tempfile
import venv
from pathlib import Path


def link_dependencies(distribution, site):
    """Links the direct and indirect dependencies of distribution into the directory site."""
    # Debian omits requirements from package metadata. So import the direct dependencies, and see
    # which modules that has loaded.
    for requirement in distribution.requires:
        importlib.import_module(re.match(r"\w+", requirement)[0])
    for name, module in list(sys.modules.items()):
        path = Path(getattr(module, "__file__", None) or "")
        path = path.parent if path.stem == "__init__" else path
        is_installed = path.parent.name.endswith("-packages")  # site-packages or dist-packages
        is_top_level = path.name.split(".")[0] == name
        if is_installed and is_top_level:
            (site / path.name).symlink_to(path)


def main(target):
    os.environ.pop("PYTHONPATH", None)
    with tempfile.TemporaryDirectory() as scratch:
        source = shutil.copytree(Path(__file__).parents[1], Path(scratch, "source"))
        subprocess.run(
            [
                sys.executable,
                "-m",
                "build",
                "--wheel",
                "--no-isolation",
                "--outdir",
                scratch,
                source,
            ],
            check=True,
        )
        [wheel] = Path(scratch).glob("*.whl")
        venv.create(target, symlinks=True)
        pip = [sys.executable, "-m", "pip", "--python", target / "bin/python"]
        subprocess.run([*pip, "install", "--no-index", "--no-deps", wheel], check=True)
    [site] = target.glob("lib/*/site-packages")
    assert (site / "leasenode/py.typed").exists()
    [installed] = importlib.metadata.distributions(name="leasenode", path=[str(site)])
    link_dependencies(installed, site)


main(Path(sys.argv[1]))
