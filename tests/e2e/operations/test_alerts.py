"""Each alert is quiet on a healthy cluster and fires at its fault, on 5 nodes and on 20. Promtool runs the rules.

The healthy series are those of real nodes, and so are those of an outage. Other faults change the series of one node.
"""

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
from pathlib import Path

import pytest
import requests
import yaml

from conftest import eventually
from nodes import Nodes

RULES = Path(__file__).parents[3] / "packaging/monitoring/alerts.yml"
PROMTOOL = shutil.which("promtool") or Path(os.environ["NODE_PATH"]).parent / "promtool/promtool"
MINUTES = 100
RISING = f"0+600x{MINUTES}"


def steady(value):
    return f"{value}+0x{MINUTES}"


# What the probe, the backup service, TLS and regions would add, and a node under load. A series of a node is of n1.
OF_OTHERS = {
    'up{job="quorate-probe"}': steady(1),
    'quorate_probe_rounds_total{job="quorate-probe",verdict="kept"}': RISING,
    'quorate_probe_rounds_total{job="quorate-probe",verdict="violation"}': steady(0),
    'up{job="quorate-backup"}': steady(1),
    'quorate_backup_last_success_timestamp_seconds{job="quorate-backup"}': f"0+60x{MINUTES}",
    'quorate_backup_interval_seconds{job="quorate-backup"}': steady(600),
    'quorate_certificate_valid_seconds{job="quorate",instance="n1"}': steady(90 * 86400),
    'quorate_region_lag_seconds{job="quorate",instance="n1",from="eu",to="us"}': steady(0.1),
    'quorate_requests_total{job="quorate",instance="n1",op="load",level="quorum",outcome="ok"}': RISING,
    **{
        f'quorate_{kind}_duration_seconds_bucket{{job="quorate",instance="loaded",le="{bound}"}}': RISING
        for kind in ("request", "commit")
        for bound in (0.01, 10, "+Inf")
    },
}

# The alert, a pattern for the series that its fault changes, and their new values. None: the series are gone.
FAULTS = [
    ("SecondCluster", r'quorate_second_cluster_met\{.*"n1"', steady(1)),
    ("RequestsFail", r'quorate_requests_failed_total\{.*"n1",level="quorum"', f"0+60x{MINUTES}"),
    ("StoreFails", r'quorate_rocksdb_background_errors\{.*"n1"', RISING),
    ("StoreFails", r'quorate_compactions_stopped\{.*"n1"', steady(1)),
    ("StoreFails", r'quorate_rocksdb_writes_stopped\{.*"n1"', steady(1)),
    ("DiskFull", r'quorate_disk_full\{.*"n1"', steady(1)),
    ("BallotUsedTwice", r'quorate_ballots_used_twice_total\{.*"n1"', steady(1)),
    ("PromiseBroken", r'quorate_probe_rounds_total.*"violation"', steady(1)),
    ("ProbeJudgesNothing", r'quorate_probe_rounds_total.*"kept"', steady(7)),
    ("ProbeJudgesNothing", r'up\{job="quorate-probe"', steady(0)),
    ("BackupOld", r"quorate_backup_last_success", steady(0)),
    ("BackupOld", r'up\{job="quorate-backup"', steady(0)),
    ("DiskFillsUp", r'quorate_disk_room_bytes\{.*"n1"', steady(10)),
    ("DiskFillsUp", r'quorate_disk_room_bytes\{.*"n1"', f"900-4x{MINUTES}"),
    ("DamagedFile", r'quorate_damaged_files\{.*"n1"', steady(1)),
    ("HintsDropped", r'quorate_hints_dropped_total\{.*"n1"', RISING),
    ("RegionLags", r"quorate_region_lag_seconds", steady(90)),
    ("ComparisonLate", r'quorate_peer_compared_seconds\{.*"n1",peer="n2"', f"0+60x{MINUTES}"),
    ("ComparisonMissing", r'quorate_peer_compared_seconds\{.*"n1",peer="n2"', None),
    ("HealingWaits", r'quorate_healing_waits\{.*"n1",reason="off"', steady(1)),
    ("Overloaded", r'quorate_overloaded_total\{.*"n1"', RISING),
    ("SlowRequests", r'quorate_request_duration_seconds_bucket.*"loaded",le="0.01"', steady(0)),
    ("SlowDisk", r'quorate_commit_duration_seconds_bucket.*"loaded",le="0.01"', steady(0)),
    ("CertificateExpires", r"quorate_certificate_valid_seconds", steady(86400)),
    ("ReloadRefused", r'quorate_reload_refused\{.*"n1"', steady(1)),
    ("LogDropped", r'quorate_log_lines_dropped_total\{.*"n1"', RISING),
    ("LogDropped", r'quorate_audit_lines_dropped_total\{.*"n1"', RISING),
    ("LoginsRefused", r'quorate_logins_refused_total\{.*"n1"', RISING),
    ("RequestsDenied", r'quorate_requests_denied_total\{.*"n1"', RISING),
    ("OverQuota", r'quorate_over_quota_total\{.*"n1"', RISING),
]
ONE_IS_DEAD = {"NodeDown", "PeerDown", "UnderReplicated"}


