"""The example shop in Rust, built outside the checkout from a git URL. It has tests of its own."""

import re
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]


# `make clients` has compiled its libraries. Without that, this test compiles them.
@pytest.mark.timeout(1200)
def test_the_shop_passes_its_own_tests():
    ran = subprocess.run([ROOT / "scripts/cargo-shop", "test"], capture_output=True, text=True)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    assert re.search(r"test the_books_stay_exact\w+ \.\.\. ok", ran.stdout)
