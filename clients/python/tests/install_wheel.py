"""Builds the wheel and installs it in a new virtual environment, without network access.

Only the dependencies that the wheel declares are linked in from this interpreter, so an undeclared
import fails there.
"""

import importlib.metadata
import os
import shutil
import subprocess
import sys
import tempfile
import venv
from pathlib import Path

from packaging.requirements import Requirement


def link_dependencies(distribution, site):
    for requirement in map(Requirement, distribution.requires or []):
        if requirement.marker and not requirement.marker.evaluate({"extra": ""}):
            continue
        dependency = importlib.metadata.distribution(requirement.name)
        names = (dependency.read_text("top_level.txt") or "").split()
        for name in {*names, *(file.parts[0] for file in dependency.files or [])}:
            if not os.path.lexists(site / name):
                (site / name).symlink_to(dependency.locate_file(name))
        link_dependencies(dependency, site)


def main(target):
    os.environ.pop("PYTHONPATH", None)
    with tempfile.TemporaryDirectory() as scratch:
        source = shutil.copytree(Path(__file__).parents[1], Path(scratch, "source"))
        subprocess.run([sys.executable, "-m", "build", "--wheel", "--no-isolation", "--outdir", scratch, source], check=True)
        [wheel] = Path(scratch).glob("*.whl")
        venv.create(target, symlinks=True)
        pip = [sys.executable, "-m", "pip", "--python", target / "bin/python"]
        subprocess.run([*pip, "install", "--no-index", "--no-deps", wheel], check=True)
    [site] = target.glob("lib/*/site-packages")
    assert (site / "leasenode/py.typed").exists()
    [installed] = importlib.metadata.distributions(name="leasenode", path=[str(site)])
    link_dependencies(installed, site)


main(Path(sys.argv[1]))
