"""The `curl` lines of the console's API page, and the console with TLS, in headless Chromium."""

import os
import re
import subprocess

import pytest
import test_console
from conftest import PATIENCE
from nodes import Nodes
from playwright.sync_api import expect
from test_console import check_looks, click, fetch

browser, noisy_page, page = test_console.browser, test_console.noisy_page, test_console.page


def run(line, environment=None):
    """Runs a line in a shell, and expects a success. Of a stream, it reads only the first line."""
    options = {"env": {**os.environ, **(environment or {})}, "stdout": subprocess.PIPE}
    with subprocess.Popen(f"exec {line} --silent --max-time {PATIENCE}", shell=True, **options) as curl:
        answer = (curl.stdout.readline() if line.startswith("curl -N") else curl.stdout.read()).decode(errors="replace")
        curl.terminate()
    assert re.match(r"HTTP/\S+ 2\d\d|event:", answer), f"{line}\n{answer}"
    return answer


def test_each_operation_has_a_curl_line_that_works(page, cluster):
    click(page, "API", "link")
    expect(page.locator(".curl")).to_have_count(sum(map(len, fetch(cluster, "/openapi.json")["paths"].values())))
    page.get_by_text("Write a key").click()
    expect(page.get_by_role("row", name="If-None-Match")).to_be_visible()
    check_looks(page)
    answers = {line: run(line) for line in page.locator(".curl").all_inner_texts()}
    assert answers[f"curl -i '{cluster.url()}/v1/kv/default/cart:7'"].endswith("hello")


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    with Nodes(tmp_path_factory.mktemp("shop")) as nodes:
        yield nodes


@pytest.fixture(scope="module")
def ann(shop):
    """The variables with which the `quorate` command logs in."""
    return {f"QUORATE_{name}": value for name, value in shop.user("ann", "admin:*").items()}


def visit(browser, shop, password):
    """Opens the console, and answers the browser's login dialog. The browser does not know the cluster's authority."""
    login = password and {"username": "ann", "password": password}
    page = browser.new_page(ignore_https_errors=True, http_credentials=login)
    page.set_default_timeout(PATIENCE * 1000)
    return page, page.goto(f"https://{shop.host(1)}:8400/")


@pytest.mark.usefixtures("ann")
def test_with_tls_a_wrong_password_shows_nothing(browser, shop):
    page, response = visit(browser, shop, "wrong")
    with page:
        assert response.status in (401, 429)
        assert "n2" not in page.inner_text("body")
    assert shop.http("GET", "/").headers["WWW-Authenticate"].startswith("Basic ")


def test_with_tls_one_login_opens_the_pages_and_the_curl_lines_log_in(browser, shop, ann):
    page, _ = visit(browser, shop, ann["QUORATE_PASSWORD"])
    with page:
        expect(page.locator("h1")).to_have_text("All keys can be served at quorum. Every node is up.")
        click(page, "n2", "link")
        expect(page.locator("#connection")).to_have_text("live from n2")
        for name, part in ("Ring", "#wheel"), ("Activity", "#disks"), ("API", ".curl"):
            click(page, name, "link")
            expect(page.locator(part).first).to_be_visible()
            expect(page.get_by_role("alert")).to_be_empty()
        for line in page.locator(".curl").all_inner_texts():
            if "/v1/faults" not in line:
                run(line, ann)