def scrape(nodes, size):
    """The series that the rules name, as if they had not changed for a long time. The disks are nearly empty."""
    names, series = set(re.findall(r"quorate_\w+", RULES.read_text())), dict(OF_OTHERS)
    disk = {"quorate_disk_room_bytes": 900, "quorate_disk_size_bytes": 1000}
    for node in range(1, size + 1):
        target = f'job="quorate",instance="n{node}"'
        series[f"up{{{target}}}"] = steady(int(node in nodes.processes))
        text = requests.get(f"http://{nodes.host(node)}:9400/metrics").text if node in nodes.processes else ""
        for name, labels, value in re.findall(r"^(\w+)(?:\{(.*)\})? (\S+)$", text, re.M):
            # Most of the series of requests are zeros, which only take time.
            if name in names and (name != "quorate_requests_total" or 'op="put",level="quorum"' in labels):
                series[f"{name}{{{target}{',' * bool(labels)}{labels}}}"] = steady(disk.get(name, value))
    return series


def check(folder, cases):
    """Each case has a name, its series, and the alerts that fire in the end. No other alert may fire."""
    tests = [
        {
            "name": name,
            "interval": "1m",
            "input_series": [{"series": it, "values": values} for it, values in series.items() if values],
            "promql_expr_test": [{
                "expr": 'group by (alertname) (ALERTS{alertstate="firing"})',
                "eval_time": f"{MINUTES}m",
                "exp_samples": [{"labels": f'{{alertname="Quorate{it}"}}', "value": 1} for it in alerts],
            }],
        }
        for name, series, alerts in cases
    ]
    suite = {"rule_files": [str(RULES)], "evaluation_interval": "5m", "tests": tests}
    (folder / "suite.yml").write_text(json.dumps(suite))
    ran = subprocess.run([PROMTOOL, "test", "rules", folder / "suite.yml"], capture_output=True, text=True)
    assert ran.returncode == 0, ran.stdout + ran.stderr


def test_a_target_that_stops_answering_is_noticed_under_any_job_name(tmp_path):
    def stopped(metric):
        target = '{job="shop/pods",instance="10.0.0.1:9400"}'
        return {f"up{target}": f"1x9 0x{MINUTES}", metric + target: "0x9 stale"}

    def cron_job(succeeded, active):
        times = {"last_schedule_time": 200, "last_successful_time": succeeded, "active": active}
        return {f'kube_cronjob_status_{name}{{cronjob="quorate-backup"}}': steady(it) for name, it in times.items()}

    cases = [
        ("a node", stopped("quorate_disk_full"), ["NodeDown"]),
        ("the backup service", stopped("quorate_backup_interval_seconds"), ["BackupOld"]),
        ("the probe", stopped("quorate_probe_rounds_total"), ["ProbeJudgesNothing"]),
        ("another program", stopped("other_total"), []),
        ("a CronJob that has failed", cron_job(100, 0), ["BackupOld"]),
        ("a CronJob that runs", cron_job(100, 1), []),
        ("a CronJob that has succeeded", cron_job(300, 0), []),
    ]
    check(tmp_path, cases)


