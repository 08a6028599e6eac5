"""What a scraper expects: the media type by which it chooses its parser, and the usual metrics of a process."""

import os
import re
import time
from pathlib import Path

import pytest
import requests

from nodes import Nodes
from resp import PATIENCE


def test_both_addresses_call_their_metrics_openmetrics(tmp_path):
    """Only that format leaves `_total` out of the type and the help of a counter."""
    with Nodes(tmp_path, tls=False) as nodes:
        for answer in nodes.http("GET", "/metrics"), requests.get(f"http://{nodes.host()}:9400/metrics"):
            assert answer.headers["Content-Type"] == "application/openmetrics-text; version=1.0.0; charset=utf-8"
            assert "# TYPE quorate_fsyncs counter\nquorate_fsyncs_total " in answer.text
            names = re.findall(r"^# TYPE (\w+)", answer.text, re.M)
            assert len(names) == len(set(names)) and answer.text.split("# EOF")[1:] == ["\n"]


def test_the_metrics_of_the_process_are_those_that_the_system_tells(tmp_path):
    with Nodes(tmp_path, tls=False) as nodes:
        process = Path(f"/proc/{nodes.processes[1].pid}")
        resident_kib = int(re.search(r"VmRSS:\s*(\d+)", (process / "status").read_text())[1])
        assert nodes.metric("process_resident_memory_bytes") == pytest.approx(resident_kib << 10, rel=0.5)
        assert nodes.metric("process_open_fds") == pytest.approx(len(list((process / "fd").iterdir())), abs=10)
        assert nodes.metric("process_open_fds") < nodes.metric("process_max_fds")
        age = time.time() - nodes.metric("process_start_time_seconds")
        assert 0 < age < 3 * PATIENCE and 0 < nodes.metric("process_cpu_seconds_total") < (age + 1) * os.cpu_count()
        version = nodes.json("status")["nodes"][0]["version"]
        assert f'\nquorate_build_info{{version="{version}"}} 1\n' in nodes.http("GET", "/metrics").text
