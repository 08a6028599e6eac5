"""The console in headless Chromium, against real clusters. NODE_PATH says where the npm package axe-core is."""

import contextlib
import http.server
import os
import pathlib
import re
import shutil
import subprocess
import threading
import urllib.parse

import pytest
import requests
from conftest import PATIENCE, demo, eventually
from playwright.sync_api import expect, sync_playwright
from regional import cut_off, regional

HOSTILE = "<img src=x onerror=window.attacked=1>"

expect.set_options(timeout=PATIENCE * 1000)


@pytest.fixture(scope="module")
def browser():
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=shutil.which("chromium"))


@pytest.fixture
def noisy_page(browser):
    """A page whose requests may fail. Its scripts may not."""
    with browser.new_context(viewport={"width": 1280, "height": 800}) as context:
        context.set_default_timeout(PATIENCE * 1000)
        page, errors = context.new_page(), []
        page.on("pageerror", lambda error: errors.append(error))
        yield page
        assert errors == []


@pytest.fixture
def page(noisy_page, cluster):
    """The console of a healthy cluster. It must log nothing, and ask no other host."""
    page, complaints = noisy_page, []
    heal(cluster)
    page.on("console", lambda message: complaints.append(message.text))
    page.on("request", lambda request: request.url.startswith(cluster.url()) or complaints.append(request.url))
    page.goto(cluster.url())
    yield page
    assert complaints == []
    assert page.get_by_role("alert").inner_text() == ""


def call(cluster, method, path, body=None, headers=None):
    """Tries again while nothing is applied: a node may be taken for down just after a short cut has healed."""

    def answered():
        response = requests.request(method, cluster.url() + path, data=body, headers=headers, timeout=PATIENCE)
        return [] if response.status_code == 503 else [response]

    [response] = eventually(answered)
    assert response.ok, response.text
    return response


def fetch(cluster, path):
    return call(cluster, "GET", path).json()


def put(cluster, key, value, level="all", context=None, media_type="text/plain"):
    """Returns the context of the write."""
    path = f"/v1/kv/default/{urllib.parse.quote(key, safe='')}?level={level}"
    headers = {"Content-Type": media_type, **({"Quorate-Context": context} if context else {})}
    return call(cluster, "PUT", path, value, headers).headers["Quorate-Context"]


def heal(cluster):
    eventually(lambda: not call(cluster, "DELETE", "/v1/faults").json()["silent"])
    eventually(lambda: all(cluster.is_ready("all", node) for node in (1, 2, 3)))


def click(page, name, role="button"):
    page.get_by_role(role, name=name).click()


def check_looks(page):
    """Nothing is wider than the window, and axe finds nothing."""
    if not page.evaluate("'axe' in window"):
        page.evaluate(pathlib.Path(os.environ["NODE_PATH"], "axe-core/axe.min.js").read_text())
    # The themes differ in colours only, so the other rules run once.
    colours = {"runOnly": ["color-contrast", "link-in-text-block"]}
    for theme, width, rules in [("dark", 1920, colours), ("light", 1280, {})]:
        page.emulate_media(color_scheme=theme)
        page.set_viewport_size({"width": width, "height": 800})
        expect(page.locator("html")).to_have_attribute("data-theme", theme)
        eventually(lambda: page.locator("html").evaluate("root => root.scrollWidth <= root.clientWidth"))
        options = {"resultTypes": ["violations"], **rules}
        violations = page.evaluate("async options => (await axe.run(options)).violations", options)
        assert [(rule["id"], node["html"]) for rule in violations for node in rule["nodes"]] == []


