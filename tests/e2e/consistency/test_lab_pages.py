"""The pages that `story` and `compare` write, in headless Chromium. NODE_PATH says where axe-core is."""

import os
import pathlib
import shutil
import subprocess

import pytest
from playwright.sync_api import expect, sync_playwright


def quorate(*words):
    ran = subprocess.run([os.environ["QUORATE"], *words], capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stderr
    return ran.stdout


@pytest.fixture(scope="module")
def browser():
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=shutil.which("chromium"))


@pytest.fixture
def page(browser):
    """A page that must log nothing, and fetch nothing."""
    with browser.new_context(viewport={"width": 1280, "height": 800}) as context:
        page, complaints = context.new_page(), []
        page.on("pageerror", lambda error: complaints.append(error))
        page.on("console", lambda message: complaints.append(message.text))
        page.on("request", lambda request: request.is_navigation_request() or complaints.append(request.url))
        yield page
        assert complaints == []


@pytest.fixture(scope="module")
def report(tmp_path_factory):
    out = tmp_path_factory.mktemp("report")
    quorate("compare", "--faults", "none", "--seconds", "2", "--rate", "30", "--keys", "4", "--out", out)
    return (out / "report.html").as_uri()


def check_looks(page, address):
    """Wide and light, and narrow and dark: nothing is wider than the window, and axe finds nothing."""
    for theme, width in ("light", 1280), ("dark", 390):
        page.emulate_media(color_scheme=theme)
        page.set_viewport_size({"width": width, "height": 800})
        page.goto(address)
        expect(page.locator("html")).to_have_attribute("data-theme", theme)
        assert page.evaluate("document.documentElement.scrollWidth") <= width
        page.evaluate(pathlib.Path(os.environ["NODE_PATH"], "axe-core/axe.min.js").read_text())
        # A bar of the timeline shows as few words as fit, and is read aloud as a whole sentence.
        options = {"resultTypes": ["violations"], "rules": {"label-content-name-mismatch": {"enabled": False}}}
        violations = page.evaluate("async options => (await axe.run(options)).violations", options)
        assert [(rule["id"], node["html"]) for rule in violations for node in rule["nodes"]] == []


def first_screen(page, address, selector):
    """Returns the text of an element, all of which a phone must show without scrolling."""
    page.set_viewport_size({"width": 390, "height": 600})
    page.goto(address)
    expect(page.locator(selector)).to_be_in_viewport(ratio=1)
    return page.inner_text(selector)


@pytest.mark.alone
def test_the_page_of_a_story_tells_what_the_terminal_tells(page, tmp_path):
    """The page was once a comparison report, without the story's name, set-up or lesson."""
    path = tmp_path / "story.html"
    told = " ".join(quorate("story", "quorum-is-not-enough", "--html", path).split())
    page.goto(path.as_uri())
    shown = page.locator("main").inner_text()
    for words in (
        "quorum-is-not-enough",
        "every read asks a majority",
        "x is 1 everywhere",
        "a write that is under way",
        "The textbook's quorum, r2w2, is not enough",
        "synchronous read repair",
        "quorate story lost-update",
        "DDIA",
    ):
        assert words in told and words in shown, words
    expect(page.locator(".scene h2")).to_have_text(["At r2w2", "At quorum", "At linearizable"])
    expect(page.locator(".row.wrong")).to_contain_text("read 1, but missed W's write 2")
    assert first_screen(page, path.as_uri(), "#answer").startswith("No. While a write is under way")
    check_looks(page, path.as_uri())


@pytest.mark.alone
def test_the_report_on_a_program_begins_with_its_table_and_draws_a_stale_read(page, tmp_path):
    command = f"{os.environ['QUORATE']} put '<b>{{{{table}}}}:7' yes; {os.environ['QUORATE']} get '<b>{{{{table}}}}:7'"
    quorate("compare", "--run", command, "--levels=one,quorum", "--out", tmp_path)
    address = (tmp_path / "report.html").as_uri()
    page.goto(address)
    expect(page.locator("#needs tbody tr").first).to_contain_text("<b>{{table}}:*1 of 1 read stale")
    expect(page.locator(".row.wrong")).to_have_text("read at one: nothing")
    assert first_screen(page, address, "#answer") == "Keys <b>{{table}}:*: quorum"
    check_looks(page, address)


def test_a_report_begins_with_plain_answers_and_folds_the_rest(page, report):
    page.goto(report)
    expect(page.locator("#answers .level")).to_have_text(["one", "quorum", "linearizable"])
    shown = page.locator("main").inner_text()
    assert "Did reads see the newest write?" in shown
    assert [word for word in ("Γ", "50r25w25c", "p99") if word in shown] == []
    page.get_by_role("link", name="All measurements").click()
    expect(page.locator("#kept")).to_be_visible()
    expect(page.locator("#latency .picture svg").first).to_be_visible()
    check_looks(page, report)


def test_a_phone_shows_the_lesson_of_a_report_at_once(page, report):
    assert "At linearizable, the store acted as a single copy." in first_screen(page, report, "#lesson")
    lesson = page.evaluate("""() => {
        const report = JSON.parse(document.getElementById("report").textContent);
        const [one, quorum] = report.levels;
        for (const level of report.levels) level.operations.all.refused = 1;
        [one.staleness.reads.count, quorum.lost_writes.count, quorum.verdict] = [1, 1, "invalid"];
        return lesson(report).textContent;
    }""")
    assert lesson.startswith("Reads were stale only at one.") and "quorum" not in lesson
    assert lesson.endswith("Some requests failed at every level.")


@pytest.mark.parametrize(
    ("one_ms", "linearizable_ms", "is_claimed"),
    [
        pytest.param([3, 4, 5], [1, 1, 1], False, id="faster"),
        pytest.param([4, 4, 4], [6, 6, 6], False, id="a little slower"),
        pytest.param([1, 2, 9], [3, 8, 20], False, id="widely spread"),
        pytest.param([1, 2, 3], [40, 80, 90], True, id="clearly slower"),
    ],
)
def test_a_report_claims_no_difference_within_noise(page, report, one_ms, linearizable_ms, is_claimed):
    def level(name, times_ms):
        histogram = [{"from_ns": ms * 0.9e6, "within_ns": ms * 1e6, "count": 1} for ms in times_ms]
        return {"name": name, "latency": {"all": {"count": 3, "p50_ns": times_ms[1] * 1e6, "histogram": histogram}}}

    ratio = {"level": "linearizable", "against": "one", "p50": linearizable_ms[1] / one_ms[1], "messages": 2}
    measured = {"levels": [level("one", one_ms), level("linearizable", linearizable_ms)], "ratios": [ratio]}
    page.goto(report)
    sentence = page.evaluate("report => priceSentence(report).textContent", measured)
    assert ("took" in sentence, "does not show" in sentence) == (is_claimed, not is_claimed), sentence
