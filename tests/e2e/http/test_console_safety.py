"""What Overview and Ring say while nodes are down, in headless Chromium, against real clusters."""

import json
import os
import re
import subprocess

import test_console
from conftest import demo, eventually
from playwright.sync_api import expect
from test_console import check_looks, click, put

browser, noisy_page = test_console.browser, test_console.noisy_page


def safety(cluster):
    """What `quorate status` says. The command fails while a partition lacks a majority."""
    command = [os.environ["QUORATE"], "--cluster", cluster.seeds, "status", "--output", "json"]
    return json.loads(subprocess.run(command, capture_output=True, check=False).stdout)["safety"]


def test_both_pages_say_what_is_down_whether_data_is_safe_and_what_to_do(noisy_page):
    page = noisy_page
    stages = [
        ("n3", "n3", "degraded", "is still in reach", "Stop no other node"),
        ("n2", "n2 and n3", "unavailable", "No acknowledged write is lost if", "A recovery can lose"),
    ]
    with demo() as cluster:
        page.goto(cluster.url())
        expect(page.locator("h1")).to_have_text("All keys can be served at quorum. Every node is up.")
        expect(page.locator("#advice")).to_have_count(0)
        for killed, down, health, data, warning in stages:
            cluster.prompt(f"kill {killed}")
            # Its hint must not displace the verdict.
            put(cluster, f"after-{killed}", b"x", level="one")
            status = safety(cluster)
            assert status["health"] == health
            verdict, figures = status["summary"].split(". ")
            for name in "Overview", "Ring":
                click(page, name, "link")
                shown = page.locator(f"#page-{name}")
                expect(shown.locator("h1")).to_have_text(f"{verdict}. n1 cannot reach {down}.")
                expect(shown.locator(".lede")).to_contain_text(figures)
                expect(shown.locator("#advice")).to_contain_text(re.compile(f"{data}.*{warning}"))
                expect(shown.locator("#advice li").first).to_contain_text(f"Start {down},")
                expect(shown.locator("#advice")).to_be_in_viewport(ratio=1)
            expect(page.locator(".lede")).to_contain_text("Hints wait for handoff")
            check_looks(page)

        cluster.prompt("restart n2")
        cluster.prompt("restart n3")
        expect(page.locator("h1")).to_have_text("Every partition is in its place.")
        expect(page.locator("#advice")).to_have_count(0)


def test_headline_and_cards_agree_on_buckets_of_different_copies(noisy_page):
    page = noisy_page
    with demo() as cluster:
        cluster.create_bucket("single", "--replicas", "1")
        page.goto(cluster.url())
        expect(page.locator(".lede")).to_contain_text("1 to 3 replicas of each key")
        expect(page.locator("#health-quorum p")).to_have_text(["All 256 partitions."])
        cluster.prompt("kill n3")
        missing = eventually(lambda: safety(cluster)["partitions_unavailable"])
        headline = "Some keys are unavailable at quorum, in bucket single. n1 cannot reach n3."
        expect(page.locator("h1")).to_have_text(headline)
        expect(page.locator(".lede")).to_contain_text(f"{missing} of 256 partitions lack a majority")
        expect(page.locator("#health-quorum .verdict")).to_have_text("in part")
        single = f"Serves {256 - missing} of 256 partitions in bucket single: n1 cannot reach n3."
        expect(page.locator("#health-quorum p")).to_have_text([single, "All 256 partitions in bucket default."])
        check_looks(page)
        click(page, "Ring", "link")
        expect(page.locator("#page-Ring h1")).to_have_text(headline)