def test_a_cut_shows_on_every_page_and_the_levels_differ(page):
    expect(page.locator("#health-all")).to_contain_text("All 256 partitions")
    click(page, "Faults", "link")
    click(page, "Start workload")
    story = page.locator("#story")
    expect(story).to_contain_text("fresh values")
    page.locator("#link-n1-n3 .disc").click()
    expect(story).to_contain_text("The link between n1 and n3 is cut.")
    page.locator("#link-n2-n3 .disc").click()
    expect(story).to_contain_text(re.compile("n3 is cut off.*one still answers.*linearizable refuses? reads on n3"))
    expect(page.locator("#lane-one-read-n3 .latest")).to_contain_text("stale")
    expect(page.locator("#lane-linearizable-read-n3 .latest")).to_have_text("refused")
    expect(page.locator("#lane-linearizable-read-n2 .latest")).to_contain_text("fresh")
    check_looks(page)

    click(page, "Overview", "link")
    expect(page.locator("#health-all")).to_contain_text("0 of 256 partitions: n1 cannot reach n3")
    expect(page.locator("#health-quorum")).to_contain_text("All 256 partitions")
    expect(page.locator(".lede")).to_contain_text("256 of 256 partitions lack a copy, and the cluster has no node")
    expect(page.locator("#advice li").first).to_contain_text("Mend the network")
    expect(page.get_by_role("row", name="linearizable")).to_contain_text("≤")
    check_looks(page)

    click(page, "Ring", "link")
    expect(page.locator("#partition")).to_contain_text("waits for n3")
    check_looks(page)

    click(page, "Faults", "link")
    click(page, "Heal all links")
    expect(story).to_contain_text("Nothing is broken.")
    expect(page.locator("#lane-one-read-n3 .latest")).to_contain_text("fresh")
    click(page, "Stop workload")
    expect(story).to_contain_text("Start the workload")


def test_a_partition_is_chosen_by_pointer_or_keyboard(page):
    click(page, "Ring", "link")
    wheel = page.locator("#wheel")
    side = wheel.bounding_box()["width"]
    wheel.click(position={"x": side / 2 - 2.5, "y": side * 0.94})
    expect(page.locator("#partition h2")).to_have_text("Partition 128")
    page.get_by_role("slider").press("ArrowRight")
    expect(page.locator("#partition h2")).to_have_text("Partition 129")


def test_activity_shows_the_largest_key_and_the_disks(page, cluster):
    cluster.connect()("SET", "<b>video", "v" * 1_000_000)
    click(page, "Activity", "link")
    expect(page.locator("#largest-keys")).to_contain_text("<b>video")
    expect(page.locator("#disks tbody tr")).to_have_count(3)
    check_looks(page)


def test_activity_shows_the_reads_that_were_checked_for_staleness(page, cluster):
    reader = cluster.connect("redis_one")
    click(page, "Activity", "link")
    eventually(lambda: [reader("GET", "seat") for _ in range(100)] and page.locator("#stale tbody tr").count())
    expect(page.locator("#stale tbody")).to_contain_text("default")
    check_looks(page)


def test_the_chosen_theme_is_remembered(page):
    click(page, "Colours: auto")
    click(page, "Colours: light")
    page.reload()
    expect(page.locator("html")).to_have_attribute("data-theme", "dark")


def test_a_hidden_tab_gives_its_connections_back(page):
    def set_hidden(value):
        page.evaluate("value => void Object.defineProperty(document, 'hidden', {value, configurable: true})", value)
        page.dispatch_event("html", "visibilitychange")

    click(page, "Faults", "link")
    click(page, "Start workload")
    expect(page.locator("#lanes")).to_be_visible()
    for hidden, event in [(True, "requestfailed"), (False, "request")]:
        with page.expect_event(event, lambda request: "/events" in request.url):
            with page.expect_event(event, lambda request: "/workload" in request.url):
                set_hidden(hidden)


@contextlib.contextmanager
def other_site(folder):
    def handler(*arguments):
        return http.server.SimpleHTTPRequestHandler(*arguments, directory=folder)

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def test_a_page_of_another_origin_cannot_write_a_key(noisy_page, cluster, tmp_path):
    # The browser sends the POST without asking the node first.
    attack = """node => Promise.allSettled([
        fetch(`${node}/v1/kv/default/foreign-put`, {method: "PUT", body: "x"}),
        fetch(`${node}/v1/batch`, {method: "POST", mode: "no-cors",
            body: JSON.stringify({operations: [{op: "put", key: "foreign-post", value: "x"}]})}),
    ])"""

    def keys_written_from(origin):
        noisy_page.goto(origin)
        noisy_page.evaluate(attack, cluster.url())
        return len(fetch(cluster, "/v1/kv/default?prefix=foreign")["items"])

    with other_site(tmp_path) as site:
        assert keys_written_from(site) == 0
    assert keys_written_from(cluster.url()) == 2


