"""Schemathesis makes requests from `/openapi.json`, and checks the answers against it. SEED chooses them."""

import os
import subprocess
import sys
from pathlib import Path

import pytest


# Making up requests is all computation, so a busy machine takes several times as long.
@pytest.mark.timeout(900)
def test_the_api_does_what_its_description_says(cluster, tmp_path):
    program, config = Path(sys.executable).with_name("schemathesis"), Path(__file__).with_name("schemathesis.toml")
    command = [sys.executable, program, "--no-color", "--config-file", config, "run", f"{cluster.url()}/openapi.json"]
    assert subprocess.call([*command, "--seed", os.environ.get("SEED", "1")], cwd=tmp_path) == 0
