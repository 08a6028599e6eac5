"""A scraper chooses its parser by the media type of the metrics."""

import re

import requests

from nodes import Nodes


def test_both_addresses_call_their_metrics_openmetrics(tmp_path):
    """Only that format leaves `_total` out of the type and the help of a counter."""
    with Nodes(tmp_path, tls=False) as nodes:
        for answer in nodes.http("GET", "/metrics"), requests.get(f"http://{nodes.host()}:9400/metrics"):
            assert answer.headers["Content-Type"] == "application/openmetrics-text; version=1.0.0; charset=utf-8"
            assert "# TYPE quorate_fsyncs counter\nquorate_fsyncs_total " in answer.text
            names = re.findall(r"^# TYPE (\w+)", answer.text, re.M)
            assert len(names) == len(set(names)) and answer.text.split("# EOF")[1:] == ["\n"]
