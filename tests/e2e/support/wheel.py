"""The wheel of `make wheel`, installed as a user would."""

import atexit
import functools
import os
import shutil
import subprocess
import sys
import tempfile
import venv
from pathlib import Path

TARGET = Path(os.environ.get("CARGO_TARGET_DIR", "target")).resolve()


@functools.cache
def installed_python():
    """The Python of an environment that has the wheel and nothing else."""
    (wheel,) = TARGET.glob("wheels/quorate-*-abi3-*.whl")
    home = Path(tempfile.mkdtemp())
    atexit.register(shutil.rmtree, home)
    venv.create(home, symlinks=True)
    python = home / "bin/python"
    subprocess.run([sys.executable, "-m", "pip", "--python", python, "install", "-q", "--no-index", wheel], check=True)
    return python


def site_packages():
    return str(next(installed_python().parents[1].glob("lib/*/site-packages")))
