"""The HTTP gateway and the TypeScript client behind a real nginx, with nothing but `proxy_pass`."""

import gzip
import os
import shutil
import socket
import subprocess
from pathlib import Path

import pytest
import requests

from conftest import eventually, own_network
from resp import PATIENCE
from tarball import installed_package

NGINX = shutil.which("nginx") or Path(os.environ["NODE_PATH"]).parent / "nginx/nginx"

# What a proxy does when the login of its user has run out, by the header that the test sends.
LOGINS = """
    if ($http_x_login = page) { return 200 "<html>Please sign in</html>"; }
    if ($http_x_login = empty) { return 204; }
    if ($http_x_login = redirect) { return 303 $uri; }"""


@pytest.fixture(scope="module")
def proxy(cluster, tmp_path_factory):
    """The URL of nginx."""
    folder, host = tmp_path_factory.mktemp("nginx"), own_network() + "1"
    temporary = "".join(f"{it}_temp_path {it};" for it in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (folder / "nginx.conf").write_text(f"""daemon off; master_process off; pid nginx.pid; events {{}}
        http {{ access_log off; default_type text/html; {temporary}
            server {{ listen {host}:8080; location / {{ {LOGINS} proxy_pass {cluster.url()}; }} }} }}""")

    def is_listening():
        with socket.socket() as probe:
            return probe.connect_ex((host, 8080)) == 0

    with subprocess.Popen([NGINX, "-p", folder, "-c", "nginx.conf", "-e", "nginx.log"]) as process:
        try:
            eventually(is_listening)
            yield f"http://{host}:8080"
        finally:
            process.kill()


@pytest.fixture
def ask(proxy, request):
    """Sends a request about the test's own key."""

    def send(method, data=None, **headers):
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        url = f"{proxy}/v1/kv/default/{request.node.name}?level=linearizable"
        return requests.request(method, url, data=data, headers=headers)

    return send


def test_a_quiet_watch_delivers_each_event_at_once(proxy):
    with requests.get(f"{proxy}/v1/watch?key=quiet", stream=True, timeout=PATIENCE) as watch:
        lines = watch.iter_lines(chunk_size=1)
        assert b"event: up-to-date" in lines
        requests.put(f"{proxy}/v1/kv/default/quiet", "news").raise_for_status()
        assert any(b"news" in line for line in lines)


def test_a_part_or_a_compressed_body_is_refused_and_changes_nothing(ask):
    assert ask("PUT", "0123456789").ok
    assert ask("PUT", "89", Content_Range="bytes 8-9/10").status_code == 400
    assert ask("PUT", gzip.compress(b"x"), Content_Encoding="gzip").status_code == 415
    assert ask("GET").text == "0123456789"


def test_a_read_takes_conditions(ask):
    stale, fresh = (ask("PUT", value).headers["etag"] for value in "ab")
    for condition, status in [
        ({"If_None_Match": fresh}, 304),
        ({"If_None_Match": f"{stale}, W/{fresh}"}, 304),
        ({"If_None_Match": "*"}, 304),
        ({"If_None_Match": stale}, 200),
        ({"If_Match": f"{stale}, {fresh}"}, 200),
        ({"If_Match": "*"}, 200),
        ({"If_Match": stale}, 412),
        ({"If_Match": f"W/{fresh}"}, 412),
    ]:
        answer = ask("GET", **condition)
        assert (answer.status_code, answer.headers.get("etag", fresh)) == (status, fresh), condition


def test_a_write_takes_any_value_or_a_list_of_tags(ask):
    assert ask("PUT", "a", If_Match="*").status_code == 412 and ask("GET").status_code == 404
    stale, fresh = (ask("PUT", value).headers["etag"] for value in "ab")
    for unmet in {"If_Match": f"{stale}, {stale}"}, {"If_Match": f"W/{fresh}"}, {"If_None_Match": fresh}:
        refused = ask("PUT", "c", **unmet)
        assert (refused.status_code, refused.json()["current"]) == (412, [{"value": "b"}]), unmet
    assert ask("PUT", "c", If_Match="*", Idempotency_Key="once").status_code == 400
    assert ask("PUT", "c", If_Match=f"{stale}, {fresh}").status_code == 204 and ask("GET").text == "c"
    assert ask("DELETE", If_Match="*").status_code == 204 and ask("GET").status_code == 404


@pytest.mark.parametrize(("key_bytes", "keys_min"), [(20, 32), (60, 16), (1000, 2)])
def test_a_session_token_is_refused_before_it_outgrows_the_proxy(proxy, key_bytes, keys_min):
    token, count = "new", 0
    while True:
        url = f"{proxy}/v1/kv/default/{count:0{key_bytes}}"
        if not (answer := requests.put(url, "v", headers={"Quorate-Session": token})).ok:
            break
        token, count = answer.headers["quorate-session"], count + 1
    assert answer.status_code == 400 and "for each key" in answer.json()["detail"] and count >= keys_min
    assert requests.get(url).status_code == 404


def test_the_typescript_client(cluster, proxy):
    cluster.create_bucket("fed", "--feed", "1h")
    subprocess.check_call(["node", installed_package() / "proxied.js", proxy])
