"""Dashboard and alerts are current, and name only what a real node has. With REWRITE=1 they are written anew."""

import contextlib
import json
import os
import re
import socket
import subprocess
from pathlib import Path

import pytest
import requests
import yaml

from conftest import eventually
from probe import probing

ROOT = Path(__file__).parents[3]
# What Prometheus adds, and the words of its language that are not followed by a bracket.
OF_PROMETHEUS = {"up", "job", "instance", "sum", "min", "max", "count", "and", "or", "unless"}
OF_KUBERNETES = {f"kube_cronjob_status_{it}" for it in ("active", "last_schedule_time", "last_successful_time")}


def free_address():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"127.0.0.1:{listener.getsockname()[1]}"


@pytest.fixture(scope="module")
def metrics(tmp_path_factory):
    """What one of two nodes with TLS answers to /metrics, after a write and a comparison; then probe and backups."""
    folder, quorate = tmp_path_factory.mktemp("monitoring"), os.environ["QUORATE"]
    addresses = {node: (free_address(), free_address()) for node in ("n1", "n2")}
    members = "".join(
        f'[[cluster.node]]\nid = "{node}"\naddress = "{at}"\nregion = "of-{node}"\n'
        for node, (at, _) in addresses.items()
    )
    subprocess.run([quorate, "cert", "n1=127.0.0.1", "n2=127.0.0.1"], cwd=folder, check=True)
    with contextlib.ExitStack() as stack:
        for node, (_, at) in addresses.items():
            (folder / f"{node}.toml").write_text(
                f'[cluster]\nid = "test"\n{members}[node]\nid = "{node}"\ndata_dir = "{node}"\n'
                f'metrics_address = "{at}"\n[tls]\ndirectory = "tls"\n[peer]\ncompare_every = "1s"\n'
                "[monitor]\nmetrics_by_bucket = true\n"
            )
            command = [quorate, "server", "--init", "--config", f"{node}.toml"]
            stack.callback(stack.enter_context(subprocess.Popen(command, cwd=folder)).terminate)
        put = [quorate, "put", "a", "b", "--certificate", "tls/admin.pem", "--cluster", addresses["n1"][0]]
        late = ["quorate_request_duration_seconds_sum", "quorate_peer_compared_seconds{", "quorate_peer_delay_seconds_"]
        late += ["quorate_region_lag_seconds{", "quorate_bucket_requests_total{"]

        def complete():
            # The client chooses which node coordinates a write.
            put[2] += "a"
            if subprocess.run(put, cwd=folder).returncode == 0:
                text = requests.get(f"http://{addresses['n1'][1]}/metrics").text
                return all(name in text for name in late) and text

        of_node = eventually(complete)
        login, at = ["--certificate=tls/admin.pem", f"--cluster={addresses['n1'][0]}"], free_address()
        command = [quorate, "backup", "create", "backups", "--every=1h", f"--metrics-address={at}", *login]
        stack.callback(stack.enter_context(subprocess.Popen(command, cwd=folder)).terminate)

        def of_backups():
            with contextlib.suppress(requests.ConnectionError):
                return requests.get(f"http://{at}/metrics").text

        with probing(folder, *login) as probe:
            return of_node + probe.metrics() + eventually(of_backups)


def unknown(query, metrics):
    """The metrics, labels and label values of a query that the node does not have."""
    names = set(re.findall(r"(?:quorate|process)_\w+", query))
    samples = [line for line in metrics.splitlines() if re.split("[{ ]", line)[0] in names]
    labels = {pair for line in samples for pair in re.findall(r'(\w+)="(.*?)"', line)}
    query = re.sub(r"\{cronjob=.*?\}", "", query)
    known = {re.split("[{ ]", line)[0] for line in samples} | {label for label, _ in labels}
    words = set(re.findall(r"\b[a-z]\w*\b(?! ?\()", re.sub(r'".*?"|\[.*?\]', "", query)))
    matched = {(label, value) for label, text in re.findall(r'(\w+)=~?"(.*?)"', query) for value in text.split("|")}
    jobs = {("job", f"quorate{it}") for it in ("", "-probe", "-backup")}
    return (words - known - OF_PROMETHEUS - OF_KUBERNETES) | (matched - labels - jobs)


def test_the_files_are_current(metrics, tmp_path):
    folder = ROOT if os.environ.get("REWRITE") else tmp_path
    subprocess.run([ROOT / "scripts/build-monitoring", folder], input=metrics, text=True, check=True)
    for name in ["packaging/monitoring/dashboard.json", "packaging/monitoring/alerts.yml", "docs/reference/alerts.md"]:
        assert (ROOT / name).read_text() == (folder / name).read_text(), "write it anew with REWRITE=1"


def test_alerts_and_panels_name_only_what_exists(metrics):
    rules = yaml.safe_load((ROOT / "packaging/monitoring/alerts.yml").read_text())["groups"][0]["rules"]
    panels = json.loads((ROOT / "packaging/monitoring/dashboard.json").read_text())["panels"]
    queries = [part["expr"] for part in rules + [target for panel in panels for target in panel.get("targets", [])]]
    advised = re.findall(r"`(quorate_\w+)`", (ROOT / "docs/reference/alerts.md").read_text())
    assert len(queries) > 50
    assert not {query: wrong for query in queries if (wrong := unknown(query, metrics))}
    assert not [name for name in advised if f"# TYPE {name} " not in metrics]


def test_a_wrong_metric_label_or_value_is_found(metrics):
    query = 'sum by (peer) (rate(quorate_requests_total{level="most"}[5m])) > quorate_luck'
    assert unknown(query, metrics) == {"peer", ("level", "most"), "quorate_luck"}