@contextlib.contextmanager
def cluster(home, size):
    with Nodes(home, tls=False, started=False) as nodes:
        for node in range(1, size + 1):
            nodes.configure(node, range(1, size + 1))
            nodes.start(node, "--init", "--set=cluster.partitions=32", "--set=peer.heartbeat_timeout=20s")
        nodes.until_ready()
        nodes.run("sync")
        yield nodes


def agreed_safety(nodes):
    """Waits until all nodes know who is down. Their metrics, their console and `status` then have the same figures."""
    eventually(lambda: all(nodes.metric("quorate_peer_up", it) == len(nodes.processes) - 1 for it in nodes.processes))
    node = min(nodes.processes)
    safety = nodes.json("status", node=node, code=None)["safety"]
    assert nodes.run("status", node=node, code=None).startswith(safety["summary"] + "\n")
    eventually(lambda: nodes.http("GET", "/v1/cluster", node=node).json()["safety"] == safety)
    for name in "partitions_under_replicated", "partitions_unavailable", "failures_tolerated":
        assert {nodes.metric(f"quorate_{name}", it) for it in nodes.processes} == {safety[name]}
    for state, fails in ("degraded", {"degraded", "unavailable"}), ("unavailable", {"unavailable"}):
        outcome, code = ("failed", 6) if safety["health"] in fails else ("ok", 0)
        assert nodes.json("status", "--fail-on", state, node=node, code=code)["outcome"] == outcome
    return safety


@pytest.mark.parametrize("size", [5, pytest.param(20, marks=pytest.mark.long)])
def test_each_alert_fires_at_its_fault_and_status_tells_an_outage(tmp_path, size):
    with cluster(tmp_path, size) as nodes:
        safety, healthy = agreed_safety(nodes), scrape(nodes, size)
        assert (safety["health"], safety["partitions"], safety["failures_tolerated"]) == ("healthy", 32, 1)
        cases = [("healthy", healthy, [])]

        first, second, _ = (int(it[1:]) for it in nodes.json("ring", "--key", "cart")["preference_list"])
        nodes.kill(first)
        safety = agreed_safety(nodes)
        assert (safety["health"], safety["failures_tolerated"]) == ("degraded", 0)
        assert 0 < safety["partitions_under_replicated"] < 32
        cases.append(("one node is dead", scrape(nodes, size), ONE_IS_DEAD))

        nodes.kill(second)
        safety, node = agreed_safety(nodes), min(nodes.processes)
        served = nodes.http("GET", "/v1/cluster", node=node).json()["buckets"][0]["available"]["quorum"]
        assert (safety["health"], safety["partitions_unavailable"]) == ("unavailable", 32 - served)
        nodes.run("get", "cart", node=node, code=6)
        cases.append(("two replicas of a key are dead", scrape(nodes, size), ONE_IS_DEAD | {"NoMajority"}))

    for alert, pattern, values in FAULTS:
        changed = {series: values for series in healthy if re.match(pattern, series)}
        assert changed, f"no series for {pattern}"
        cases.append((f"{alert} by {pattern}", healthy | changed, [alert]))
    check(tmp_path, cases)


def test_status_does_not_count_a_paused_node_that_its_peers_have_not_missed_yet(tmp_path):
    with cluster(tmp_path, 3) as nodes:
        nodes.processes[3].send_signal(signal.SIGSTOP)
        command = [os.environ["QUORATE"], "status", "--fail-on", "degraded"]
        ran = subprocess.run(command, env=nodes.environment(node=1), capture_output=True, text=True)
        assert ran.returncode == 6 and "32 of 32 partitions lack a copy" in ran.stdout, ran.stdout + ran.stderr


def test_every_alert_has_a_fault():
    names = {rule["alert"] for rule in yaml.safe_load(RULES.read_text())["groups"][0]["rules"]}
    assert names == {f"Quorate{it}" for it in {alert for alert, _, _ in FAULTS} | ONE_IS_DEAD | {"NoMajority"}}