def test_a_stored_page_does_not_run_as_the_console(noisy_page, cluster):
    put(cluster, "page", b"<h1>stored</h1><script>window.attacked = 1</script>", "quorum", media_type="text/html")
    noisy_page.goto(f"{cluster.url()}/v1/kv/default/page")
    assert noisy_page.inner_text("h1") == "stored"
    assert noisy_page.evaluate("[window.attacked, window.origin]") == [None, "null"]


def test_the_keyboard_makes_faults_and_keeps_its_focus(page):
    page.get_by_role("link", name="Faults").press("Enter")
    page.get_by_role("button", name="Start workload").press("Enter")
    page.get_by_role("button", name="Heal all links").press("Tab")
    for key, state in [("s", "slow, +200 ms"), ("s", "working"), ("Enter", "cut"), ("c", "working")]:
        page.keyboard.press(key)
        expect(page.locator(":focus")).to_have_accessible_name(f"Link n1 to n2: {state}")
    page.get_by_role("button", name="Node n3").press("p")
    expect(page.locator("h1")).to_contain_text("n3 is paused")
    expect(page.locator("#lane-one-read-n3 .sign.refused")).to_be_visible()
    expect(page.locator("#node-n3")).to_be_focused()


def faults_of(cluster):
    return {(it["from"], it["to"]): (it["cut"], it["delay_ms"]) for it in fetch(cluster, "/v1/faults")["links"]}


@pytest.mark.parametrize("target", ["#link-n1-n3 .disc", "#node-n3 .disc"])
@pytest.mark.parametrize("tools", [("Cut", "Slow"), ("Slow", "Cut")], ids="-".join)
def test_a_cut_and_a_delay_begin_and_end_apart(page, cluster, tools, target):
    def use(tool):
        page.get_by_role("button", name=tool, exact=True).click()
        page.locator(target).click()

    click(page, "Faults", "link")
    link, (first, second) = page.locator("#link-n1-n3"), tools
    use(first)
    use(second)
    expect(link).to_have_accessible_name("Link n1 to n3: cut, +200 ms")
    expect(page.locator("h1")).to_contain_text(re.compile("is cut.*; .*slow"))
    assert set(faults_of(cluster).values()) == {(True, 200)}
    use(first)
    expect(link).to_have_accessible_name("Link n1 to n3: " + ("cut" if second == "Cut" else "slow, +200 ms"))
    assert set(faults_of(cluster).values()) == {(True, 0) if second == "Cut" else (False, 200)}


def test_a_cut_outlasts_a_slow_node_and_a_pause_however_fast_the_keys_are_pressed(page, cluster):
    click(page, "Faults", "link")
    expect(page.locator("#network")).to_be_visible()
    page.evaluate("""() => {
        for (const [id, key] of [["link-n1-n3", "c"], ["node-n3", "s"]])
            document.getElementById(id).dispatchEvent(new KeyboardEvent("keydown", {key, bubbles: true}));
    }""")
    both = "The link between n1 and n3 is cut; n3 is behind slow links"
    expect(page.locator("h1")).to_have_text(f"{both}.")
    page.locator("#node-n3").press("p")
    expect(page.locator("h1")).to_have_text(f"{both}; n3 is paused.")
    expect(page.locator("h1")).to_have_text(f"{both}.")
    expected = {("n1", "n3"): (True, 200), ("n2", "n3"): (False, 200)}
    eventually(lambda: faults_of(cluster) == expected | {pair[::-1]: it for pair, it in expected.items()})


def test_a_lost_node_is_named_and_found_again_without_faults(noisy_page):
    page = noisy_page
    with demo("--nodes", "1") as alone:
        page.goto(f"{alone.url()}/#faults")
        expect(page.get_by_text("One node has no links")).to_be_visible()
        alone.prompt("kill n1")
        expect(page.get_by_role("alert")).to_contain_text("n1 does not answer")
        check_looks(page)
        command = [os.environ["QUORATE"], "server", "--config", alone.nodes[0]["config"], "--exit-with-stdin"]
        with subprocess.Popen(command, stdin=subprocess.PIPE):
            expect(page.get_by_text("started without --enable-faults")).to_be_visible()
            expect(page.get_by_role("alert")).to_be_empty()
            check_looks(page)


