"""The race for the last seat on the console's Faults page, in headless Chromium, against a real cluster."""

import re

import pytest
import test_console
from conftest import eventually
from playwright.sync_api import expect
from test_console import check_looks, click, fetch

browser, noisy_page, page = test_console.browser, test_console.noisy_page, test_console.page

HEALTHY = "one and quorum sold the seat twice; linearizable sold the seat once."
NEVER_TWICE = re.compile(r"^0 of \d+ seats? sold twice")
SOMETIMES_TWICE = re.compile(r"[1-9]\d* of \d+ seats? sold twice")


def start(page):
    click(page, "Faults", "link")
    click(page, "Start workload")
    return page.locator("#seats h2")


def test_only_compare_and_set_sells_the_seat_once(page, cluster):
    headline = start(page)
    expect(headline).to_have_text(HEALTHY)
    expect(page.locator("h1")).to_have_text("Nothing is broken.")
    expect(page.locator("#seat-one")).to_contain_text(re.compile("plain put.*lost update.*(Ann; Bob|Bob; Ann) is lost"))
    expect(page.locator("#seat-quorum")).to_contain_text(re.compile("context.*siblings.*StoredAnn and Bob"))
    winner = "Ann“It is yours”Bob“Sold out”StoredAnn|Ann“Sold out”Bob“It is yours”StoredBob"
    expect(page.locator("#seat-linearizable")).to_contain_text(re.compile(f"compare-and-setOne winner({winner})"))
    losses = r"plain put: \d+ of \d+ at quorum and [1-9]\d* of \d+ at linearizable"
    expect(page.locator("#seat-control")).to_contain_text(re.compile(losses))
    check_looks(page)

    page.set_viewport_size({"width": 390, "height": 800})
    eventually(lambda: page.evaluate("document.documentElement.scrollWidth") <= 390)
    expect(page.locator("#seat-linearizable .tally")).to_have_text(NEVER_TWICE)


def test_a_node_that_is_cut_off_sells_only_at_one(page):
    headline = start(page)
    expect(headline).to_have_text(HEALTHY)
    click(page, "Node n1")
    expect(headline).to_have_text("one sold the seat twice; quorum and linearizable refused to sell the seat.")
    expect(page.locator("#seat-one")).to_contain_text("could not be checked")
    click(page, "Heal all links")
    expect(headline).to_have_text(HEALTHY)
    expect(page.locator("#seat-linearizable .tally")).to_have_text(NEVER_TWICE)


def test_the_headline_reports_a_compare_and_set_that_does_not_compare(page):
    def drop_the_condition(route):
        route.continue_(post_data=route.request.post_data.replace(',"if_none_match":"*"', ""))

    page.route("**/v1/batch", drop_the_condition)
    expect(start(page)).to_have_text("one, quorum and linearizable sold the seat twice.")
    expect(page.locator("#seat-linearizable .tally")).to_have_text(SOMETIMES_TWICE)


@pytest.mark.parametrize("loss", ["time-out", "connection"])
def test_a_write_without_an_answer_is_neither_a_sale_nor_a_refusal(noisy_page, cluster, loss):
    def lose_the_answer_to_bob(route):
        if '"Bob"' not in route.request.post_data:
            route.continue_()
        elif loss == "connection":
            route.abort()
        else:
            timed_out = {"status": 504, "problem": {"outcome": "unknown"}}
            route.fulfill(json={"results": [timed_out for _ in route.request.post_data_json["operations"]]})

    page = noisy_page
    page.route("**/v1/batch", lose_the_answer_to_bob)
    page.goto(cluster.url())
    expect(start(page)).to_have_text("one, quorum and linearizable may have sold the seat.")
    expect(page.locator("#seat-quorum")).to_contain_text("Ann“It is yours”Bobno clear answer")
    expect(page.locator("#seat-quorum .tally")).to_have_text(re.compile(r"^0 of \d+ seats? sold twice, \d+ unknown"))


def test_a_stopped_race_leaves_no_seat_behind(page, cluster):
    with page.expect_request("**/v1/batch") as first:
        headline = start(page)
    prefix = first.value.post_data_json["operations"][0]["key"].split("seat:")[0]
    expect(headline).to_have_text(HEALTHY)
    click(page, "Stop workload")
    eventually(lambda: not fetch(cluster, f"/v1/kv/default?level=all&prefix={prefix}seat:")["items"])


def test_a_killed_node_is_called_unreachable_and_not_down(page, cluster):
    with cluster.fault("kill n3", undo="restart n3"):
        expect(page.locator("h1")).to_have_text("All keys can be served at quorum. n1 cannot reach n3.")
        expect(page.get_by_role("row", name="does not answer")).to_contain_text("n1 cannot reach n3")
        assert not re.search(r"\bdown\b", page.inner_text("main"))
