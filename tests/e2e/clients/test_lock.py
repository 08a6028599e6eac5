"""`quorate lock` and the processes below it."""

import os
import shutil
import signal
import subprocess

from conftest import PATIENCE


def test_a_command_whose_name_linux_cuts_within_a_letter_is_stopped(cluster, tmp_path):
    """Its entry in /proc is no UTF-8. It was overlooked, and ran on without the lock."""
    (program := tmp_path / "резервная-копия").symlink_to(shutil.which("sh"))
    command = [os.environ["QUORATE"], "lock", "job", "--cluster", cluster.seeds, "--", program, "-c", "echo; read line"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as lock:
        lock.stdout.readline()
        lock.terminate()
        assert lock.wait(PATIENCE) == 128 + signal.SIGTERM