def test_regions_are_drawn_and_have_their_levels(noisy_page, tmp_path):
    page = noisy_page
    with regional(tmp_path) as shop:
        page.goto(f"http://{shop.host()}:8400/")
        expect(page.locator("#regions svg")).to_contain_text("eu2 of 2 in reach2 copies")
        expect(page.locator("#regions tbody tr")).to_have_count(6)
        cut_off(shop, 3)
        expect(page.locator("#regions svg .lost")).to_have_count(3)
        expect(page.locator("#health-each_quorum")).to_contain_text("unavailable")
        expect(page.locator("#health-local_quorum")).to_contain_text("All 16 partitions")
        check_looks(page)
        click(page, "Faults", "link")
        click(page, "Start workload")
        expect(page.locator("#lane-local_quorum-read-n3 .latest")).to_contain_text("stale")
        expect(page.locator("#lane-each_quorum-write-n1 .latest")).to_contain_text("refused")
        click(page, "Heal all links")
        expect(page.locator("#story")).to_contain_text("Nothing is broken.")


def test_a_region_is_cut_off_with_one_click_also_on_a_phone(noisy_page, tmp_path):
    page = noisy_page
    page.set_viewport_size({"width": 390, "height": 800})
    with regional(tmp_path) as shop:
        page.goto(f"http://{shop.host()}:8400/#faults")
        click(page, "Start workload")
        click(page, "Region eu: connected")
        expect(page.locator("h1")).to_contain_text("Region eu is cut off")
        expect(page.locator("#link-n1-n2")).to_have_accessible_name("Link n1 to n2: working")
        expect(page.locator("#link-n2-n4")).to_have_accessible_name("Link n2 to n4: cut")
        expect(page.locator("#lane-local_quorum-write-n1 .latest")).to_contain_text("written")
        expect(page.locator("#lane-each_quorum-write-n1 .latest")).to_contain_text("refused")
        assert page.locator("#lane-one-write-n1 .grid").bounding_box()["width"] > 250
        page.locator("#region-eu").press("s")
        expect(page.locator("#link-n2-n4")).to_have_accessible_name("Link n2 to n4: cut, +200 ms")
        page.locator("#region-eu").press("s")
        expect(page.locator("#link-n2-n4")).to_have_accessible_name("Link n2 to n4: cut")
        click(page, "Region eu: cut off")
        expect(page.locator("h1")).to_have_text("Nothing is broken.")


def test_three_levels_that_behave_alike_share_a_verb(page):
    expect(page.locator("table").first).to_be_visible()
    sentence = page.evaluate("""async () => {
        const { workload } = await import("/console/faults/workload.js");
        const { effect } = await import("/console/faults/sentence.js");
        const lane = (level) => ({ level, op: "write", steady: level === "one" ? "ok" : "refused" });
        Object.assign(workload, { stream: {}, lanes: ["one", "quorum", "linearizable", "each_quorum"].map(lane) });
        return effect();
    }""")
    assert sentence.endswith("`quorum`, `linearizable` and `each_quorum` refuse writes.")


def test_the_console_and_a_report_fit_a_phone(noisy_page, cluster, tmp_path):
    cluster.cli(*"compare --levels one,quorum --faults none --seconds 1 --rate 50 --out".split(), tmp_path / "out")
    noisy_page.set_viewport_size({"width": 390, "height": 800})
    for address in cluster.url(), (tmp_path / "out/report.html").as_uri():
        noisy_page.goto(address)
        expect(noisy_page.locator("table").first).to_be_visible()
        expect(noisy_page.locator(".bar nav a").last).to_be_in_viewport(ratio=1)
        assert noisy_page.evaluate("document.documentElement.scrollWidth") <= 390, address
    click(noisy_page, "All measurements", "link")
    expect(noisy_page.locator("#kept")).to_be_visible()
    cells = [cell.bounding_box() for cell in noisy_page.locator("#kept td, #cost td").all()]
    assert cells and all(cell["x"] + cell["width"] <= 390 for cell in cells)
